"""Client sessions: cached replies that make a repeated command take effect only once.

Invariant: a client and a number identify one command. Its reply is kept until the client raises its
floor above that number, which promises that it will not repeat the command (Raft thesis, section 6.3).
"""

from __future__ import annotations

from typing import Any

import msgspec

from agentflow.core.control.commands import Denied
from agentflow.ids import NodeId


class Answered(msgspec.Struct, frozen=True):
    """The result of a command, or its refusal."""

    value: Any = None
    denied: Denied | None = None


class Session(msgspec.Struct):
    """One client's replies by command number. Those below `floor` have been discarded."""

    floor: int = 0
    answers: dict[int, Answered] = {}


class Sessions:
    """The sessions of all clients, by client id in `of`.

    Examples
    --------
    >>> sessions = Sessions()
    >>> sessions.lookup("c1", 1)
    (False, None)
    >>> sessions.remember("c1", 1, floor=1, answer="done")
    >>> sessions.lookup("c1", 1)
    (True, 'done')
    """

    __slots__ = ("of",)

    def __init__(self) -> None:
        self.of: dict[NodeId, Session] = {}

    def lookup(self, client: NodeId, number: int) -> tuple[bool, Any]:
        """Return whether a command was already applied, and its reply."""
        session = self.of.get(client)
        if session is None:
            return False, None
        if number in session.answers:
            known = session.answers[number]
            return True, known.value if known.denied is None else known.denied
        # The client already has the replies below its floor, so this is a delayed duplicate and must not run.
        return number < session.floor, None

    def remember(self, client: NodeId, number: int, floor: int, answer: Any) -> None:
        """Cache a reply and discard those below `floor`."""
        session = self.of.get(client)
        if session is None:
            session = self.of[client] = Session()
        answers = session.answers
        answers[number] = Answered(denied=answer) if type(answer) is Denied else Answered(answer)
        if floor > session.floor:
            session.floor = floor
            # Replies are in the order of application, which is close enough to the order of their numbers.
            while answers and (oldest := next(iter(answers))) < floor:
                del answers[oldest]
