"""The queue of READY tasks, and the order in which they are served.

Task order: within a priority the highest score goes first; `turns` decides between priorities. Ties, which are tasks
that became ready at the same instant, go to the highest rank and then to the first to enter. All tasks age
at the same rate, so the order of two tasks is fixed when they enter. The queue therefore keeps one lane per
(demand, priority, retries) and compares only the heads of the lanes. Each task may have its own locks and
its own amounts of resources, so the heads of such lanes are also kept in order, in a `QueueIndex`.

Run order: the tasks of a run that has an `order` share their queue positions. The score decides which run
is served, and the order decides which of its ready tasks. A run thus finishes the work that it has started
without delaying other runs.

`TaskQueue` in `core.scheduling` implements the same policy for programs without a cluster, but takes no turns.
`tests/core/test_policy.py` checks that the two agree.
"""

from __future__ import annotations

import math
from bisect import bisect_left, insort
from collections import Counter, deque
from collections.abc import Callable, Container, Hashable, Iterable, Iterator, Sequence
from functools import partial
from heapq import heapify, heappop, heappush, merge
from itertools import count, groupby, repeat
from operator import attrgetter
from typing import NamedTuple, TypeAlias

import msgspec

from agentflow.core.control.commands import Cap, Rate, TaskOptions
from agentflow.core.control.demand import Demand, class_of, demand_of
from agentflow.core.control.limits.lapses import Asset
from agentflow.core.control.listings import Amounts, Listing
from agentflow.core.control.placement import WorkerState
from agentflow.core.control.queue_index import QueueIndex
from agentflow.core.control.runs import RunState, StateCode
from agentflow.core.policy import AGEING_PER_SECOND, entry_score
from agentflow.ids import RunId

READY = int(StateCode.READY)

POOLED = -1
"""Marks a queue position that goes to whichever ready task of its run comes first in the run's order."""


class Waiting(msgspec.Struct, frozen=True, gc=False):
    """A queue position and its task, which may be `POOLED`; or `count` consecutive positions and tasks."""

    at: float
    order: int
    run: RunState
    task: int
    rank: float
    count: int = 1

    def place(self) -> tuple[float, float, int]:
        """Return its sort key within a lane. The lowest goes first."""
        return self.at, -self.rank, self.order


