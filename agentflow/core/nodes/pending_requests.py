"""Client requests that a master has accepted and not yet answered: commands, and reads that bypass the log.

Invariant: a master reports that a command had no effect only if it cannot have appended the command. Otherwise it
replies `Unsure` until the plane has the result.

Invariant: a read sees everything that was committed when it arrived. It is answered by a leader whose
leadership was confirmed after that, or that holds a lease (Raft thesis, section 6.4).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

import msgspec

from agentflow.core.control.commands import ClientOp, Op
from agentflow.core.control.plane import Plane
from agentflow.core.control.sessions import Sessions
from agentflow.core.machine import Effect, Send
from agentflow.core.nodes.messages import Ask, Gone, Redirect, Tell, Unsure
from agentflow.core.raft import RaftMachine, Read, ReadState
from agentflow.ids import Index, NodeId, RunId


class Taken(msgspec.Struct, frozen=True, gc=False):
    """A command that the leader accepted: its deadline, and the options of its `Ask`."""

    until: float
    follow: int
    sending: int
    is_bundled: bool
    """Whether it arrived in a bundle, so that its reply may be bundled too."""


class OpenCommands:
    """The commands that a master is waiting to apply, and those whose outcome it does not know."""

    __slots__ = ("_doubtful", "_taken")

    def __init__(self) -> None:
        self._taken: dict[tuple[NodeId, int], Taken] = {}
        self._doubtful: set[tuple[NodeId, int]] = set()

    def __len__(self) -> int:
        return len(self._taken)

    def __contains__(self, command: tuple[NodeId, int]) -> bool:
        return command in self._taken

    def take(self, client: NodeId, message: Ask, until: float, is_bundled: bool) -> None:
        """Start waiting for a command to be applied."""
        self._taken[client, message.number] = Taken(until, message.follow, message.sending, is_bundled)

    def pop(self, client: NodeId, number: int) -> Taken | None:
        """Stop waiting for a command."""
        return self._taken.pop((client, number), None)

    def redirect(
        self, client: NodeId, message: Ask, leader: NodeId | None, sessions: Sessions
    ) -> Redirect | Unsure:
        """Return a non-leader's reply: `Redirect` if the command cannot have taken effect, and otherwise `Unsure`.

        The network may deliver a command twice. A copy that arrived while this master was the leader may
        still take effect.
        """
        number = message.number
        if (client, number) in self._doubtful or sessions.lookup(client, number)[0]:
            return Unsure(number)
        return Redirect(number, leader, message.sending)

    def expire(self, now: float, effects: list[Effect]) -> Iterable[float]:
        """Reply `Unsure` to overdue commands, and return the deadlines of the others."""
        for (client, number), taken in list(self._taken.items()):
            if now >= taken.until:
                del self._taken[client, number]
                self._doubtful.add((client, number))
                effects.append(Send(client, Unsure(number)))
        return [taken.until for taken in self._taken.values()]

    def give_up(self, unsent: Iterable[Op], leader: NodeId | None, effects: list[Effect]) -> None:
        """Reply to all commands after losing leadership. Only those that were proposed may still take effect."""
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
        """Forget the commands with unknown outcomes. All appended entries are applied, so the plane knows them."""
        self._doubtful.clear()


class _PendingRead(msgspec.Struct, frozen=True):
    client: NodeId
    number: int
    key: str
    sending: int
    run: RunId = ""
    """The run whose existence is checked, if this is not a key read."""


class KeyReads:
    """The reads that a leader has accepted and not answered: of keys, and of whether a run exists."""

    def __init__(self) -> None:
        self._asked: dict[bytes, _PendingRead] = {}
        self._waiting: set[tuple[NodeId, int, RunId]] = set()
        self.due: deque[tuple[Index, _PendingRead]] = deque()
        """The confirmed reads, each with the log index that must be applied before it is answered."""
        self._made = 0

    def ask(self, raft: RaftMachine, client: NodeId, message: Ask, key: str, now: float) -> None:
        """Accept a key read. A duplicate of a pending read is ignored."""
        self._take(raft, _PendingRead(client, message.number, key, message.sending), now)

    def deny(self, raft: RaftMachine, client: NodeId, run: RunId, now: float) -> None:
        """Reply `Gone` for an unknown run, once leadership is confirmed.

        Until then, a newer leader may exist and may have started the run.
        """
        self._take(raft, _PendingRead(client, -1, "", 1, run), now)

    def _take(self, raft: RaftMachine, pending: _PendingRead, now: float) -> None:
        named = (pending.client, pending.number, pending.run)
        if named in self._waiting:
            return
        self._made += 1
        context = self._made.to_bytes(8, "big")
        self._waiting.add(named)
        self._asked[context] = pending
        raft.handle(Read(context), now)

    def confirm(self, reads: Iterable[ReadState]) -> None:
        """Record the indexes from which Raft allows these reads to be served."""
        for read in reads:
            pending = self._asked.pop(read.context, None)
            if pending is not None:
                self.due.append((read.index, pending))

    def answer(self, plane: Plane, applied: Index, effects: list[Effect]) -> None:
        """Answer the reads whose index has been applied. The indexes in `due` never decrease."""
        due = self.due
        while due and due[0][0] <= applied:
            _, pending = due.popleft()
            self._waiting.discard((pending.client, pending.number, pending.run))
            if not pending.run:
                effects.append(Send(pending.client, Tell(pending.number, plane.value_of(pending.key))))
            elif (
                pending.run not in plane.runs
            ):  # otherwise it has started since, and the client will ask again
                effects.append(Send(pending.client, Gone(pending.run)))

    def give_up(self, leader: NodeId | None, effects: list[Effect]) -> None:
        """Redirect all pending reads after losing leadership."""
        unanswered = [*self._asked.values(), *(pending for _, pending in self.due)]
        effects += [Send(each.client, Redirect(each.number, leader, each.sending)) for each in unanswered]
        self._asked.clear()
        self._waiting.clear()
        self.due.clear()
