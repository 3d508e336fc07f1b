"""Batching: choosing short tasks that run one after another in a single slot.

A batch saves a commit and a round trip per task, and a copy or a file per large value. Each task is still
a separate attempt. If a batch takes much longer than expected, the worker returns the tasks that have not
started.

Invariant: a batch holds tasks of one run, in the order in which the queue would serve them if each finished
instantly. A task can therefore follow its dependencies in the same batch and receive their values without
the object store.

Invariant: a task is batched only if the cost of its function was measured in this run. A task with
resources, locks, a rate limit or a shared slot is never batched. The exception to both is a map with `batch_size=`, whose
batches `joint_batches` chooses.

A task in `run.deaths` is batched only after its first attempt was lost with a worker, and only with few others. Most workers
die for other reasons, and thousands of brief calls would otherwise take a round trip each.

Assignments are recomputed when the log is replayed, so every constant comes from the run's `Rules`.
"""

from __future__ import annotations

import math
from collections.abc import Container, Sequence
from heapq import heappop, heappush
from itertools import chain

from agentflow.core.control.commands import CALLS, Totals
from agentflow.core.control.queue.lanes import POOLED, Lane, Ticket
from agentflow.core.control.retention import is_consumable
from agentflow.core.control.rules import Rules
from agentflow.core.control.runs import Cost, RunState, StateCode

PENDING = int(StateCode.PENDING)


def note_costs(run: RunState, function: int, totals: Totals) -> None:
    """Add completed calls of a function to its moving averages."""
    count, secs, cpu_secs, size = totals
    cost = run.costs.get(function)
    if cost is None:
        cost = run.costs[function] = Cost()
    weight = count / (count + min(cost.count, run.rules.remembered_calls))
    mean_cpu_secs = (run.cpu_share or 0.0) * cost.secs
    cost.secs += weight * (secs / count - cost.secs)
    cost.bytes += weight * (size / count - cost.bytes)
    if run.rules.cores and not run.functions and cost.secs > 0:
        # A ratio of the means, so that brief calls between those that wait do not make the function seem to compute.
        mean_cpu_secs += weight * (cpu_secs / count - mean_cpu_secs)
        run.cpu_share = min(mean_cpu_secs / cost.secs, 1.0)
    cost.count += count


def cost_of(run: RunState, task: int) -> Cost | None:
    """Return the expected cost of a task, or None if it must run alone."""
    option = run.options[run.option_of[task]]
    if option.has_limits:
        return None  # these are granted to one attempt at a time, when it is assigned
    if option.joint is not None:
        return None  # its batches have a fixed size
    if option.timeout is not None and not run.rules.workers_time_calls:
        return None  # the plane's timer would include the tasks ahead of it
    if task in run.deaths and not _was_lost_once(run, task):
        return None  # if it kills its process again, no other task is lost or blamed
    if run.kinds and run.kind(task) not in CALLS:
        return None  # it lists or collects values, so the cost of its function says nothing about it
    return run.costs.get(run.function(task))


def _was_lost_once(run: RunState, task: int) -> bool:
    """Return whether a task's only attempt was lost with its worker. In older logs that makes no difference."""
    return run.rules.lost_tasks > 0 and run.deaths[task] == 1 and run.tries[task] == 1


def expected_secs(cost: Cost, rules: Rules) -> float:
    """Return how long a task of this cost occupies its slot."""
    return max(cost.secs, 0.0) + rules.task_secs + rules.byte_secs * cost.bytes