class Lane(msgspec.Struct):
    """Queued tasks with the same demand, priority and retries, sorted by `Waiting.place`.

    While a batch is being applied, the tasks that entered at its instant may be unsorted. For each run
    with `POOLED` positions in `tasks`, `pools` holds the same number of tasks as a heap of (place in the
    run's order, task). `extra` counts the positions beyond the first of each entry.
    """

    priority: int
    base_score: float
    tasks: deque[Waiting]
    is_sorted: bool = True
    pools: dict[RunId, list[tuple[int, int]]] = {}
    extra: int = 0

    @property
    def size(self) -> int:
        """The number of positions."""
        return len(self.tasks) + self.extra

    @property
    def row(self) -> Hashable:
        """What the lanes of a demand class have in common whose heads are in one order."""
        return self.priority, self.base_score

    def positions(self) -> Iterator[Waiting]:
        """Yield the positions one by one."""
        for entry in self.tasks:
            if entry.count == 1:
                yield entry
            else:
                at, run, rank = repeat(entry.at), repeat(entry.run), repeat(entry.rank)
                orders, tasks = count(entry.order), range(entry.task, entry.task + entry.count)
                yield from map(Waiting, at, orders, run, tasks, rank)

    def skip(self, taken: int) -> Waiting:
        """Remove positions from the front, and return the last entry that had some of them, as it was."""
        while taken > self.tasks[0].count:
            taken -= self.skip(self.tasks[0].count).count
        first = self.tasks.popleft()
        self.extra -= first.count - 1
        if left := first.count - taken:
            rest = Waiting(first.at, first.order + taken, first.run, first.task + taken, first.rank, left)
            self.tasks.appendleft(rest)
            self.extra += left - 1
        return first

    def head(self) -> Waiting | None:
        """Return the first position, with the task that it would serve."""
        if not self.tasks:
            return None
        first = self.tasks[0]
        if first.task != POOLED:
            return first
        return Waiting(first.at, first.order, first.run, self.pools[first.run.id][0][1], first.rank)

    def pop(self) -> Waiting:
        """Remove the head and return it."""
        first = self.skip(1) if self.extra else self.tasks.popleft()
        if first.task != POOLED:
            return first
        pool = self.pools[first.run.id]
        task = heappop(pool)[1]
        if not pool:
            del self.pools[first.run.id]
        return Waiting(first.at, first.order, first.run, task, first.rank)

    def entry(self, run: RunState, task: int, at: float, order: int) -> Waiting:
        """Create the position of a new task. A task with a place in its run's order joins the run's pool."""
        place = run.order[task] if run.order else 0
        if not place:
            return Waiting(at, order, run, task, run.ranks[task] if run.ranks else 0.0)
        heappush(self.pools.setdefault(run.id, []), (place, task))
        return Waiting(at, order, run, POOLED, 0.0)

    def waiting(self) -> Iterator[Waiting]:
        """Yield every position, with the task that it would serve if no other task entered."""
        pools = {run: iter(sorted(pool)) for run, pool in self.pools.items()}
        for entry in self.positions():
            if entry.task == POOLED:
                yield msgspec.structs.replace(entry, task=next(pools[entry.run.id])[1])
            else:
                yield entry

    def take(self, run: RunState) -> Waiting | None:
        """Remove the first position of a run and return it, if it has one. The search is that of `remove`."""
        tasks = self.tasks
        earlier = bisect_left(tasks, run.submitted_at, key=_AT)
        tasks.rotate(-earlier)
        passed = next((index for index, entry in enumerate(tasks) if entry.run is run), None)
        tasks.rotate(earlier)
        if passed is None:
            return None
        ahead = (earlier + passed) % len(tasks)
        tasks.rotate(-ahead)
        first = self.pop()
        tasks.rotate(ahead)
        return first

    def remove(self, run: RunState, most: int) -> list[Waiting]:
        """Drop the entries of a run that has `most` positions in all lanes, and return them.

        Many other runs may be waiting, so the search begins at the run's submission, and ends at its last position.
        """
        tasks, own, others = self.tasks, [], []
        removed = removed_earlier = 0
        earlier = bisect_left(tasks, run.submitted_at, key=_AT)
        tasks.rotate(-earlier)
        while removed < most and tasks:
            is_earlier = len(tasks) <= earlier  # the search has wrapped around
            entry = tasks.popleft()
            if entry.run is run:
                own.append(entry)
                if is_earlier:
                    removed_earlier += 1
                removed += entry.count
                self.extra -= entry.count - 1
            else:
                others.append(entry)
        tasks.extendleft(reversed(others))
        tasks.rotate(earlier - removed_earlier)
        self.pools.pop(run.id, None)
        return own

    def insert(self, entries: list[Waiting]) -> None:
        """Add entries at their places. Only the stretch of the lane that they span is rebuilt."""
        entries.sort(key=Waiting.place)
        tasks = self.tasks
        start, end = (bisect_left(tasks, entries[at].place(), key=Waiting.place) for at in (0, -1))
        tasks.rotate(-start)
        between = [tasks.popleft() for _ in range(end - start)]
        tasks.extendleft(reversed(list(merge(between, entries, key=Waiting.place))))
        tasks.rotate(start)
        self.extra += sum(entry.count - 1 for entry in entries)

    def purge(self) -> None:
        """Drop the tasks that are no longer READY. A run keeps the oldest of its pooled positions."""
        kept: deque[Waiting] = deque()
        pools: dict[RunId, list[tuple[int, int]]] = {}
        room: dict[RunId, int] = {}
        for entry in self.positions():
            run = entry.run
            if entry.task != POOLED:
                if run.state[entry.task] == READY:
                    kept.append(entry)
                continue
            if run.id not in room:
                pool = pools[run.id] = [pair for pair in self.pools[run.id] if run.state[pair[1]] == READY]
                heapify(pool)
                room[run.id] = len(pool)
            if room[run.id]:
                room[run.id] -= 1
                kept.append(entry)
        self.tasks, self.pools = kept, {run: pool for run, pool in pools.items() if pool}
        self.extra = 0


class Head(NamedTuple):
    """A queued task with its demand and its lane, of which it is usually the first."""

    waiting: Waiting
    demand: Demand
    lane: Lane

    def place_in_run(self) -> tuple[int, int]:
        """Return its sort key in the order of its run."""
        return self.waiting.run.place(self.waiting.task), self.waiting.task

    def reservable(self) -> list[Asset]:
        """Return the locks and the permit that it may reserve, if it needs a lock and something else; see `reservations`."""
        demand = self.demand
        if not demand.locks:
            return []
        assets = []
        if len(demand.locks) > 1 or demand.resources or demand.cap:
            assets += [Asset("lock", key) for key in set(demand.locks)]
        if demand.rate and self.waiting.run.rules.has_lapses:
            assets.append(Asset("permit", demand.rate.function))
        return assets


