"""The clients' commands that a master has taken and not answered.

Law: a master says that nothing was done only of a command that it cannot have appended. Of every other it says
`Unsure` until the plane holds the answer.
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

__all__ = ["KeyReads", "OpenCommands", "Taken"]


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


class _Question(msgspec.Struct, frozen=True):
    client: NodeId
    number: int
    key: str
    sending: int
    run: RunId = ""
    """The run that is looked for, in the place of a key."""


class KeyReads:
    """The reads that a leader has taken and not answered."""

    def __init__(self) -> None:
        self._asked: dict[bytes, _Question] = {}
        self._waiting: set[tuple[NodeId, int, RunId]] = set()
        self.due: deque[tuple[Index, _Question]] = deque()
        """Those that are proved, with the index from which on the tables may answer them."""
        self._made = 0

    def ask(self, raft: RaftMachine, client: NodeId, message: Ask, key: str, now: float) -> None:
        """Take a question; one that is repeated before it is answered is the same question."""
        self._take(raft, _Question(client, message.number, key, message.sending), now)

    def deny(self, raft: RaftMachine, client: NodeId, run: RunId, now: float) -> None:
        """Say that there is no such run, once that is proved: a later leader may have taken it."""
        self._take(raft, _Question(client, -1, "", 1, run), now)

    def _take(self, raft: RaftMachine, question: _Question, now: float) -> None:
        named = (question.client, question.number, question.run)
        if named in self._waiting:
            return
        self._made += 1
        context = self._made.to_bytes(8, "big")
        self._waiting.add(named)
        self._asked[context] = question
        raft.handle(Read(context), now)

    def proved(self, reads: Iterable[ReadState]) -> None:
        """Raft says from which index on these reads may be served."""
        for read in reads:
            question = self._asked.pop(read.context, None)
            if question is not None:
                self.due.append((read.index, question))

    def answer(self, plane: Plane, applied: Index, effects: list[Effect]) -> None:
        """Answer what the tables are fresh enough for; indexes never go back."""
        due = self.due
        while due and due[0][0] <= applied:
            _, question = due.popleft()
            self._waiting.discard((question.client, question.number, question.run))
            if not question.run:
                effects.append(Send(question.client, Tell(question.number, plane.value_of(question.key))))
            elif question.run not in plane.runs:  # else it began meanwhile, and is asked for again
                effects.append(Send(question.client, Gone(question.run)))

    def give_up(self, leader: NodeId | None, effects: list[Effect]) -> None:
        """Leadership is lost: whoever waits asks elsewhere, and nothing has happened."""
        open_questions = [*self._asked.values(), *(question for _, question in self.due)]
        effects += [Send(each.client, Redirect(each.number, leader, each.sending)) for each in open_questions]
        self._asked.clear()
        self._waiting.clear()
        self.due.clear()