class BatchPlan:
    """Chooses the tasks that follow a task that has just left the queue.

    Parameters
    ----------
    first : Ticket
        That task. `cost_of` must return a cost for it.
    lane : Lane
        The lane that it came from.
    slots : int
        The total slots of the workers that could run such tasks.
    now : float
        The plane's time.
    overtaken_after : float
        Tasks that entered the lane after this time must yield to other lanes.
    paused : container of str
        The functions whose tasks must not follow their dependencies; see `limits.pauses`.
    """

    def __init__(
        self,
        first: Ticket,
        lane: Lane,
        *,
        slots: int,
        now: float,
        overtaken_after: float,
        paused: Container[str],
    ) -> None:
        self._first = first
        self._run = first.run
        self._lane = lane
        self._slots = slots
        self._now = now
        self._overtaken_after = overtaken_after
        self._paused = paused
        self._missing: dict[int, int] = {}
        """For each reader of the batch's tasks, its dependencies that are neither settled nor in the batch."""
        self._unblocked: list[tuple[int, int]] = []
        """A heap of the readers with no missing dependencies, by their ordinals."""
        self._open: dict[int, tuple[int, Cost]] = {}
        """The batch's large values that have readers outside it, as (number of such readers, cost)."""
        self._stored_bytes = 0.0

    def choose(self) -> Sequence[int]:
        """Return the batch's tasks in order. Those that are ready are the next ones in the lane."""
        run, first = self._run, self._first.task
        cost = cost_of(run, first)
        assert cost is not None, "the first task can be batched"
        rules = run.rules
        # An estimate from few calls may be far too low, so it justifies neither a long batch nor idle slots.
        limit = min(rules.max_tasks, rules.growth * cost.count)
        # The first calls to end are also the quickest, such as those whose answers were memoized. The others may wait.
        is_trusted = cost.count >= rules.trusted_count
        minimum_secs = rules.minimum_secs if is_trusted else 0.0
        slots = self._useful_slots() if is_trusted else self._slots
        share = math.ceil((self._lane.size + 1) / (rules.batches_per_slot * slots))
        has_one_option = len(run.options) - run.priority_variants == 1  # a lane has only one priority
        # In older logs, one lost task ends the fast path for its whole run.
        has_lost_task = first in run.deaths if rules.lost_tasks else bool(run.deaths)
        is_uniform = has_one_option and not (run.functions or run.kinds or has_lost_task)
        if is_uniform and not run.order and cost.bytes < rules.large_bytes:
            secs = expected_secs(cost, rules)
            fitting = int(rules.target_secs / secs)
            if fitting > 1:  # a longer call still runs alone
                fitting = max(fitting, int(rules.longest_secs / secs))
            count = min(limit, fitting, max(share, math.ceil(minimum_secs / secs)))
            return self._next_in_lane(count)
        pool = self._lane.pools.get(run.id, [])
        popped: list[tuple[int, int]] = []
        tasks = self._search(cost, limit, share, minimum_secs, pool, popped)
        for entry in popped:  # a plan leaves the lane as it was; `assign_batch` takes the tasks
            heappush(pool, entry)
        return tasks

    def _useful_slots(self) -> float:
        """Return how many slots can work on such calls at once: one for each core if they compute, and all if they wait."""
        run = self._run
        return min(self._slots, run.rules.cores / run.cpu_share) if run.cpu_share else self._slots

    def _next_in_lane(self, count: int) -> Sequence[int]:
        """Take the next tasks of the lane. This is the fast path for equal calls that cannot unblock others."""
        last, run, left = self._first, self._run, count - 1
        long_stretch = run.rules.range_tasks or math.inf
        # Adjacent tickets are joined, because a plane that was loaded from a snapshot has no ranges of them.
        stretches = [range(last.task, last.task + 1)]
        for ticket in self._lane.tickets:
            if run.deaths:
                left = _count_before_lost(run, ticket, left)
            if left <= 0 or ticket.run is not run or ticket.at > self._overtaken_after:
                break  # the batch is full, or it is the turn of another run or lane
            start, stop = ticket.task, ticket.task + min(ticket.count, left)
            entered_together = ticket.at == last.at and ticket.number - last.number == ticket.task - last.task
            if entered_together and start == stretches[-1].stop:
                start = stretches.pop().start
            if stretches and max(len(stretches[0]), stop - start) >= long_stretch:
                break  # a long stretch gets a batch of its own
            stretches.append(range(start, stop))
            last, left = ticket, left - ticket.count
        return stretches[0] if len(stretches) == 1 else list(chain(*stretches))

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
        run = self._run
        unblocked = self._unblocked
        tickets = self._lane.single_tickets()
        rules = run.rules
        task, secs, largest = self._first.task, expected_secs(cost, rules), 0.0
        tasks: list[int] = []
        open_counts: list[int] = []
        ready_count = 1
        is_short_of_work = self._lane.size < self._slots
        while True:
            tasks.append(task)
            self._add(task, cost)
            open_counts.append(len(self._open))
            largest = max(largest, cost.bytes)
            if self._stored_bytes >= rules.max_stored_bytes and run.budget >= 0:
                break  # stored values are released only after the batch has reported
            ticket = next(tickets, None)
            if ticket is not None and ticket.run is not run:
                break  # it is another run's turn
            if (self._now if ticket is None else ticket.at) > self._overtaken_after:
                break  # the head of another lane has a higher score
            is_worth_dividing = secs >= minimum_secs
            follows_run_order = ticket is None or ticket.task == POOLED
            if follows_run_order and unblocked and (not pool or unblocked[0] < pool[0]):
                if is_worth_dividing and is_short_of_work and len(unblocked) > 1:
                    break  # the graph branches here, and other slots have nothing to do
                # A reader of the batch's values is next in the run's order. It takes no work from other slots.
                task = heappop(unblocked)[1]
            elif is_worth_dividing and ready_count >= share and secs >= self._open_secs():
                break  # the other ready tasks are for the other slots
            elif self._is_full():
                break  # the readers of the open values should run before more are made
            elif follows_run_order and pool:
                if not rules.may_skip_ahead and self._skips_ahead(task, pool[0][1]):
                    break  # a worker starts batches by their first tasks, so this would overtake those in between
                # The run's order chooses among its ready tasks.
                popped.append(heappop(pool))
                task, ready_count = popped[-1][1], ready_count + 1
            elif ticket is not None and ticket.task != POOLED and not run.order:
                # Without an order, tasks start as they became ready.
                task, ready_count = ticket.task, ready_count + 1
            else:
                break  # nothing is ready, or the next task has no ordinal although the batch follows the run order
            next_cost = cost_of(run, task)
            if next_cost is None or len(tasks) == limit or not self._may_mix(task):
                break  # skipping a task that cannot join would change the order of the queue
            if task in run.deaths and (len(tasks) >= rules.lost_tasks or run.waiting[task]):
                break  # if this batch is lost too, its lost tasks must be few, and ready to be tested; see `poison`
            cost = next_cost
            secs += expected_secs(cost, rules)
            # A large value that leaves the batch has to be stored, so batches of such values are longer.
            if secs > rules.target_secs + rules.large_stretch * rules.byte_secs * largest:
                break
        return _trimmed(tasks, open_counts)

    def _add(self, task: int, cost: Cost) -> None:
        """Record which large values a task of the batch opens and closes, and which readers it unblocks."""
        run, missing, opened = self._run, self._missing, self._open
        if opened:
            for dependency in opened.keys() & run.dependencies[task]:
                left, value = opened.pop(dependency)
                if left > 1:
                    opened[dependency] = left - 1, value
                elif not is_consumable(run, task, is_cheap=run.rules.is_cheap(value.bytes, value.secs)):
                    self._stored_bytes += value.bytes
        readers = run.after(task)
        if cost.bytes < run.rules.large_bytes:
            self._stored_bytes += cost.bytes
        elif count := sum(1 for reader in readers if run.inputs(reader)):
            opened[task] = count, cost
        if not run.order:
            return  # readers join the back of the queue, so none can follow in this batch
        for reader in readers:
            left = missing[reader] = (missing.get(reader) or run.waiting[reader]) - 1
            if not left and self._may_mix(reader) and self._may_follow(reader):
                heappush(self._unblocked, (run.order[reader], reader))

    def _may_mix(self, task: int) -> bool:
        run = self._run
        return run.rules.mixes_functions or run.function(task) == run.function(self._first.task)

    def _may_follow(self, reader: int) -> bool:
        """Return whether a task would enter this lane as soon as its dependencies in the batch complete."""
        run, first = self._run, self._first.task
        if run.state[reader] != PENDING or not run.order[reader] or run.failures.get(first):
            return False  # it is not waiting, would join the back of the lane, or this is a lane of retries
        if run.tallies and (
            reader in run.tallies
            or any(run.state[dependency] == StateCode.SKIPPED for dependency in run.dependencies[reader])
        ):
            return False  # its trigger rule may skip it
        if run.option_of[reader] == run.option_of[first] and not run.lifted:
            return True
        first_options, reader_options = run.option(first), run.option(reader)
        if reader_options.function in self._paused or reader_options.joint is not None:
            return False
        is_alike = (first_options.group, first_options.requires) == (
            reader_options.group,
            reader_options.requires,
        )
        return is_alike and run.priority(first) == run.priority(reader)

    def _skips_ahead(self, last: int, ready: int) -> bool:
        """Return whether a batch that began with a reader would leave a gap in the order to make a large value."""
        run = self._run
        if not run.dependencies[self._first.task] or run.order[ready] <= run.order[last] + 1:
            return False
        cost = run.costs.get(run.function(ready))
        return not run.dependencies[ready] and cost is not None and cost.bytes >= run.rules.large_bytes

    def _open_secs(self) -> float:
        """Return the duration below which the batch should go on to the other inputs of its open values' readers.

        With many slots a share is a task or two, which would separate the inputs of every pair and tree.
        """
        run = self._run
        if run.budget and not run.is_lean:
            return 0.0  # the values are stored in any case
        return (
            run.rules.open_stretch * run.rules.byte_secs * sum(cost.bytes for _, cost in self._open.values())
        )

    def _is_full(self) -> bool:
        """Return whether the batch has reached its limit of open large values."""
        opened, rules = self._open.values(), self._run.rules
        return len(opened) >= rules.max_open and sum(cost.bytes for _, cost in opened) >= rules.max_open_bytes


def _count_before_lost(run: RunState, ticket: Ticket, most: int) -> int:
    """Return how many of a ticket's tasks precede the first lost one, or `most` if that is not among so many."""
    offsets = range(min(ticket.count, most))
    return next((offset for offset in offsets if ticket.task + offset in run.deaths), most)


def _trimmed(tasks: list[int], open_counts: list[int]) -> list[int]:
    """Cut a batch at the last point in its second half where the fewest large values are open."""
    half = (len(tasks) - 1) // 2
    fewest = min(open_counts[half:])
    while open_counts[len(tasks) - 1] > fewest:
        tasks.pop()
    return tasks
