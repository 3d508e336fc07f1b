"""Tickets, and the lanes in which `ready_queue` keeps them.

A *ticket* records when a task entered the queue. A *lane* holds the tickets of the tasks that have the same `Demand`, which
is what they need in order to start, and the same `Tier`.

Invariant: a lane is sorted by `Ticket.sort_key` whenever it is served. Its tasks enter with the same score and age at the
same rate, so no ticket ever overtakes another.

Most tickets name their task. There are two other kinds:

* A *range* is one `Ticket` object that stands for many consecutive tickets and tasks, such as the items of a map.
* A *pooled* ticket belongs to a run instead of a task. Tasks that have an ordinal wait in their run's *pool*, and the
  ticket serves the one with the lowest ordinal. So the tickets decide between runs, and the run order within a run. A run
  thus finishes the work that it has started without delaying other runs.

For example, run A has a run order and run B has none:

    time   task that enters   tickets in the lane   pool of A
    0 s    a5 (ordinal 5)     A                     a5
    1 s    b                  A, b                  a5
    2 s    a2 (ordinal 2)     A, b, A               a2, a5

The lane serves a2 with the ticket from 0 s, then b, and then a5 with the ticket from 2 s.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Iterator
from heapq import heapify, heappop, heappush, merge
from itertools import groupby, repeat
from operator import attrgetter
from typing import Final, TypeAlias

import msgspec

from agentflow.core.control.runs import RunState, StateCode
from agentflow.ids import RunId

READY: Final = int(StateCode.READY)

POOLED: Final = -1
"""The `task` of a pooled ticket."""

Pool: TypeAlias = list[tuple[int, int]]
"""A heap of (ordinal, task)."""

Tier: TypeAlias = tuple[int, int]
"""A priority and a number of retries. Tasks of one tier enter with the same score."""

_AT: Final = attrgetter("at")
_NUMBER: Final = attrgetter("number")
_RANK: Final = attrgetter("rank")


class Ticket(msgspec.Struct, frozen=True, gc=False):
    """A claim to be served, which a task gets when it enters the queue."""

    at: float
    """The time at which it entered."""
    number: int
    """Its sequence number, which is unique in the queue."""
    run: RunState
    task: int
    """The task that it serves, or `POOLED`."""
    rank: float
    """The task's rank. It is 0 in a pooled ticket."""
    count: int = 1
    """The size of a range. Its tickets count up from `number`, and their tasks from `task`."""

    def sort_key(self) -> tuple[float, float, int]:
        """Return its sort key within a lane: the oldest first, then the highest rank, then the lowest number."""
        return self.at, -self.rank, self.number


