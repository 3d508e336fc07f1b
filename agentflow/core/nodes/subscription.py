"""A client's one subscription to the progress of all the runs that it watches.

The leader numbers the `Updates` that it sends to a client. While they arrive in sequence, the client has missed nothing.
A periodic `Follow` draws one even if nothing has changed, which reveals a lost message or a new leader. It lists only the
runs that are in doubt, so a run that merely waits causes no traffic.

Invariant: a run is in doubt unless a message of the current, unbroken sequence has brought it up to date.
"""

from __future__ import annotations

import msgspec

from agentflow.core.machine import Answer
from agentflow.core.nodes.messages import Position, Progress, Updates
from agentflow.ids import RunId, Term


class _Watched(msgspec.Struct, gc=False):
    token: int
    have: int
    known: int


class Subscription:
    """The runs that a client watches, and how much it has received of each.

    Attributes
    ----------
    term : int
        The term of the leader that sent the latest `Updates`.
    """

    __slots__ = ("_confirmed", "_in_doubt", "_next", "term")

    def __init__(self) -> None:
        self.term: Term = 0
        self._next = 0
        self._confirmed: dict[RunId, _Watched] = {}
        self._in_doubt: dict[RunId, _Watched] = {}

    def __len__(self) -> int:
        return len(self._confirmed) + len(self._in_doubt)

    def __contains__(self, run: RunId) -> bool:
        return run in self._in_doubt or run in self._confirmed

    def add(self, position: Position, token: int) -> None:
        """Watch a run from this position on, under the token of a request."""
        self._confirmed.pop(position.run, None)
        self._in_doubt[position.run] = _Watched(token, position.have, position.known)

    def remove(self, run: RunId) -> int | None:
        """Stop watching a run, and return its token if it was watched."""
        watched = self._pop(run)
        return None if watched is None else watched.token

    def in_doubt(self) -> list[Position]:
        """Return the positions that the leader may not have."""
        return [Position(run, each.have, each.known) for run, each in self._in_doubt.items()]

    def doubt_all(self) -> None:
        """Presume that the leader has none of the positions."""
        self._in_doubt.update(self._confirmed)
        self._confirmed.clear()

    def receive(self, message: Updates) -> list[Answer]:
        """Return what is new in a message, as replies to the requests that watch its runs."""
        if message.term != self.term or message.number != self._next:
            self.doubt_all()
        self.term, self._next = message.term, message.number + 1
        return [answer for each in message.runs if (answer := self._advance(each)) is not None]

    def _advance(self, update: Progress) -> Answer | None:
        watched = self._pop(update.run)
        if watched is None:
            return None
        new = _unseen(update, watched.have, watched.known)
        if new is None:
            self._in_doubt[update.run] = watched
            return None
        watched.have += len(new.tasks)
        watched.known += len(new.added)
        if not new.done:
            self._confirmed[update.run] = watched
        has_news = new.tasks or new.added or new.done or new.printed or new.failing
        return Answer(watched.token, new, final=new.done) if has_news else None

    def _pop(self, run: RunId) -> _Watched | None:
        return self._in_doubt.pop(run, None) or self._confirmed.pop(run, None)


def _unseen(update: Progress, have: int, known: int) -> Progress | None:
    """Return the part of an update from a position on, or None if it begins later or ends earlier."""
    skip = have - update.start
    if not 0 <= skip <= len(update.tasks) or update.known > known:
        return None
    if not skip and update.known == known:
        return update
    return msgspec.structs.replace(
        update,
        start=have,
        tasks=update.tasks[skip:],
        states=update.states[skip:],
        values=update.values[skip:],
        known=known,
        added=update.added[known - update.known :],
    )