Position: TypeAlias = tuple[float, float, int]


Capacities: TypeAlias = Callable[[Demand, Hashable], Sequence[Amounts]]
"""Returns, for a demand class and a `Lane.row`, the amounts of its resources that each suitable worker offers."""


def position_of(head: Head, ages_from: float | None = None) -> Position:
    """Return a task's sort key: highest score, then highest rank, then first to enter. By default it ages from its entry."""
    waiting, _, lane = head
    since = waiting.at if ages_from is None else ages_from
    return AGEING_PER_SECOND * since - lane.base_score, -waiting.rank, waiting.order


class ReadyQueue:
    """The READY tasks, grouped by demand.

    Attributes
    ----------
    depth : list of int
        The number of queued tasks by priority. Index 0 is unused.
    entered : int
        The number of tasks that have ever entered.
    groups_amounts : bool
        Whether a demand class stands for all amounts of its resources. In older logs each amount is a class of its own.
    unsorted : list of Lane
        The lanes that `sort` must reorder before the next task is served.
    """

    __slots__ = ("_changed", "_classes", "_index", "_lanes", "depth", "entered", "groups_amounts", "unsorted")

    def __init__(self) -> None:
        self._lanes: dict[Demand, dict[tuple[int, int], Lane]] = {}
        self._classes: dict[Demand, None] = {}
        self._index: QueueIndex[Head] = QueueIndex()
        self._changed: dict[Demand, None] = {}
        """The indexed demands whose heads may differ from those in the index."""
        self.depth = [0] * 5
        self.entered = 0
        self.groups_amounts = False
        self.unsorted: list[Lane] = []

    def start_grouping_amounts(self) -> None:
        """Set `groups_amounts`, and divide the queued tasks into classes again."""
        self.groups_amounts = True
        self._classes = dict.fromkeys(map(self.class_of, self._lanes))
        for demand in self._lanes:
            self._note_change(demand)

    def class_of(self, demand: Demand) -> Demand:
        """Return the class of a demand; see `demand.class_of`."""
        return class_of(demand, groups_amounts=self.groups_amounts)

    def has_any_amounts(self, demand: Demand) -> bool:
        """Return whether the tasks in the class of a demand may differ in their amounts."""
        return self.groups_amounts and bool(demand.resources)

    def _is_indexed(self, demand: Demand) -> bool:
        return bool(demand.locks) or self.has_any_amounts(demand)

    def enter(self, run: RunState, task: int, at: float) -> None:
        """Add a task that starts to age at time `at`."""
        self.entered += 1
        retries = run.failures.get(task, 0) if run.failures else 0
        self.restore(run, task, at, self.entered, retries)

    def restore(self, run: RunState, task: int, at: float, order: int, retries: int) -> None:
        """Add a task with a given sequence number. Tasks from earlier instants must have been added already."""
        lane = self._lane(run, task, retries)
        self._append(lane, lane.entry(run, task, at, order))

    def enter_all(self, run: RunState, tasks: Sequence[int], at: float) -> None:
        """Add tasks in order. This is a faster equivalent of calling `enter` for each."""
        if run.failures or run.lifted:
            for task in tasks:
                self.enter(run, task, at)
            return
        if type(tasks) is range and len(tasks) > 1 and run.is_uniform():
            common = run.options[0]
            lane_of_all = self._lane_of(common, common.priority, 0, run.level)
            entry = Waiting(at, self.entered + 1, run, tasks[0], run.rank(tasks[0]), len(tasks))
            self._append(lane_of_all, entry)
            lane_of_all.extra += len(tasks) - 1
            self.depth[common.priority] += len(tasks)
            self.entered += len(tasks)
            return
        options, option_of, depth, order = run.options, run.option_of, self.depth, self.entered
        lanes: dict[int, Lane] = {}
        for task in tasks:
            order += 1
            option = option_of[task]
            lane = lanes.get(option)
            if lane is None:
                shared = options[option]
                lane = lanes[option] = self._lane_of(shared, shared.priority, 0, run.level)
            self._append(lane, lane.entry(run, task, at, order))
            depth[lane.priority] += 1
        self.entered = order

    def _append(self, lane: Lane, entry: Waiting) -> None:
        tasks = lane.tasks
        if entry.rank and lane.is_sorted and tasks:
            last = tasks[-1]
            if last.rank < entry.rank and last.at == entry.at:
                lane.is_sorted = False
                self.unsorted.append(lane)
        tasks.append(entry)

    def sort(self) -> None:
        """Sort by rank the tasks that entered at the latest instant."""
        for lane in self.unsorted:
            tasks = lane.tasks
            batch: list[Waiting] = []
            at = tasks[-1].at if tasks else 0.0
            while tasks and tasks[-1].at == at:
                batch.append(tasks.pop())
            batch.sort(key=_ORDER)
            batch.sort(key=_RANK, reverse=True)  # stable in this direction too
            tasks.extend(batch)
            lane.is_sorted = True
        self.unsorted.clear()

    def put_back(self, run: RunState, task: int, at: float, order: int, size: int = 1) -> None:
        """Return a task that never started to its original position, or `size` tasks that were one entry."""
        retries = run.failures.get(task, 0) if run.failures else 0
        lane = self._lane(run, task, retries)
        entry = msgspec.structs.replace(lane.entry(run, task, at, order), count=size)
        insort(lane.tasks, entry, key=Waiting.place)
        lane.extra += size - 1
        self.depth[lane.priority] += size - 1

    def _lane(self, run: RunState, task: int, retries: int) -> Lane:
        """Return the lane for a task, and count the task in `depth`."""
        options = run.options[run.option_of[task]]
        priority = run.priority(task) if run.lifted else options.priority
        self.depth[priority] += 1
        return self._lane_of(options, priority, retries, run.level)

    def _lane_of(self, options: TaskOptions, priority: int, retries: int, level: int) -> Lane:
        lanes = self._lanes.get(demand := demand_of(options, level))
        if lanes is None:
            lanes = self._lanes[demand] = {}
            self._classes[self.class_of(demand)] = None
        self._note_change(demand)
        lane = lanes.get(kind := (priority, retries))
        if lane is None:
            lane = lanes[kind] = Lane(priority, entry_score(priority, retries), deque())
        return lane

    def lanes(self) -> list[Lane]:
        """Return the non-empty lanes."""
        return [lane for _, lane in self.demand_lanes()]

    def demand_lanes(self) -> list[tuple[Demand, Lane]]:
        """Return the non-empty lanes with their demands."""
        return [(demand, lane) for demand in self._lanes for lane in self.lanes_of(demand)]

    def lane_heads(self) -> list[Head]:
        """Return the first task of each lane."""
        firsts = ((lane.head(), demand, lane) for demand, lane in self.demand_lanes())
        return [Head(first, demand, lane) for first, demand, lane in firsts if first is not None]

    def lanes_of(self, demand: Demand) -> list[Lane]:
        """Return the non-empty lanes of a demand."""
        return [lane for lane in self._lanes.get(demand, {}).values() if lane.tasks]

    def serve(self, head: Head) -> None:
        """Remove the head of a lane, which is being assigned to a worker."""
        waiting, demand, lane = head
        self._note_change(demand)
        first = lane.pop()
        assert first.order == waiting.order, "a lane is served from its head"
        self.depth[lane.priority] -= 1

    def take(self, run: RunState, demand: Demand) -> Waiting | None:
        """Remove a run's first task with this demand, ahead of other runs, and return it if there is one."""
        self._note_change(demand)
        for _, lane in sorted(self._lanes.get(demand, {}).items(), reverse=True):
            if (first := lane.take(run)) is not None:
                self.depth[lane.priority] -= 1
                return first
        return None

    def remove(self, run: RunState) -> None:
        """Drop all tasks of a run. Call this while they are still READY."""
        left = run.counts[READY]
        for demand in {demand_of(options, run.level) for options in run.options}:
            self._note_change(demand)
            for lane in self._lanes.get(demand, {}).values():
                removed = sum([entry.count for entry in lane.remove(run, left)])
                self.depth[lane.priority] -= removed
                left -= removed

    def change_lanes(self, run: RunState) -> None:
        """Move the tasks of a run to the lanes of their current priorities. They keep their times of entry."""
        self.sort()
        for demand in dict.fromkeys(demand_of(options, run.level) for options in run.options):
            moved: dict[tuple[int, int], list[Waiting]] = {}
            for (priority, retries), lane in self._lanes.get(demand, {}).items():
                for entry in _withdrawn(lane, run):
                    self.depth[priority] -= entry.count
                    moved.setdefault((run.priority(entry.task), retries), []).append(entry)
            for (priority, retries), entries in moved.items():
                lane = self._lane_of(run.option(entries[0].task), priority, retries, run.level)
                self.depth[priority] += sum(waiting.count for waiting in entries)
                for index, waiting in enumerate(entries):
                    if run.place(waiting.task):  # it joins the run's pool in the new lane
                        entries[index] = lane.entry(run, waiting.task, waiting.at, waiting.order)
                lane.insert(entries)

    def purge(self) -> None:
        """Drop the tasks that are waiting for dependencies again."""
        for demand, lanes in self._lanes.items():
            self._note_change(demand)
            for (priority, _), lane in lanes.items():
                before = lane.size
                lane.purge()
                self.depth[priority] -= before - lane.size

    def move(self, seconds: float) -> None:
        """Shift all entry times after a clock step."""
        for demand, lanes in self._lanes.items():
            self._note_change(demand)
            for lane in lanes.values():
                moved = [msgspec.structs.replace(entry, at=entry.at + seconds) for entry in lane.tasks]
                lane.tasks = deque(sorted(moved, key=Waiting.place))  # rounding may make two times equal

    def eldest(self, without: Sequence[Rate | Cap] = ()) -> Waiting | None:
        """Return the task that has waited longest, if any, leaving out those with these limits."""
        classes = [
            demand for demand in self._classes if demand.rate not in without and demand.cap not in without
        ]
        return min((head.waiting for head in self.heads(classes)), key=_AT_AND_ORDER, default=None)

    def demands(self) -> list[Demand]:
        """Return the distinct demands of the queued tasks."""
        return list(filter(self.lanes_of, self._lanes))

    def demand_classes(self) -> list[Demand]:
        """Return the distinct demand classes of the queued tasks; see `class_of`."""
        self._update_index()
        return list(filter(self._is_queued, self._classes))

    def _is_queued(self, demand_class: Demand) -> bool:
        if self._is_indexed(demand_class):
            return (demand_class, None) in self._index
        return bool(self.lanes_of(demand_class))

    def prune(self) -> None:
        """Forget the demand classes that no task has, which would otherwise accumulate."""
        if len(self._classes) > 1 or self._changed:  # the lane of a loop of single calls is worth keeping
            for demand_class in self._classes.keys() - self.demand_classes():
                del self._classes[demand_class]
                self._lanes.pop(demand_class, None)

    def rates(self) -> list[Rate]:
        """Return the rate limits of the queued tasks."""
        return [demand.rate for demand in self.demand_classes() if demand.rate is not None]

    def caps(self) -> list[Cap]:
        """Return the caps of the queued tasks."""
        return [demand.cap for demand in self.demand_classes() if demand.cap is not None]

    def count_limited(self, rate: Rate) -> int:
        """Return the number of queued tasks with this rate limit."""
        demands = [demand for demand in self._lanes if demand.rate == rate]
        return sum(lane.size for demand in demands for lane in self.lanes_of(demand))

    def heads(
        self,
        classes: Iterable[Demand],
        is_free: Callable[[Head], bool] | None = None,
        held: Container[str | None] = (),
        run: RunState | None = None,
        capacities: Capacities | None = None,
    ) -> list[Head]:
        """Return the first task of each of these demand classes, for each priority and number of retries.

        A task with locks counts only if it `is_free`, which none is that needs a `held` key. With `run`, only
        the heads that have a place in that run's order count, and that order decides. In a class that
        `has_any_amounts`, only the tasks count that fit into one of the `capacities`.
        """
        self._update_index()
        found: list[Head] = []
        for demand_class in classes:
            if self._is_indexed(demand_class):
                capacities_of = None
                if capacities is not None and self.has_any_amounts(demand_class):
                    capacities_of = partial(capacities, demand_class)
                found += self._index.firsts((demand_class, run and run.id), is_free, held, capacities_of)
                continue
            for lane in self._lanes[demand_class].values():
                first = lane.head()
                if first is not None and (run is None or (first.run is run and run.place(first.task))):
                    found.append(Head(first, demand_class, lane))
        return found

    def first_to_reserve(self, asset: Asset, workers: Iterable[WorkerState]) -> Iterator[Head]:
        """Like `heads`, for the tasks that may reserve an asset, and that one of these workers could run."""
        self._update_index()
        if asset not in self._index:
            return iter(())
        able = [worker for worker in workers if worker.takes_tasks]
        return self._index.firsts(asset, capacities_of=lambda key: capacities_when_idle(able, *key))

    def _note_change(self, demand: Demand) -> None:
        if self._is_indexed(demand):
            self._changed[demand] = None

    def _update_index(self) -> None:
        if not self._changed:
            return
        for demand in self._changed:  # all first, because a position may have gone to another demand
            self._index.discard(demand)
        for demand in self._changed:
            if lanes := self.lanes_of(demand):
                demand_class = self.class_of(demand)
                listings = [listing for lane in lanes for listing in _listings(demand, demand_class, lane)]
                self._index.add(demand, demand.locks, listings)
            else:
                self._lanes.pop(demand, None)
        self._changed.clear()

    def overtaken_after(self, served: Head, worker: WorkerState) -> float:
        """Return the latest entry time at which a task of this lane precedes all others that the worker could take.

        Tasks with a rate limit or a cap are no rivals: they may be the oldest for hours, and would cut every batch to one task.
        Nor are tasks without a group, if the worker prefers the lane's; nor other priorities, if they take turns.
        """
        waiting, demand, lane = served
        classes = [rival for rival in self._classes if not (rival.rate or rival.cap) and worker.meets(rival)]
        if worker.prefers(demand.group):
            classes = [rival for rival in classes if rival.group is not None]
        rivals = [
            other.base_score - AGEING_PER_SECOND * first.at
            for first, _, other in self.heads(classes, capacities=partial(capacities_when_idle, [worker]))
            if other is not lane and (other.priority == lane.priority or not waiting.run.rules.takes_turns)
        ]
        return (lane.base_score - max(rivals)) / AGEING_PER_SECOND if rivals else math.inf

    def check_invariants(self) -> None:
        """Assert the invariants that hold between any two commands."""
        assert not self.unsorted, "lanes are sorted before they are served"
        for lanes in self._lanes.values():
            for lane in lanes.values():
                places = [entry.place() for entry in lane.positions()]
                assert len(places) == lane.size, "the size of a lane is correct"
                assert places == sorted(places), "a lane is in order"
                pooled = Counter(entry.run.id for entry in lane.tasks if entry.task == POOLED)
                assert pooled == {run: len(pool) for run, pool in lane.pools.items()}, (
                    "each position has a task"
                )

    def waiting(self) -> Iterator[tuple[Waiting, int, int]]:
        """Yield every queued task with its priority and retries, in no particular order."""
        for lanes in self._lanes.values():
            for (priority, retries), lane in lanes.items():
                for entry in lane.waiting():
                    yield entry, priority, retries


