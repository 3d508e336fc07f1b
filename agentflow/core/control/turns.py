"""Decides which priority is served next. Within a priority, the order is that of `ready_queue`.

The first tasks of the priorities compete by score, but a task gains no age while its priority is being served.
Otherwise every task of an old backlog would outscore an urgent one.

Law: a task of the highest waiting priority is passed by at most one of each lower priority and kind of worker.
Law: a lower priority gets a turn once it has gone unserved for 25 s per level longer than the highest one.

Runs without `Rules.takes_turns` age from their entry, and leave no record here.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from copy import copy

import msgspec

from agentflow.core.control.attempts import Live, LiveAttempts
from agentflow.core.control.demand import Demand
from agentflow.core.control.ready_queue import Head, Position, position_of
from agentflow.core.policy import AGEING_PER_SECOND
from agentflow.ids import AttemptId


class TurnKey(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The kind of worker that a task asked for, its priority, and the `highest` priority that competed with it."""

    group: str | None
    requires: tuple[tuple[str, str | float | bool], ...]
    priority: int
    highest: int


class Turn(msgspec.Struct, array_like=True):
    """The latest task that was served under a `TurnKey`. `attempt` is None once it has ended, and its service lasted `until` then."""

    demand: Demand
    position: Position
    attempt: AttemptId | None
    started: float
    until: float
    passed: int | None
    """The queue position of the more urgent task that it has passed, until that one starts."""


class Turns:
    """When each priority was last served."""

    __slots__ = ("latest",)

    def __init__(self, latest: Iterable[tuple[TurnKey, Turn]] = ()) -> None:
        self.latest = dict(latest)

    def choose(self, heads: Sequence[Head]) -> tuple[Head, Head]:
        """Return the head that goes first, and the first one of the highest priority."""
        firsts = first_by_priority(heads)
        highest = max(firsts)
        top = firsts[highest]
        entitled = [head for head in firsts.values() if not self._has_passed_task(head, top)]
        return min(entitled, key=lambda head: position_of(head, self.ages_from(head, highest))), top

    def _has_passed_task(self, head: Head, top: Head) -> bool:
        turn = self.latest.get(_key_of(head, top.lane.priority))
        return turn is not None and turn.passed == top.waiting.order

    def ages_from(self, head: Head, highest: int) -> float:
        """Return the time from which a task's age counts while it competes with priorities up to `highest`."""
        waiting, demand, lane = head
        since = waiting.at
        if not waiting.run.rules.takes_turns:
            return since
        turn = self.latest.get(_key_of(head, highest))
        if lane.priority == highest:
            return since if turn is None else max(since, turn.started)
        # A task that has to collect resources or locks keeps its turn when a later task starts in the meantime.
        was_skipped = turn is not None and position_of(head) < turn.position
        keeps_turn = was_skipped and bool(demand.resources or head.reservable())
        if turn is not None and not keeps_turn:
            since = max(since, turn.until)
        # Tasks with another demand may run all the time beside those of a higher priority that block this one.
        unopposed = self.latest.get(_key_of(head, lane.priority))
        if unopposed is not None and unopposed.demand == demand:
            since = max(since, unopposed.until)
        return since

    def due_at(self, head: Head, higher: Head) -> float:
        """Return when a task reaches the score with which one of a higher priority enters."""
        lead = higher.lane.base_score - head.lane.base_score
        return self.ages_from(head, higher.lane.priority) + lead / AGEING_PER_SECOND

    def begin(self, head: Head, top: Head, attempt: AttemptId, now: float) -> None:
        """Record that the result of `choose` has led to an attempt."""
        for turn in self.latest.values():
            if turn.passed == head.waiting.order:  # the position may remain, if its run prefers another lane
                turn.passed = None
        if head.waiting.run.rules.takes_turns:
            passed = None if head is top else top.waiting.order
            turn = Turn(head.demand, position_of(head), attempt, started=now, until=now, passed=passed)
            self.latest[_key_of(head, top.lane.priority)] = turn

    def extend(self, attempts: LiveAttempts, now: float) -> None:
        """Count the time since the previous log entry as service for the turns that were running."""
        for turn in self.latest.values():
            if turn.attempt is None:
                continue
            live = attempts.get(turn.attempt)
            if live is None:
                turn.attempt, turn.until = None, now
            elif turn.attempt not in live.worker.lent:  # it may be waiting for tasks of its own priority
                turn.until = min(now, turn.started + live.run.rules.turn_secs)

    def as_of(self, attempts: LiveAttempts, now: float) -> Turns:
        """Return a copy for a reader, whose time may be later than the last log entry."""
        turns = Turns((key, copy(turn)) for key, turn in self.latest.items())
        turns.extend(attempts, now)
        return turns

    def refund(self, attempt: AttemptId) -> None:
        """Forget the turn of an attempt that could not start. Its task would otherwise waste all turns of its priority."""
        self.latest = {key: turn for key, turn in self.latest.items() if turn.attempt != attempt}

    def yields_to(self, attempt: AttemptId, live: Live, priority: int) -> bool:
        """Return whether an attempt that has not started gives way to a task of this priority.

        One that has won its turn against that priority does not, or its own would starve.
        """
        return live.run.priority(live.task) < priority and not any(
            turn.attempt == attempt and key.highest >= priority > key.priority
            for key, turn in self.latest.items()
        )

    def move(self, seconds: float) -> None:
        """Shift all times after a clock step."""
        for turn in self.latest.values():
            turn.started += seconds
            turn.until += seconds
            turn.position = (turn.position[0] + AGEING_PER_SECOND * seconds, *turn.position[1:])


def first_by_priority(heads: Iterable[Head]) -> dict[int, Head]:
    """Return the task that goes first within each priority."""
    firsts: dict[int, Head] = {}
    for head in sorted(heads, key=position_of):
        firsts.setdefault(head.lane.priority, head)
    return firsts


def _key_of(head: Head, highest: int) -> TurnKey:
    return TurnKey(head.demand.group, head.demand.requires, head.lane.priority, highest)
