"""The clients' commands that a master has taken and not answered.

Law: a master says that nothing was done only of a command that it cannot have appended. Of every other it says
`Unsure` until the plane holds the answer.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from agentflow.core.control.commands import ClientOp, Op
from agentflow.core.control.sessions import Sessions
from agentflow.core.machine import Effect, Send
from agentflow.core.nodes.messages import Ask, Redirect, Unsure
from agentflow.ids import NodeId

__all__ = ["OpenCommands", "Taken"]


class Taken(msgspec.Struct, frozen=True, gc=False):
    """A command that a leader took: until when it has to be applied, and what its `Ask` said of itself."""

    until: float
    follow: int
    sending: int
    is_bundled: bool
    """Whether it came with others, and its answer may go with others."""


class OpenCommands:
    """Commands by client and number: those that a leader waits for, and those of which it does not know the end."""

    __slots__ = ("_doubtful", "_taken")

    def __init__(self) -> None:
        self._taken: dict[tuple[NodeId, int], Taken] = {}
        self._doubtful: set[tuple[NodeId, int]] = set()

    def __len__(self) -> int:
        return len(self._taken)

    def __contains__(self, command: tuple[NodeId, int]) -> bool:
        return command in self._taken

    def take(self, client: NodeId, message: Ask, until: float, is_bundled: bool) -> None:
        """Wait for a command to be applied."""
        self._taken[client, message.number] = Taken(until, message.follow, message.sending, is_bundled)

    def pop(self, client: NodeId, number: int) -> Taken | None:
        """Wait for a command no more."""
        return self._taken.pop((client, number), None)

    def elsewhere(
        self, client: NodeId, message: Ask, leader: NodeId | None, sessions: Sessions
    ) -> Redirect | Unsure:
        """Send a client on; but say that nothing was done only if that is so.

        The network may deliver a command twice, and once while this master led: that one may take effect yet.
        """
        number = message.number
        if (client, number) in self._doubtful or sessions.lookup(client, number)[0]:
            return Unsure(number)
        return Redirect(number, leader, message.sending)

    def expire(self, now: float, effects: list[Effect]) -> Iterable[float]:
        """Tell the clients of overdue commands that their fate is open; give until when the others have time."""
        for (client, number), taken in list(self._taken.items()):
            if now >= taken.until:
                del self._taken[client, number]
                self._doubtful.add((client, number))
                effects.append(Send(client, Unsure(number)))
        return [taken.until for taken in self._taken.values()]

    def give_up(self, unsent: Iterable[Op], leader: NodeId | None, effects: list[Effect]) -> None:
        """Leadership is lost: nothing came of what was not proposed, and the rest may take effect yet."""
        for op in unsent:
            if type(op) is ClientOp:
                taken = self.pop(op.client, op.number)
                sending = 0 if taken is None else taken.sending
                effects.append(Send(op.client, Redirect(op.number, leader, sending)))
        for client, number in self._taken:
            effects.append(Send(client, Unsure(number)))
        self._doubtful.update(self._taken)
        self._taken.clear()

    def settle(self) -> None:
        """Everything that was ever appended is applied, so the plane knows the fate of each command."""
        self._doubtful.clear()
