"""The columns of the audit; they stay the same in every release."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any, Final

import msgspec

from agentflow._util.rows import ANY, COUNT, INSTANT, SECONDS, TEXT, Column, Schema
from agentflow.core.agents.audit import STAGES, AuditRow
from agentflow.core.agents.messages import MessageType
from agentflow.runtime.trace import canonical

__all__ = ["AUDIT", "as_row", "digest", "written"]

AUDIT: Final = Schema(
    "audit",
    "one row for each step of a message",
    (
        Column("seq", COUNT, "number of the row, without gaps"),
        Column("event_seq", COUNT, "number of the event in the trace"),
        Column("time", INSTANT, "time of the step"),
        Column("time_s", SECONDS, "the same time, in seconds since the start"),
        Column("agent", TEXT, "agent where it happened; empty on the network"),
        Column("event", TEXT, "what happened", STAGES),
        Column("id", TEXT, "id of the message"),
        Column("msg_type", TEXT, "type of the message", tuple(MessageType)),
        Column("from_", TEXT, "agent that sent it"),
        Column("to", TEXT, "agent it was sent to"),
        Column("subject", TEXT, "subject it was published on"),
        Column("correlation_id", TEXT, "conversation it belongs to"),
        Column("reason", TEXT, "why it was lost, not delivered, or failed"),
        Column("content", ANY, "content of the message"),
    ),
)


def as_row(row: AuditRow) -> tuple[Any, ...]:
    """Return a row with the columns of `AUDIT`."""
    message = row.message
    head = (row.seq, row.record, row.time, row.time, row.agent, row.event, row.id)
    if message is None:
        return (*head, None, None, None, None, None, row.reason or None, None)
    return (
        *head,
        message.type,
        message.from_,
        message.to,
        message.subject or None,
        message.correlation_id,
        row.reason or None,
        message.content,
    )


def digest(content: Any) -> str:
    """Return the SHA-256 of a message's content, to recognise a copy of it."""
    return hashlib.sha256(canonical(content)).hexdigest()


def written(content: Any, redact: Callable[[Any], Any] | None) -> str:
    """Redact content and return it as JSON."""
    if redact is not None:
        content = redact(content)
    return msgspec.json.encode(content, enc_hook=repr).decode()
