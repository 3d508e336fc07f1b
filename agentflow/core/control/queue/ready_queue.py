"""The queue of READY tasks: it puts each task into its lane, and finds the heads that may be served.

A task's *demand* is what it needs in order to start: a kind of worker, resources, locks and limits. It includes
`run.level`, the depth to which its run is nested in other runs. A *demand class* stands for the demands that differ only in
their lock keys and amounts. A task's *tier* is its priority and its number of retries. A *lane* is the queue of the tasks
with one demand and one tier, and its first task is its *head*.

`Tables` and `task_life` add tasks. After each log entry, `assigning` asks for the `heads`, chooses one with `turns`, and
calls `serve`. For example:

    task                              demand class    demand     tier of its lane
    two items of a map                plain           plain      medium, 0 retries
    an item that has failed once      plain           plain      medium, 1 retry
    a task with the lock "a"          any locks       lock "a"   medium, 0 retries
    a later task with the lock "b"    any locks       lock "b"   medium, 0 retries

These tasks are in four lanes. `heads` returns one head for each demand class and tier, so three: the task with "b" is
returned only if the one with "a" cannot start.

A lane holds *tickets*, which record when tasks entered. There are three kinds; `lanes` has an example:

* A *plain* ticket names one task.
* A *range* is one `Ticket` with a `count`, which stands for that many consecutive tasks, such as the items of a map.
* A *pooled* ticket names only a run. A run may number its tasks in the order in which they should start. A task with such
  an *ordinal* waits in the run's *pool*, a heap in the lane, and each pooled ticket serves the lowest ordinal there.

`Lane.issue_ticket` chooses between plain and pooled. It adds a pooled task to the pool, but leaves it to the caller to add
the ticket to the lane.

An *asset* is a lock or a rate limit's permit. To *reserve* it is to keep it free for a task that still waits for something
else; see `Head.reservable`.

Each task may have its own lock or its own amount of a resource, so such a class may have thousands of lanes. Those
classes are *indexed*: a `QueueIndex` keeps their heads sorted. It has a *table* for each search, and a search returns
the first head of each *row* of that table. The index is updated when it is next searched. The keys are:

    search               table                    row                    sorted by
    `heads`              (demand class, None)     tier                   `score_key`
    `heads` of one run   (demand class, run id)   tier                   `Head.run_order_key`
    `first_to_reserve`   asset                    (demand class, tier)   `score_key`

`TaskQueue` in `core.scheduling` implements the same policy for programs without a cluster, but takes no turns.
`tests/core/test_policy.py` checks that the two agree.
"""

from __future__ import annotations

import math
from bisect import insort
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from functools import partial
from operator import attrgetter
from typing import Final, TypeAlias

import msgspec

from agentflow.core.control.commands import Cap, Joint, Rate, TaskOptions
from agentflow.core.control.limits.lapses import Asset
from agentflow.core.control.limits.pauses import Pauses
from agentflow.core.control.placement import WorkerState
from agentflow.core.control.queue.demand import Demand, class_of, demand_of
from agentflow.core.control.queue.filling import FillingLane
from agentflow.core.control.queue.heads import Head, score_key
from agentflow.core.control.queue.lanes import READY, Lane, Ticket, Tier
from agentflow.core.control.queue.listings import Amounts, Listing
from agentflow.core.control.queue.queue_index import QueueIndex
from agentflow.core.control.runs import RunState
from agentflow.core.policy import AGEING_PER_SECOND, BASE_SCORE, entry_score

Capacities: TypeAlias = Callable[[Demand, Tier], Sequence[Amounts]]
"""Returns, for a demand class and a tier, the amounts of the class's resources that each suitable worker offers."""

_AT_AND_NUMBER: Final = attrgetter("at", "number")