_AT, _ORDER, _RANK = attrgetter("at"), attrgetter("order"), attrgetter("rank")
_AT_AND_ORDER = attrgetter("at", "order")


def _withdrawn(lane: Lane, run: RunState) -> Iterator[Waiting]:
    """Remove a run from a lane, and yield its entries with their tasks. A range is divided where the priority differs."""
    pool = iter(sorted(lane.pools.get(run.id, ())))
    for entry in sorted(lane.remove(run, run.counts[READY]), key=Waiting.place):
        first = next(pool)[1] if entry.task == POOLED else entry.task
        for _, alike in groupby(range(first, first + entry.count), run.priority):
            tasks = list(alike)
            yield Waiting(entry.at, entry.order + tasks[0] - first, run, tasks[0], entry.rank, len(tasks))


def capacities_when_idle(
    workers: Iterable[WorkerState], demand_class: Demand, _row: Hashable
) -> list[Amounts]:
    """Return the `Capacities` of these workers if they ran nothing."""
    return [worker.totals_of(demand_class) for worker in workers if worker.meets(demand_class)]


def _listings(demand: Demand, demand_class: Demand, lane: Lane) -> Iterator[Listing[Head]]:
    """Yield where the index has the head of a lane: by class, by class and run, and by what it may reserve."""
    first = lane.head()
    assert first is not None, "only lanes with tasks are listed"
    head = Head(first, demand, lane)
    position = position_of(head)
    amounts = tuple([amount for _, amount in demand.resources])
    yield Listing((demand_class, None), lane.row, position, head, amounts)
    if first.run.place(first.task):
        yield Listing((demand_class, first.run.id), lane.row, head.place_in_run(), head, amounts)
    for asset in head.reservable():
        yield Listing(asset, (demand_class, lane.row), position, head, amounts)
