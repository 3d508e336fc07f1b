"""One order of events, and the state that it leads to.

Law: the same events lead to the same state, in every `Space` of the same problem and model that numbers messages alike.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import Final

from agentflow.model_checker.local_states import START, Action
from agentflow.model_checker.space import (
    COPIES_LEFT,
    CRASHES_LEFT,
    RINGS_LEFT,
    Event,
    Space,
    cuttable,
    with_one_less,
)

__all__ = ["Way", "follow", "senders"]

MOST_RINGS: Final = 100
"""Timers after which a wait ends early."""


class Way:
    """A path through the states, from their beginning.

    Parameters
    ----------
    events : iterable of Event
        Its `start` events choose the draws of `on_start`; the others are ignored.

    Attributes
    ----------
    place : Place
        Where it has come to.
    flying, sent_at : list
        The messages under way, the oldest first, and when each was sent.
    sent : list of int
        What the last event has sent.
    complaint : str
        What is wrong with the last state.
    draws : list of list
        The random draws of each node so far.
    moves : int
        How many callbacks have run.
    """

    def __init__(self, space: Space, events: Iterable[Event] = ()) -> None:
        self.space, self.place = space, space.before_start
        self.events = [each for each in events if each.kind == "start"]
        self.flying: list[int] = []
        self.sent_at: list[float] = []
        self.sent: list[int] = []
        self.draws: list[list[float]] = [[] for _ in space.names]
        self.complaint, self.now, self.moves = "", 0.0, 0
        self._tails: list[tuple[int, ...]] = [()] * space.size
        branches = {each.node: each.branch for each in self.events}
        for node in range(space.size):
            self._move(node, START, branches.get(node, 0))
        self._look()

    def ready(self) -> list[int]:
        """Return the messages that may arrive next, the oldest first."""
        if not self.space.problem.fifo:
            return self.flying
        local, first = self.space.locals, dict[tuple[int, int], int]()
        for message in self.flying:
            first.setdefault((local.comes_from[message], local.goes_to[message]), message)
        return list(first.values())

    def unsent(self, node: int) -> tuple[int, ...]:
        """Return the last messages of a node that a crash could cut off."""
        return cuttable(self._tails[node], self.flying)

    def next_ring(self) -> tuple[float, int]:
        """Return when the next timer is due, and its node."""
        return min((self.space.locals.deadline(self.place[node])[0], node) for node in range(self.space.size))

    def can(self, event: Event) -> bool:
        """Whether an event may happen next."""
        space, place, (node, kind, what, _) = self.space, self.place, event
        if kind in ("deliver", "duplicate"):
            return what in self.ready() and (kind == "deliver" or place[COPIES_LEFT] > 0)
        if kind in ("crash", "stop"):
            is_up = space.locals.is_up(place[node])
            return is_up and place[CRASHES_LEFT] > 0 and (what or 0) <= len(self.unsent(node))
        if kind == "restart":
            return not space.locals.is_up(place[node])
        if kind == "wait":
            return not what or not self.sent_at or self.sent_at[0] + space.latency > self.now
        if kind == "lose":
            return what in self.flying
        return what in space.untold(place) if kind == "tell" else (kind, what) in space.rings(place, node)

    def happen(self, event: Event) -> None:
        """Take an event that `can` happen."""
        node, kind, what, branch = event
        self.events.append(event)
        self.sent = []
        if kind == "deliver":
            self._remove(self.flying.index(what))
            self._move(node, what, branch)
        elif kind == "duplicate":
            self.place = with_one_less(self.place, COPIES_LEFT)
            self._move(node, what, branch)
        elif kind == "lose":
            self._remove(self.flying.index(what))
        elif kind == "wait":
            self._wait(what, branch)
        else:
            if kind in ("crash", "stop"):
                for message in self._tails[node][len(self._tails[node]) - (what or 0) :]:
                    self._remove(len(self.flying) - 1 - self.flying[::-1].index(message))
                what = None
            self.place = self.space.spent(self.place, node, (kind, what))
            self._move(node, (kind, what), branch)
        self._look()

    def _remove(self, at: int) -> None:
        del self.flying[at], self.sent_at[at]

    def _move(self, node: int, given: int | Action, branch: int) -> None:
        moves = self.space.locals.moves(self.place[node], given, self.now)
        move = moves[branch % len(moves)]
        self.place = self.space.after(self.place, node, move)
        self.moves += 1
        self._tails[node] = move.sent
        if move.sent:
            self.sent += move.sent
            self.flying += move.sent
            self.sent_at += [self.now] * len(move.sent)
        if move.draws:
            self.draws[node] += move.draws
        self.complaint = self.complaint or move.complaint

    def _look(self) -> None:
        if not self.complaint:
            self.complaint = self.space.invariants.complaint(self.place, self.flying, self.now)

    def _wait(self, seconds: float, branch: int) -> None:
        """Let time pass and timers ring, until a message must arrive or no timeout is left."""
        begun, end = self.now, self.now + seconds
        for count in range(MOST_RINGS + 1):
            if self.sent_at:
                end = min(end, self.sent_at[0] + self.space.latency)
            due, node = self.next_ring()
            if due > end:
                break
            if due > self.now and (count >= MOST_RINGS - self.space.size or not self.place[RINGS_LEFT]):
                end = max(self.now, math.nextafter(due, 0))
                break
            if due > self.now and self.place[RINGS_LEFT] > 0:
                self.place = with_one_less(self.place, RINGS_LEFT)
            self.now = max(self.now, due)
            self._move(node, ("ring", self.space.locals.deadline(self.place[node])[1]), branch >> count % 16)
            self._look()
            if self.complaint:
                end = self.now
                break
        self.now = max(self.now, end)
        if self.now < begun + seconds:
            length = self.now - begun
            is_exact = begun + length == self.now
            self.events[-1] = Event(-1, "wait", length if is_exact else seconds, branch)


def follow(space: Space, events: Sequence[Event]) -> Way:
    """Take the events that can happen, in this order, until a property is violated."""
    way = Way(space, events)
    for event in events:
        if way.complaint:
            break
        if event.kind != "start" and way.can(event):
            way.happen(event)
    return way


def senders(space: Space, events: Sequence[Event]) -> list[int]:
    """Return for each event the index of the one that sent its message; -1 if there is none."""
    way = Way(space, events)
    origin: dict[int, list[int]] = {}
    for message in way.sent:
        origin.setdefault(message, []).append(-1)
    found = []
    for at, event in enumerate(events):
        known = origin[event.what] if event.kind in ("deliver", "duplicate", "lose") else None
        found.append(-1 if known is None else known[0] if event.kind == "duplicate" else known.pop(0))
        if event.kind != "start":
            way.happen(event)
            for message in way.sent:
                origin.setdefault(message, []).append(at)
    return found