class Lane(msgspec.Struct):
    """The tickets of the queued tasks that have the same demand and the same `Tier`."""

    priority: int
    retries: int
    base_score: float
    """The score with which its tasks enter."""
    tickets: deque[Ticket]
    is_sorted: bool = True
    """False from when the newest tickets need sorting by rank until `sort_newest` has done that."""
    pools: dict[RunId, Pool] = {}
    """For each run with pooled tickets, as many tasks as it has of those."""
    extra_in_ranges: int = 0
    """The sum of `count - 1` over `tickets`, so that `size` needs no loop."""

    @property
    def size(self) -> int:
        """The number of queued tasks."""
        return len(self.tickets) + self.extra_in_ranges

    @property
    def tier(self) -> Tier:
        """Its priority and retries."""
        return self.priority, self.retries

    # --- reading --------------------------------------------------------------------------------------------

    def first(self) -> Ticket | None:
        """Return the first ticket, with the task that it would serve, or None if the lane is empty."""
        if not self.tickets:
            return None
        return self._with_task(self.tickets[0])

    def first_of_run(self, run: RunState) -> Ticket | None:
        """Like `first`, for the tickets of one run."""
        index = self._index_of_run(run)
        return None if index is None else self._with_task(self.tickets[index])

    def _with_task(self, first: Ticket) -> Ticket:
        if first.task != POOLED:
            return first
        _, task = self.pools[first.run.id][0]
        return Ticket(first.at, first.number, first.run, task, first.rank)

    def single_tickets(self) -> Iterator[Ticket]:
        """Yield the tickets, with ranges expanded. Pooled tickets stay `POOLED`."""
        for ticket in self.tickets:
            if ticket.count == 1:
                yield ticket
                continue
            at, number, run, task, rank, count = msgspec.structs.astuple(ticket)
            numbers = range(number, number + count)
            tasks = range(task, task + count)
            yield from map(Ticket, repeat(at), numbers, repeat(run), tasks, repeat(rank))

    def tickets_with_tasks(self) -> Iterator[Ticket]:
        """Like `single_tickets`, but a pooled ticket names the task that it would serve if no other entered."""
        pools = {run: iter(sorted(pool)) for run, pool in self.pools.items()}
        for ticket in self.single_tickets():
            if ticket.task == POOLED:
                _, task = next(pools[ticket.run.id])
                yield msgspec.structs.replace(ticket, task=task)
            else:
                yield ticket

    # --- adding ---------------------------------------------------------------------------------------------

    def issue_ticket(self, run: RunState, task: int, at: float, number: int) -> Ticket:
        """Return a plain or a pooled ticket, which the caller must add to `tickets`.

        For a task with an ordinal this changes the lane already: the task joins its run's pool.
        """
        # `run.ordinal` and `run.rank` are inlined, because this runs for every task.
        ordinal = run.order[task] if run.order else 0
        if ordinal:
            heappush(self.pools.setdefault(run.id, []), (ordinal, task))
            return Ticket(at, number, run, POOLED, 0.0)
        rank = run.ranks[task] if run.ranks else 0.0
        return Ticket(at, number, run, task, rank)

    def insert(self, added: list[Ticket]) -> None:
        """Add tickets of any age. Only the part of the lane that they span is rebuilt."""
        added.sort(key=Ticket.sort_key)
        tickets = self.tickets
        start = bisect_left(tickets, added[0].sort_key(), key=Ticket.sort_key)
        end = bisect_left(tickets, added[-1].sort_key(), key=Ticket.sort_key)
        tickets.rotate(-start)  # a deque is cheap to change only at its ends
        spanned = [tickets.popleft() for _ in range(end - start)]
        merged = list(merge(spanned, added, key=Ticket.sort_key))
        tickets.extendleft(reversed(merged))
        tickets.rotate(start)
        self.extra_in_ranges += sum(ticket.count - 1 for ticket in added)

    def sort_newest(self) -> None:
        """Sort the tickets that entered at the latest instant. They were appended regardless of their ranks."""
        tickets = self.tickets
        latest_at = tickets[-1].at if tickets else 0.0
        newest: list[Ticket] = []
        while tickets and tickets[-1].at == latest_at:
            newest.append(tickets.pop())
        # Two stable sorts give the result of `Ticket.sort_key` without a Python call per ticket.
        newest.sort(key=_NUMBER)
        newest.sort(key=_RANK, reverse=True)
        tickets.extend(newest)
        self.is_sorted = True

    # --- serving --------------------------------------------------------------------------------------------

    def pop(self) -> Ticket:
        """Serve one task, and return what `first` would have returned. The rest of a range stays in the lane."""
        first = self.skip(1) if self.extra_in_ranges else self.tickets.popleft()
        if first.task != POOLED:
            return first
        pool = self.pools[first.run.id]
        _, task = heappop(pool)
        if not pool:
            del self.pools[first.run.id]
        return Ticket(first.at, first.number, first.run, task, first.rank)

    def skip(self, count: int) -> Ticket:
        """Remove the first `count` tickets, without changing the pools.

        Return the last of them, or if that was part of a range, the range as it was before.
        """
        while True:
            last = self.tickets.popleft()
            self.extra_in_ranges -= last.count - 1
            if count <= last.count:
                break
            count -= last.count
        left = last.count - count
        if left:
            rest = Ticket(last.at, last.number + count, last.run, last.task + count, last.rank, left)
            self.tickets.appendleft(rest)
            self.extra_in_ranges += left - 1
        return last

    def pop_of_run(self, run: RunState) -> Ticket | None:
        """Like `pop`, for the first ticket of one run. Return None if it has none."""
        index = self._index_of_run(run)
        if index is None:
            return None
        self.tickets.rotate(-index)
        first = self.pop()
        self.tickets.rotate(index)
        return first

    def _index_of_run(self, run: RunState) -> int | None:
        tickets = self.tickets
        start = self._search_start(run)
        tickets.rotate(-start)
        distance = next((index for index, ticket in enumerate(tickets) if ticket.run is run), None)
        tickets.rotate(start)
        return None if distance is None else (start + distance) % len(tickets)

    # --- removing and shifting ------------------------------------------------------------------------------

    def remove_run(self, run: RunState, at_most: int) -> list[Ticket]:
        """Remove a run's tickets and its pool, and return the tickets. The search ends after `at_most` tasks."""
        tickets = self.tickets
        start = self._search_start(run)
        removed: list[Ticket] = []
        of_other_runs: list[Ticket] = []
        tasks_removed = 0
        removed_before_start = 0
        tickets.rotate(-start)
        while tasks_removed < at_most and tickets:
            has_wrapped_around = len(tickets) <= start
            ticket = tickets.popleft()
            if ticket.run is not run:
                of_other_runs.append(ticket)
                continue
            removed.append(ticket)
            tasks_removed += ticket.count
            self.extra_in_ranges -= ticket.count - 1
            if has_wrapped_around:
                removed_before_start += 1
        tickets.extendleft(reversed(of_other_runs))
        tickets.rotate(start - removed_before_start)
        self.pools.pop(run.id, None)
        return removed

    def _search_start(self, run: RunState) -> int:
        """Return the index from which to search for a run's tickets.

        Many other runs may be waiting, so a search skips the tickets from before the run's submission. It wraps around to
        them at the end, because a clock step backwards shifts tickets but not `submitted_at`.
        """
        return bisect_left(self.tickets, run.submitted_at, key=_AT)

    def withdraw_run(self, run: RunState) -> Iterator[Ticket]:
        """Remove a run's tickets, and yield them with their tasks. A range is split where its tasks' priorities differ."""
        pooled_tasks = iter([task for _, task in sorted(self.pools.get(run.id, ()))])
        for ticket in sorted(self.remove_run(run, run.counts[READY]), key=Ticket.sort_key):
            first_task = next(pooled_tasks) if ticket.task == POOLED else ticket.task
            for _, same_priority in groupby(range(first_task, first_task + ticket.count), run.priority):
                tasks = list(same_priority)
                number = ticket.number + tasks[0] - first_task
                yield Ticket(ticket.at, number, run, tasks[0], ticket.rank, len(tasks))

    def withdraw_function(self, function: str) -> list[Ticket]:
        """Remove the tickets of the tasks with this `TaskOptions.function`, and return them with their tasks."""
        pooled = {run: iter(sorted(pool)) for run, pool in self.pools.items()}
        withdrawn: list[Ticket] = []
        kept: deque[Ticket] = deque()
        self.pools = {}
        for ticket in self.tickets:
            run = ticket.run
            task = next(pooled[run.id])[1] if ticket.task == POOLED else ticket.task
            # The tasks of a range have one function.
            if run.option(task).function == function:
                withdrawn.append(msgspec.structs.replace(ticket, task=task))
                self.extra_in_ranges -= ticket.count - 1
            elif ticket.task == POOLED:
                kept.append(self.issue_ticket(run, task, ticket.at, ticket.number))
            else:
                kept.append(ticket)
        self.tickets = kept
        return withdrawn

    def purge(self) -> None:
        """Drop the tasks that are no longer READY. A run whose pool shrinks keeps its oldest pooled tickets."""
        kept: deque[Ticket] = deque()
        pools: dict[RunId, Pool] = {}
        tickets_needed: dict[RunId, int] = {}
        for ticket in self.single_tickets():
            run = ticket.run
            if ticket.task != POOLED:
                if run.state[ticket.task] == READY:
                    kept.append(ticket)
                continue
            if run.id not in pools:
                pool = [(ordinal, task) for ordinal, task in self.pools[run.id] if run.state[task] == READY]
                heapify(pool)
                pools[run.id] = pool
                tickets_needed[run.id] = len(pool)
            if tickets_needed[run.id]:
                tickets_needed[run.id] -= 1
                kept.append(ticket)
        self.tickets = kept
        self.pools = {run: pool for run, pool in pools.items() if pool}
        self.extra_in_ranges = 0

    def move(self, seconds: float) -> None:
        """Shift all times after a clock step."""
        moved = [msgspec.structs.replace(ticket, at=ticket.at + seconds) for ticket in self.tickets]
        self.tickets = deque(sorted(moved, key=Ticket.sort_key))  # rounding may make two times equal

    def check_invariants(self) -> None:
        """Assert the invariants that hold between any two commands."""
        keys = [ticket.sort_key() for ticket in self.single_tickets()]
        assert len(keys) == self.size, "the size of a lane is correct"
        assert keys == sorted(keys), "a lane is sorted"
        pooled_tickets = Counter(ticket.run.id for ticket in self.tickets if ticket.task == POOLED)
        pool_sizes = {run: len(pool) for run, pool in self.pools.items()}
        assert pooled_tickets == pool_sizes, "each pooled ticket has a task"
