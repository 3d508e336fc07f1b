"""One conversation of agents among all that a trace holds, for diagrams.

Law: it has the records of its messages and no others, so its diagram has the lines of those who took part.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from agentflow.core.agents.error_replies import complaint
from agentflow.core.agents.messages import MORE, STOP, AgentMessage
from agentflow.core.record import Record
from agentflow.errors import InvalidConfig

__all__ = ["Conversation", "words_of"]


class Conversation:
    """What a diagram asks for, as far as one conversation goes.

    Parameters
    ----------
    home : Facade
        The cluster or simulation.
    name : str
        The conversation's `correlation_id`, or the id of any message in it.
    """

    def __init__(self, home: Any, name: str) -> None:
        self._records = list(_said_in(home.read(lambda: list(home.records())), name))
        if not self._records:
            raise InvalidConfig(
                f"there is no conversation {name!r}; frames.mail() has their names in the column correlation_id",
                field="conversation",
            )
        self.name = f"conversation {name}"
        self.began, self.now = self._records[0].time, self._records[-1].time

    def records(self) -> list[Record]:
        """Return what was sent, delivered and lost."""
        return self._records


def _said_in(records: Iterable[Record], name: str) -> Iterator[Record]:
    said = [
        (each, each.payload)
        for each in records
        if each.kind == "send" and each.payload.__class__ is AgentMessage and each.payload.subject != MORE
    ]
    names = {message.conversation for _, message in said if message.id == name} or {name}
    numbers = {each.message for each, message in said if message.conversation in names}
    return (each for each in records if each.message in numbers)


def words_of(message: Any) -> Any:
    """Return what stands beside a message: what it says, and of an error what went wrong."""
    if not isinstance(message, AgentMessage) or (message.part and message.in_reply_to and not message.more):
        return None  # the end of an answer in parts says nothing
    if message.subject == STOP:
        return "cancelled"
    said = complaint(message)
    return message.type.replace("_", " ") if said is None else said