class ReadyQueue:
    """The READY tasks, in one lane for each demand and tier.

    Attributes
    ----------
    depth : list of int
        The number of queued tasks by priority. Index 0 is unused.
    entered : int
        The number of tasks that have ever entered, which is also the latest ticket number.
    groups_amounts : bool
        Whether a demand class stands for all amounts of its resources. In older logs each amount is a class of its own.
    pauses : Pauses
        The functions that are paused, and those that have lanes of their own.
    unsorted : list of Lane
        The lanes that `sort` must sort before the next task is served.
    """

    __slots__ = (
        "_classes",
        "_index",
        "_lanes",
        "_stale",
        "depth",
        "entered",
        "groups_amounts",
        "pauses",
        "unsorted",
    )

    def __init__(self) -> None:
        self._lanes: dict[Demand, dict[Tier, Lane]] = {}
        self._classes: dict[Demand, None] = {}
        """The classes of the demands in `_lanes`. The dict is an ordered set, because all masters must iterate alike."""
        self._index: QueueIndex[Head] = QueueIndex()
        self._stale: dict[Demand, None] = {}
        """The indexed demands whose heads may differ from those in the index."""
        self.depth = [0] * len(BASE_SCORE)
        self.entered = 0
        self.groups_amounts = False
        self.pauses = Pauses()
        self.unsorted: list[Lane] = []

    # --- adding tasks ---------------------------------------------------------------------------------------

    def enter(self, run: RunState, task: int, at: float) -> None:
        """Add a task that starts to age at time `at`."""
        self.entered += 1
        retries = run.failures.get(task, 0) if run.failures else 0
        self.restore(run, task, at, self.entered, retries)

    def restore(self, run: RunState, task: int, at: float, number: int, retries: int) -> None:
        """Add a task with a given ticket number. Tasks from earlier instants must have been added already."""
        lane = self._lane_of_task(run, task, retries)
        self._append(lane, lane.issue_ticket(run, task, at, number))
        self.depth[lane.priority] += 1

    def enter_all(self, run: RunState, tasks: Sequence[int], at: float) -> None:
        """Add several tasks. This is a faster equivalent of calling `enter` for each."""
        # A task that has failed, or is *lifted* to the priority of a more urgent dependent, has another tier than its
        # options give.
        if run.failures or run.lifted:
            for task in tasks:
                self.enter(run, task, at)
            return
        if type(tasks) is range and len(tasks) > 1 and run.is_uniform():
            self._enter_range(run, tasks, at)
            return
        option_of = run.option_of
        depth = self.depth
        number = self.entered
        lane_of_option: dict[int, Lane] = {}
        for task in tasks:
            number += 1
            option = option_of[task]
            lane = lane_of_option.get(option)
            if lane is None:
                options = run.options[option]
                lane = self._lane_for(options, run.level, options.priority, retries=0)
                lane_of_option[option] = lane
            self._append(lane, lane.issue_ticket(run, task, at, number))
            depth[lane.priority] += 1
        self.entered = number

    def _enter_range(self, run: RunState, tasks: range, at: float) -> None:
        """Add consecutive tasks that have the same options and rank, as one range.

        A uniform run has no ordinals, so no task joins a pool and `Lane.issue_ticket` is not needed.
        """
        options = run.options[0]
        count = len(tasks)
        lane = self._lane_for(options, run.level, options.priority, retries=0)
        self._append(lane, Ticket(at, self.entered + 1, run, tasks[0], run.rank(tasks[0]), count))
        lane.extra_in_ranges += count - 1
        self.depth[lane.priority] += count
        self.entered += count

    def _append(self, lane: Lane, ticket: Ticket) -> None:
        """Add a ticket at the back. If its rank belongs further ahead, leave that to `sort`."""
        tickets = lane.tickets
        if ticket.rank and lane.is_sorted and tickets:
            last = tickets[-1]
            if last.rank < ticket.rank and last.at == ticket.at:
                lane.is_sorted = False
                self.unsorted.append(lane)
        tickets.append(ticket)

    def sort(self) -> None:
        """Sort by rank the tasks that entered at the latest instant. The plane calls this once per log entry."""
        for lane in self.unsorted:
            lane.sort_newest()
        self.unsorted.clear()

    def put_back(self, run: RunState, task: int, at: float, number: int, count: int = 1) -> None:
        """Give a task that was assigned but never started its ticket back; or `count` tasks their range of tickets."""
        retries = run.failures.get(task, 0) if run.failures else 0
        lane = self._lane_of_task(run, task, retries)
        # `issue_ticket` makes the ticket of one task. A `count` above 1 turns it into a range that begins with that task.
        ticket = msgspec.structs.replace(lane.issue_ticket(run, task, at, number), count=count)
        insort(lane.tickets, ticket, key=Ticket.sort_key)
        lane.extra_in_ranges += count - 1
        self.depth[lane.priority] += count

    def _lane_of_task(self, run: RunState, task: int, retries: int) -> Lane:
        options = run.options[run.option_of[task]]
        priority = run.priority(task) if run.lifted else options.priority
        return self._lane_for(options, run.level, priority, retries)

    def _lane_for(self, options: TaskOptions, level: int, priority: int, retries: int) -> Lane:
        """Return the lane to which the caller is about to add a task, creating it if necessary."""
        demand = demand_of(options, level, self.pauses.separated)
        lanes = self._lanes.get(demand)
        if lanes is None:
            lanes = self._lanes[demand] = {}
            self._classes[self.class_of(demand)] = None
        self._mark_stale(demand)
        tier = priority, retries
        lane = lanes.get(tier)
        if lane is None:
            kind = FillingLane if options.joint and options.joint.waits_to_fill else Lane
            lane = lanes[tier] = kind(priority, retries, entry_score(priority, retries), deque())
        return lane

    # --- finding and serving tasks --------------------------------------------------------------------------

    def heads(
        self,
        classes: Iterable[Demand],
        is_free: Callable[[Head], bool] | None = None,
        held: Container[str | None] = (),
        run: RunState | None = None,
        capacities: Capacities | None = None,
    ) -> list[Head]:
        """Return the first head of each of these demand classes, for each tier.

        Parameters
        ----------
        classes : iterable of Demand
            Some of the `demand_classes`.
        is_free : callable, optional
            In an indexed class, skip the heads for which this returns False.
        held : container of str
            The keys of held locks. They only speed up the search: `is_free` must refuse a head that needs one.
        run : RunState, optional
            Consider only the heads of this run that have an ordinal, and compare them by that instead of by score.
        capacities : callable, optional
            In a class that `has_any_amounts`, skip the heads that fit into none of these.
        """
        self._update_index()
        found: list[Head] = []
        for demand_class in classes:
            if self._is_indexed(demand_class):
                capacities_of_tier = None
                if capacities is not None and self.has_any_amounts(demand_class):
                    capacities_of_tier = partial(capacities, demand_class)
                run_id = None if run is None else run.id
                found += self._index.firsts((demand_class, run_id), is_free, held, capacities_of_tier)
                continue
            for lane in self._lanes[demand_class].values():  # the class is its only demand
                first = lane.first()
                if first is None:
                    continue
                if run is None or (first.run is run and run.ordinal(first.task)):
                    found.append(Head(first, demand_class, lane))
        return found

    def first_to_reserve(self, asset: Asset, workers: Iterable[WorkerState]) -> Iterator[Head]:
        """Like `heads`, for the tasks that may reserve an asset, and that one of these workers could run."""
        self._update_index()
        if asset not in self._index:
            return iter(())
        able = [worker for worker in workers if worker.takes_tasks]
        return self._index.firsts(
            asset, capacities_of=lambda class_and_tier: capacities_when_idle(able, *class_and_tier)
        )

    def serve(self, head: Head) -> None:
        """Remove the head of a lane, which is being assigned to a worker."""
        ticket, demand, lane = head
        self._mark_stale(demand)
        first = lane.pop()
        assert first.number == ticket.number, "a lane is served from its head"
        self.depth[lane.priority] -= 1

    def serve_of_run(self, head: Head) -> None:
        """Like `serve`, for the first ticket of a run in a lane."""
        ticket, demand, lane = head
        self._mark_stale(demand)
        lane.pop_of_run(ticket.run)
        self.depth[lane.priority] -= 1

    def take(self, run: RunState, demand: Demand) -> Ticket | None:
        """Remove one of a run's tasks with this demand, ahead of other runs, and return its ticket if there is one.

        It is the run's first task in the lane with the highest priority and, within that priority, the most retries.
        Scores and turns do not count.

        `limits.handover` calls this when a call with `max_running=` waits for a queued call of its own function.
        """
        self._mark_stale(demand)
        lanes = self._lanes.get(demand, {})
        for tier in sorted(lanes, reverse=True):
            lane = lanes[tier]
            first = lane.pop_of_run(run)
            if first is not None:
                self.depth[lane.priority] -= 1
                return first
        return None

    def overtaken_after(self, served: Head, worker: WorkerState) -> float:
        """Return the ticket time up to which the lane of `served` goes before all others that the worker could take.

        A batch from that lane ends there. For example, if the best rival entered at 10 s with 50 points less, the
        result is 15 s. Without a rival it is infinite.
        """
        ticket, demand, lane = served
        # Tasks with a rate limit, a cap or a pause may be the oldest for hours, and would cut every batch to one task.
        classes = [
            each
            for each in self._classes
            if not (each.rate or each.cap or each.function in self.pauses.of) and worker.meets(each)
        ]
        # A worker serves its group before tasks without one, whatever their scores.
        if worker.prefers(demand.group):
            classes = [each for each in classes if each.group is not None]
        turns_decide_priority = ticket.run.rules.takes_turns
        rival_scores = [
            other.base_score - AGEING_PER_SECOND * first.at  # as of time 0
            for first, _, other in self.heads(classes, capacities=partial(capacities_when_idle, [worker]))
            if other is not lane and (other.priority == lane.priority or not turns_decide_priority)
        ]
        if not rival_scores:
            return math.inf
        return (lane.base_score - max(rival_scores)) / AGEING_PER_SECOND

    # --- changing queued tasks ------------------------------------------------------------------------------

    def remove(self, run: RunState) -> None:
        """Drop all tasks of a run. Call this while they are still READY."""
        left = run.counts[READY]
        for demand in {self.demand_of(options, run.level) for options in run.options}:
            self._mark_stale(demand)
            for lane in self._lanes.get(demand, {}).values():
                removed = sum([ticket.count for ticket in lane.remove_run(run, at_most=left)])
                self.depth[lane.priority] -= removed
                left -= removed

    def change_lanes(self, run: RunState) -> None:
        """Move the tasks of a run to the lanes of their current priorities. Their tickets keep their times and numbers."""
        self.sort()
        for demand in dict.fromkeys(self.demand_of(options, run.level) for options in run.options):
            by_new_tier: dict[Tier, list[Ticket]] = {}
            for lane in self._lanes.get(demand, {}).values():
                for ticket in lane.withdraw_run(run):
                    self.depth[lane.priority] -= ticket.count
                    by_new_tier.setdefault((run.priority(ticket.task), lane.retries), []).append(ticket)
            for (priority, retries), tickets in by_new_tier.items():
                lane = self._lane_for(run.option(tickets[0].task), run.level, priority, retries)
                self.depth[priority] += sum(ticket.count for ticket in tickets)
                _insert_withdrawn(lane, tickets)

    def separate(self, function: str) -> None:
        """Give the tasks of a function lanes of their own. Their tickets keep their times and numbers."""
        if function in self.pauses.separated:
            return
        self.pauses.separated.add(function)
        self.sort()
        for demand, shared in self.demand_lanes():
            if tickets := shared.withdraw_function(function):
                self._mark_stale(demand)
                options = tickets[0].run.option(tickets[0].task)
                _insert_withdrawn(self._lane_for(options, demand.level, *shared.tier), tickets)

    def purge(self) -> None:
        """Drop the tasks that are waiting for dependencies again.

        `task_life` calls this when it reruns tasks that have ended, on which queued tasks depend.
        """
        for demand, lanes in self._lanes.items():
            self._mark_stale(demand)
            for lane in lanes.values():
                size_before = lane.size
                lane.purge()
                self.depth[lane.priority] -= size_before - lane.size

    def move(self, seconds: float) -> None:
        """Shift the times of all tickets after a clock step."""
        for demand, lanes in self._lanes.items():
            self._mark_stale(demand)
            for lane in lanes.values():
                lane.move(seconds)

    # --- demand classes and the index -----------------------------------------------------------------------

    def demand_classes(self) -> list[Demand]:
        """Return the distinct demand classes of the queued tasks."""
        self._update_index()
        return list(filter(self._has_tasks, self._classes))

    def _has_tasks(self, demand_class: Demand) -> bool:
        if self._is_indexed(demand_class):
            return (demand_class, None) in self._index  # the table with the heads of all runs
        return bool(self.lanes_of(demand_class))

    def prune(self) -> None:
        """Forget the demand classes that no task has, which would otherwise accumulate."""
        # A single class is kept. A loop of single calls would otherwise create its lane again for every call.
        if len(self._classes) > 1 or self._stale:
            for demand_class in self._classes.keys() - self.demand_classes():
                del self._classes[demand_class]
                self._lanes.pop(demand_class, None)

    def demand_of(self, options: TaskOptions, level: int) -> Demand:
        """Return the demand under which a task is queued."""
        return demand_of(options, level, self.pauses.separated)

    def class_of(self, demand: Demand) -> Demand:
        """Return the class of a demand; see `demand.class_of`."""
        return class_of(demand, groups_amounts=self.groups_amounts)

    def has_any_amounts(self, demand: Demand) -> bool:
        """Return whether the tasks in the class of a demand may differ in their amounts of resources."""
        return self.groups_amounts and bool(demand.resources)

    def start_grouping_amounts(self) -> None:
        """Set `groups_amounts`, and divide the queued tasks into classes again."""
        self.groups_amounts = True
        self._classes = dict.fromkeys(map(self.class_of, self._lanes))
        for demand in self._lanes:
            self._mark_stale(demand)

    def _is_indexed(self, demand: Demand) -> bool:
        return bool(demand.locks) or self.has_any_amounts(demand)

    def _mark_stale(self, demand: Demand) -> None:
        """Record that the heads of a demand's lanes may change."""
        if self._is_indexed(demand):
            self._stale[demand] = None

    def _update_index(self) -> None:
        if not self._stale:
            return
        # Remove all before adding any: sort keys must be unique, and one may have passed from one demand to another.
        for demand in self._stale:
            self._index.discard(demand)
        for demand in self._stale:
            lanes = self.lanes_of(demand)
            if lanes:
                demand_class = self.class_of(demand)
                listings = [listing for lane in lanes for listing in _listings(demand, demand_class, lane)]
                self._index.add(demand, demand.locks, listings)
            else:
                self._lanes.pop(demand, None)
        self._stale.clear()

    # --- inspecting the queue -------------------------------------------------------------------------------

    def demands(self) -> list[Demand]:
        """Return the distinct demands of the queued tasks."""
        return list(filter(self.lanes_of, self._lanes))

    def lanes_of(self, demand: Demand) -> list[Lane]:
        """Return the non-empty lanes of a demand."""
        return [lane for lane in self._lanes.get(demand, {}).values() if lane.tickets]

    def lanes_of_map(self, joint: Joint) -> list[Lane]:
        """Return the non-empty lanes of a map with `batch_size=`."""
        return [lane for demand in self._lanes if demand.joint == joint for lane in self.lanes_of(demand)]

    def lanes(self) -> list[Lane]:
        """Return the non-empty lanes."""
        return [lane for _, lane in self.demand_lanes()]

    def demand_lanes(self) -> list[tuple[Demand, Lane]]:
        """Return the non-empty lanes with their demands."""
        return [(demand, lane) for demand in self._lanes for lane in self.lanes_of(demand)]

    def lane_heads(self) -> list[Head]:
        """Return the head of every lane, without using the index."""
        firsts = ((lane.first(), demand, lane) for demand, lane in self.demand_lanes())
        return [Head(first, demand, lane) for first, demand, lane in firsts if first is not None]

    def tickets(self) -> Iterator[tuple[Ticket, Lane]]:
        """Yield a ticket for every queued task, with its lane."""
        for lanes in self._lanes.values():
            for lane in lanes.values():
                for ticket in lane.tickets_with_tasks():
                    yield ticket, lane

    def eldest(self, without: Sequence[Rate | Cap | Joint | str] = ()) -> Ticket | None:
        """Return the ticket that has waited longest, if any, leaving out the tasks with these limits, maps or functions."""
        classes = [
            demand
            for demand in self._classes
            if not any(each in without for each in (demand.rate, demand.cap, demand.joint, demand.function))
        ]
        return min((head.ticket for head in self.heads(classes)), key=_AT_AND_NUMBER, default=None)

    def rates(self) -> list[Rate]:
        """Return the rate limits of the queued tasks."""
        return [demand.rate for demand in self.demand_classes() if demand.rate is not None]

    def caps(self) -> list[Cap]:
        """Return the caps (`max_running=`) of the queued tasks."""
        return [demand.cap for demand in self.demand_classes() if demand.cap is not None]

    def count_limited(self, rate: Rate) -> int:
        """Return the number of queued tasks with this rate limit."""
        demands = [demand for demand in self._lanes if demand.rate == rate]
        return sum(lane.size for demand in demands for lane in self.lanes_of(demand))

    def check_invariants(self) -> None:
        """Assert the invariants that hold between any two commands."""
        assert not self.unsorted, "lanes are sorted before they are served"
        for demand, lanes in self._lanes.items():
            for lane in lanes.values():
                lane.check_invariants()
                functions = {each.run.option(each.task).function for each in lane.tickets_with_tasks()}
                assert functions & self.pauses.separated <= {demand.function}, (
                    "a paused function shares no lane"
                )


