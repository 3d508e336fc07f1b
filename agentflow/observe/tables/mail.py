"""The table `mail`: what agents said to one another, and what became of it.

Law: one row for each message and receiver. An answer that was given in parts is one row.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from agentflow.core.agents.audit import AuditRow, AuditTrail
from agentflow.core.agents.error_replies import complaint
from agentflow.core.agents.messages import MORE, AgentMessage, MessageType
from agentflow.core.record import Record

__all__ = ["mail_rows"]


class _Letter:
    """A row in the making."""

    __slots__ = ("began", "content", "ended", "message", "outcome", "reason")

    def __init__(self, message: AgentMessage, at: float) -> None:
        self.message, self.began = message, at
        self.content = [] if message.part and message.in_reply_to else complaint(message)
        self.outcome = "sent"
        self.ended: float | None = None
        self.reason: str | None = None

    def row(self) -> tuple[Any, ...]:
        """Return the values of the table's columns."""
        message = self.message
        took = None if self.ended is None else self.ended - self.began
        return (
            *(self.began, message.from_, message.to, message.type, self.content, self.outcome, took),
            *(self.reason, message.conversation, message.subject or None, message.id, message.in_reply_to),
            self.began,
        )


def mail_rows(records: Iterable[Record], conversation: str | None = None) -> list[tuple[Any, ...]]:
    """Return the rows in the order in which the messages were sent.

    Parameters
    ----------
    records : iterable of Record
        The trace, oldest first.
    conversation : str, optional
        Only those of this conversation; any of its messages stands for it too.
    """
    letters: list[_Letter] = []
    latest: dict[tuple[str, str], _Letter] = {}
    trail = AuditTrail()
    for record in records:
        for step in trail.feed(record):
            message = step.message
            if message is not None and message.subject == MORE:
                continue
            to = record.payload["to"] if step.event == "dead" else message.to if message is not None else ""
            key = step.id if message is None or not message.part else message.in_reply_to or step.id, to
            if step.event != "sent":
                if key in latest:
                    _go_on(latest[key], step)
                continue
            assert message is not None
            question = latest.get((message.in_reply_to or "", message.from_))
            if question is not None and question.outcome in ("sent", "delivered") and not message.more:
                # Its agent's own record is missing, as after the end of its process; but it has answered.
                question.outcome = "failed" if message.msg_type is MessageType.ERROR else "handled"
                question.ended = step.time
            if key not in latest or not message.part:
                latest[key] = _Letter(message, step.time)
                letters.append(latest[key])
            if message.more:
                latest[key].content.append(message.content)
    if conversation is not None:
        named = {letter.message.conversation for letter in letters if letter.message.id == conversation}
        letters = [letter for letter in letters if letter.message.conversation in (named or {conversation})]
    return [letter.row() for letter in letters]


def _go_on(letter: _Letter, step: AuditRow) -> None:
    """Note the next step of a message."""
    if step.event == "delivered" and step.message is not None and step.message.more:
        return  # other parts of the answer follow
    letter.outcome, letter.ended, letter.reason = step.event, step.time, step.reason or None
