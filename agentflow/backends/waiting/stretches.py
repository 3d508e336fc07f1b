"""The history of a run: how many of its tasks ran, and how many waited for what."""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from heapq import nlargest
from itertools import chain, pairwise
from typing import Final

import msgspec

from agentflow.backends.waiting.causes import Cause, Moment, Occupant, Past, Reason, Wait, largest_first
from agentflow.backends.waiting.passages import Passage, passages_of
from agentflow.backends.waiting.present import Account
from agentflow.backends.waiting.steps import Step
from agentflow.core.control.plane import Plane
from agentflow.core.control.queue.demand import Demand, demand_of
from agentflow.core.control.runs import RunState
from agentflow.ids import AttemptId

MAX_STRETCHES: Final = 600
MIN_STRETCHES: Final = 12
MAX_CAUSES: Final = 20_000
"""A cause is found for each stretch and kind of task, so a run with many kinds gets fewer stretches."""

DIGITS: Final = 6
"""Means are rounded, so that a rounding error is not taken for a task."""


class Stretch(msgspec.Struct, frozen=True):
    """An interval of a run, with the mean numbers of its tasks that ran and waited. The largest wait is first."""

    start: float
    end: float
    running: float
    waits: tuple[Wait, ...]

    @property
    def secs(self) -> float:
        """Its length."""
        return self.end - self.start

    @property
    def waiting(self) -> float:
        """The mean number of waiting tasks."""
        return sum(each.count for each in self.waits)

    @property
    def cause(self) -> Cause | None:
        """What most of the waiting tasks waited for."""
        return self.waits[0].cause if self.waits else None


def stretches(
    account: Account, run: RunState, now: float, leaderless: Sequence[tuple[float, float]]
) -> list[Stretch]:
    """Divide the time from a run's submission to its end, or to `now`.

    The numbers are exact means, and the causes are those at the middle of each stretch.
    """
    start, end = run.submitted_at, run.finished_at if run.done else now
    if end <= start:
        return []
    # Calls that ended before the submission still count against a rate limit.
    longest_period = max((each.rate.period for each in run.options if each.rate), default=0.0)
    passages = list(passages_of(account, start - longest_period, end))
    pauses = _pauses(account.plane, run)
    demands = [demand_of(options, separated=pauses) for options in run.options]
    alike: defaultdict[Demand, list[Passage]] = defaultdict(list)
    for each in passages:
        if each.run.id == run.id:
            alike[demands[run.option_of[each.task]]].append(each)
    slots = _slots(passages)
    changes = {*chain.from_iterable(leaderless), *chain.from_iterable(pauses.values())}
    changes.update(*[each.drain_times for each in account.plane.workers.values()])
    changes.update(*[(each.assigned, each.started, each.freed) for each in slots])
    changes.update(
        *[(each.paused, each.ready, each.started, each.finished) for each in chain(*alike.values())]
    )
    most = max(MIN_STRETCHES, min(MAX_STRETCHES, MAX_CAUSES // (len(alike) or 1)))
    cuts = _thinned([start, *sorted(each for each in changes if start < each < end), end], most)
    moments = list(_moments(account, slots, [(a + b) / 2 for a, b in pairwise(cuts)], leaderless, pauses))

    running = [0.0] * len(moments)
    waits: list[list[tuple[Cause, float]]] = [[] for _ in moments]
    for group in alike.values():
        options = run.option(group[0].task)
        means = [
            Step(group, step).means(cuts) for step in ("paused", "ready", "assigned", "started", "finished")
        ]
        for at, taken in enumerate(zip(*means, strict=True)):
            paused, unassigned, assigned, calls = (round(a - b, DIGITS) for a, b in pairwise(taken))
            running[at] += calls
            waits[at].append((Cause(Reason.BACKOFF), paused))
            if unassigned:
                waits[at].append((moments[at].of_unassigned(run, options), unassigned))
            if assigned:
                waits[at].append((moments[at].of_assigned(run, options), assigned))
    return list(map(Stretch, cuts, cuts[1:], running, map(largest_first, waits)))


def _pauses(plane: Plane, run: RunState) -> dict[str, list[float]]:
    """Return the start and end of each pause for `Retry-After`, in order, for those functions of a run that had any."""
    functions = {options.function for options in run.options} - {""}
    asked = [
        (row.finished, row.finished + row.error.retry_after_secs, options.function)
        for other in (plane.runs.values() if functions else ())
        for row in (other.rows if other.failures or other.half_of else ())
        if row.error is not None and row.error.retry and row.error.retry_after_secs
        if (options := other.option(row.task)).function in functions
        if row.number <= options.retries or row.task in other.half_of
    ]
    found: dict[str, list[float]] = {}
    for start, end, function in sorted(asked):
        bounds = found.setdefault(function, [])
        if bounds and start <= bounds[-1]:
            bounds[-1] = max(bounds[-1], end)
        else:
            bounds += start, end
    return found


def _slots(passages: Iterable[Passage]) -> list[Passage]:
    """Return one passage for each batch or single attempt, until its slot was freed."""
    found: dict[AttemptId, Passage] = {}
    for each in passages:
        if first := found.get(each.slot):
            first.finished = max(first.finished, each.finished)
            first.freed = max(first.freed, each.freed)
        elif each.slot:
            found[each.slot] = msgspec.structs.replace(each)
    return list(found.values())


def _thinned(times: list[float], most: int) -> list[float]:
    """Keep the bounds of `most` intervals. Half are evenly spaced, and the others enclose the longest times without change."""
    if len(times) <= most:
        return times
    start, end, even = times[0], times[-1], most // 2
    longest = nlargest(most // 4, pairwise(times), key=lambda each: each[1] - each[0])
    spaced = [times[bisect_left(times, start + (end - start) * at / even)] for at in range(even)]
    return sorted({*spaced, *chain.from_iterable(longest), end})


def _moments(
    account: Account,
    slots: list[Passage],
    times: list[float],
    leaderless: Sequence[tuple[float, float]],
    pauses: Mapping[str, list[float]],
) -> Iterator[Moment]:
    occupants: list[list[Occupant]] = [[] for _ in times]
    call_starts: defaultdict[tuple[str, float], list[float]] = defaultdict(list)
    for each in slots:
        options = each.run.option(each.task)
        if rate := options.rate:
            call_starts[rate.function, rate.period].append(each.started)
        for at in range(bisect_left(times, each.assigned), bisect_left(times, each.freed)):
            has_started = each.started <= times[at]
            has_ended = each.finished <= times[at]
            occupants[at].append(
                Occupant(each.run, options, each.worker, each.assigned, has_started, has_ended)
            )
    for starts in call_starts.values():
        starts.sort()
    for time, then in zip(times, occupants, strict=True):
        has_leader = not any(start <= time < end for start, end in leaderless)
        paused = [function for function, bounds in pauses.items() if bisect_left(bounds, time) % 2]
        yield Moment(
            account.plane, then, account.held, has_leader=has_leader, past=Past(time, call_starts, paused)
        )
