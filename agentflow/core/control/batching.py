"""Batching: choosing short tasks that run one after another in a single slot.

A batch saves a commit and a round trip per task, and a copy or a file per large value. Each task is still
a separate attempt. If a batch takes much longer than expected, the worker returns the tasks that have not
started.

Invariant: a batch holds tasks of one run, in the order in which the queue would serve them if each finished
instantly. A task can therefore follow its dependencies in the same batch and receive their values without
the object store.

Invariant: a task is batched only if the cost of its function was measured in this run. A task with a
timeout, resources, locks, a rate limit or a shared slot, or one that was lost before, is never batched.

Assignments are recomputed when the log is replayed. Changing a constant or a rule here therefore requires
a new protocol version and a new disk format.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from heapq import heappop, heappush
from itertools import islice
from typing import Final

from agentflow.core.control.commands import CALLS, Completion
from agentflow.core.control.placement import POOLED, Lane, Waiting
from agentflow.core.control.runs import Cost, RunState, StateCode

__all__ = ["LARGE_BYTES", "BatchPlan", "cost_of", "expected_secs", "note_costs"]

TARGET_SECS: Final = 0.2
"""The target duration of a batch. A round trip then costs a few percent, and urgent tasks wait at most this long."""

MINIMUM_SECS: Final = 0.01
"""Less work than this is not worth dividing between slots."""

MAX_TASKS: Final = 1000

GROWTH: Final = 8
"""A batch has at most this many tasks for each measured call of its first function."""

TRUSTED_COUNT: Final = 16
"""The number of measured calls after which tasks are batched even if that leaves other slots idle."""

TASK_SECS: Final = 2e-5
BYTE_SECS: Final = 1e-9
"""A worker's overhead per task, and per byte of result that it stores."""

LARGE_BYTES: Final = 1 << 20
"""Smaller values are always stored. That is cheap, and avoids recomputing them for later readers."""

MAX_OPEN: Final = 4
MAX_OPEN_BYTES: Final = 1 << 26
"""A batch stops producing large values once those awaiting outside readers reach both this count and this size."""

MAX_STORED_BYTES: Final = 1 << 25
"""A batch ends after storing this many bytes that it will not consume. None can be released until it reports."""

PENDING = int(StateCode.PENDING)


def note_costs(run: RunState, function: int, completions: Sequence[Completion]) -> None:
    """Add completed calls of a function to its moving averages."""
    cost = run.costs.get(function)
    if cost is None:
        cost = run.costs[function] = Cost()
    count = len(completions)
    # Earlier calls count as at most four, so a slow first call that imports a library is soon forgotten.
    weight = count / (count + min(cost.count, 4))
    cost.secs += weight * (sum([each.finished - each.started for each in completions]) / count - cost.secs)
    cost.bytes += weight * (sum([each.bytes for each in completions]) / count - cost.bytes)
    cost.count += count


def cost_of(run: RunState, task: int) -> Cost | None:
    """Return the expected cost of a task, or None if it must run alone."""
    option = run.options[run.option_of[task]]
    if option.timeout is not None or option.resources or option.locks or task in run.deaths:
        return None
    if option.rate is not None or option.share is not None:
        return None
    if run.kinds and run.kind(task) not in CALLS:
        return None
    return run.costs.get(run.function(task))


def expected_secs(cost: Cost) -> float:
    """Return how long a task of this cost occupies its slot."""
    return max(cost.secs, 0.0) + TASK_SECS + BYTE_SECS * cost.bytes


