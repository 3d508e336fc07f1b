"""Extracts from a trace the facts that the checker in `agentflow.check.messaging` needs."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from agentflow.check.messaging import MailFact
from agentflow.core.agents.audit import AuditTrail
from agentflow.core.agents.handle_messages import Ask, Done, Outbox
from agentflow.core.agents.messages import AgentMessage
from agentflow.core.record import Record
from agentflow.ids import NodeId

_ANSWERS = ("RemoteError:", "MailboxFull:", "Expired:")
"""Prefixes of the errors that arrive as a reply, as opposed to those that the requester raises itself."""


def mail_facts(records: Iterable[Record]) -> Iterator[MailFact]:
    """Yield the facts for `judge_messaging` from a trace.

    Parameters
    ----------
    records : iterable of Record
        The trace. If its oldest records are missing, pass `whole=False` to the checker.

    Examples
    --------
    >>> from agentflow.check.messaging import judge_messaging
    >>> judge_messaging(mail_facts([]))
    <Verdict ok: messages>
    """
    trail = AuditTrail()
    asked: dict[tuple[NodeId, str], tuple[str, NodeId]] = {}
    for record in records:
        payload, node = record.payload, record.node
        if record.kind == "ask" and payload.__class__ is Ask:
            (target,) = payload.post.targets
            asked[node, record.type] = payload.post.id, target
            yield MailFact(record.time, "asked", payload.post.id, node, target)
        elif record.kind == "answer" and (node, record.type) in asked:
            request, target = asked.pop((node, record.type))
            if payload.__class__ is AgentMessage:
                yield MailFact(record.time, "answered", request, payload.from_, node)
            elif str(payload).startswith(_ANSWERS):
                yield MailFact(record.time, "answered", request, target, node)
            else:
                yield MailFact(record.time, "gave up", request, node, target)
        for row in trail.feed(record):
            message = row.message
            if message is None or message.in_reply_to is not None:
                continue
            if row.event == "sent":
                yield MailFact(row.time, "sent", row.id, message.from_, message.to)
            elif row.event in ("handled", "failed") and message.from_ != "":
                kind = "handled aside" if row.id in _handled_concurrently(payload) else "handled"
                yield MailFact(row.time, kind, row.id, message.from_, row.agent)


def _handled_concurrently(payload: Any) -> set[str]:
    """Return the ids of the messages that a record reports as handled concurrently with others."""
    items = payload.items if payload.__class__ is Outbox else ()
    return {
        name for item in items if item.__class__ is Done and item.aside and not item.busy for name in item.ids
    }