def capacities_when_idle(workers: Iterable[WorkerState], demand_class: Demand, _tier: Tier) -> list[Amounts]:
    """Return the `Capacities` of these workers if they ran nothing."""
    return [worker.totals_of(demand_class) for worker in workers if worker.meets(demand_class)]


def _insert_withdrawn(lane: Lane, tickets: list[Ticket]) -> None:
    """Add tickets that were withdrawn from another lane, and name their tasks."""
    for index, ticket in enumerate(tickets):
        # Issuing a ticket again puts its task into the run's pool in the new lane. Plain tickets and ranges move as they are.
        if ticket.run.ordinal(ticket.task):
            tickets[index] = lane.issue_ticket(ticket.run, ticket.task, ticket.at, ticket.number)
    lane.insert(tickets)


def _listings(demand: Demand, demand_class: Demand, lane: Lane) -> Iterator[Listing[Head]]:
    """Yield a listing of a lane's head for each search that should find it; see the keys in the module's docstring."""
    first = lane.first()
    assert first is not None, "only lanes with tasks are listed"
    head = Head(first, demand, lane)
    key = score_key(head)
    amounts = tuple([amount for _, amount in demand.resources])
    yield Listing((demand_class, None), lane.tier, key, head, amounts)
    if first.run.ordinal(first.task):
        yield Listing((demand_class, first.run.id), lane.tier, head.run_order_key(), head, amounts)
    for asset in head.reservable():
        yield Listing(asset, (demand_class, lane.tier), key, head, amounts)