class BatchPlan:
    """Chooses the tasks that follow a task that has just left the queue.

    Parameters
    ----------
    first : Waiting
        That task. `cost_of` must return a cost for it.
    lane : Lane
        The lane that it came from.
    slots : int
        The total slots of the workers that could run such tasks.
    now : float
        The plane's time.
    overtaken_after : float
        Tasks that entered the lane after this time must yield to other lanes.
    """

    def __init__(self, first: Waiting, lane: Lane, *, slots: int, now: float, overtaken_after: float) -> None:
        self._first = first
        self._run = first.run
        self._lane = lane
        self._slots = slots
        self._now = now
        self._overtaken_after = overtaken_after
        self._missing: dict[int, int] = {}
        """For each reader of the batch's tasks, its dependencies that are neither settled nor in the batch."""
        self._unblocked: list[tuple[int, int]] = []
        """A heap of the readers with no missing dependencies, by their place in the run's order."""
        self._open: dict[int, tuple[int, float]] = {}
        """The batch's large values that have readers outside it, as (number of such readers, size)."""
        self._stored_bytes = 0.0

    def choose(self) -> list[int]:
        """Return the batch's tasks in order. Those that are ready are the next ones in the lane."""
        run, first = self._run, self._first.task
        cost = cost_of(run, first)
        assert cost is not None, "the first task can be batched"
        limit = min(MAX_TASKS, GROWTH * cost.count)
        # Half of a slot's fair share, so that the last batches of a run are small and end together.
        share = math.ceil((len(self._lane.tasks) + 1) / (2 * self._slots))
        minimum_secs = MINIMUM_SECS if cost.count >= TRUSTED_COUNT else 0.0
        is_uniform = len(run.options) == 1 and not (run.functions or run.kinds or run.deaths)
        if is_uniform and not run.order and cost.bytes < LARGE_BYTES:
            secs = expected_secs(cost)
            count = min(limit, int(TARGET_SECS / secs), max(share, math.ceil(minimum_secs / secs)))
            return self._next_in_lane(count)
        pool = self._lane.pools.get(run.id, [])
        popped: list[tuple[int, int]] = []
        tasks = self._search(cost, limit, share, minimum_secs, pool, popped)
        for each in popped:
            heappush(pool, each)
        return tasks

    def _next_in_lane(self, count: int) -> list[int]:
        """Take the next tasks of the lane. This is the fast path for equal calls that cannot unblock others."""
        run, until, tasks = self._run, self._overtaken_after, [self._first.task]
        for each in islice(self._lane.tasks, max(count - 1, 0)):
            if each.run is not run or each.at > until:
                break
            tasks.append(each.task)
        return tasks

    def _search(
        self,
        cost: Cost,
        limit: int,
        share: int,
        minimum_secs: float,
        pool: list[tuple[int, int]],
        popped: list[tuple[int, int]],
    ) -> list[int]:
        """Add tasks until a limit is reached. Entries removed from `pool` are appended to `popped`."""
        run, unblocked, places = self._run, self._unblocked, iter(self._lane.tasks)
        task, secs, largest = self._first.task, expected_secs(cost), 0.0
        tasks: list[int] = []
        open_counts: list[int] = []
        ready_count = 1
        is_short_of_work = len(self._lane.tasks) < self._slots
        while True:
            tasks.append(task)
            self._add(task, cost)
            open_counts.append(len(self._open))
            largest = max(largest, cost.bytes)
            if self._stored_bytes >= MAX_STORED_BYTES and run.budget >= 0:
                break
            place = next(places, None)
            if place is not None and place.run is not run:
                break
            if (self._now if place is None else place.at) > self._overtaken_after:
                break
            is_worth_dividing = secs >= minimum_secs
            if unblocked and (not pool or unblocked[0] < pool[0]) and (place is None or place.task == POOLED):
                if is_worth_dividing and is_short_of_work and len(unblocked) > 1:
                    break  # the graph branches here, and other slots have nothing to do
                task = heappop(unblocked)[1]
            elif (is_worth_dividing and ready_count >= share) or self._is_full():
                break
            elif pool and (place is None or place.task == POOLED):
                popped.append(heappop(pool))
                task, ready_count = popped[-1][1], ready_count + 1
            elif place is not None and place.task != POOLED and not run.order:
                task, ready_count = place.task, ready_count + 1
            else:
                break
            found = cost_of(run, task)
            if found is None or len(tasks) == limit:
                break
            cost = found
            secs += expected_secs(cost)
            # A large value that leaves the batch has to be stored, so batches of such values are longer.
            if secs > TARGET_SECS + 10 * BYTE_SECS * largest:
                break
        return _trimmed(tasks, open_counts)

    def _add(self, task: int, cost: Cost) -> None:
        """Record which large values a task of the batch opens and closes, and which readers it unblocks."""
        run, missing, opened = self._run, self._missing, self._open
        if opened:
            for each in opened.keys() & run.dependencies[task]:
                left, size = opened.pop(each)
                if left > 1:
                    opened[each] = left - 1, size
                elif run.budget or run.option(task).retries:
                    self._stored_bytes += size
        readers = run.after(task)
        if cost.bytes < LARGE_BYTES:
            self._stored_bytes += cost.bytes
        elif count := sum(1 for each in readers if run.inputs(each)):
            opened[task] = count, cost.bytes
        if not run.order:
            return
        for reader in readers:
            left = missing[reader] = (missing.get(reader) or run.waiting[reader]) - 1
            if not left and self._may_follow(reader):
                heappush(self._unblocked, (run.order[reader], reader))

    def _may_follow(self, reader: int) -> bool:
        """Return whether a task would enter this lane as soon as its dependencies in the batch complete."""
        run, first = self._run, self._first.task
        if run.state[reader] != PENDING or not run.order[reader] or run.failures.get(first):
            return False
        if run.tallies and (
            reader in run.tallies
            or any(run.state[each] == StateCode.SKIPPED for each in run.dependencies[reader])
        ):
            return False
        if run.option_of[reader] == run.option_of[first] and not run.lifted:
            return True
        mine, theirs = run.option(first), run.option(reader)
        is_alike = (mine.group, mine.requires) == (theirs.group, theirs.requires)
        return is_alike and run.priority(first) == run.priority(reader)

    def _is_full(self) -> bool:
        """Return whether the batch has reached its limit of open large values."""
        opened = self._open
        return len(opened) >= MAX_OPEN and sum(size for _, size in opened.values()) >= MAX_OPEN_BYTES


def _trimmed(tasks: list[int], open_counts: list[int]) -> list[int]:
    """Cut a batch at the last point in its second half where the fewest large values are open."""
    half = (len(tasks) - 1) // 2
    fewest = min(open_counts[half:])
    while open_counts[len(tasks) - 1] > fewest:
        tasks.pop()
    return tasks
