"""Assigns queued tasks to free slots, after each log entry.

`turns` chooses the priority, `placement` the task and the worker, `limits` what has to wait, and `batching` what goes along.
"""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from agentflow.core.control import poison
from agentflow.core.control.batching import BatchPlan, cost_of
from agentflow.core.control.limits import handover, sharing
from agentflow.core.control.limits.reserved_locks import most_urgent_rival, reserved_for
from agentflow.core.control.placement import ANY_LOCKS, Demand, Head, WorkerState, least_loaded, shape_of
from agentflow.core.control.runs import RunState
from agentflow.core.control.tables import Tables
from agentflow.ids import AttemptId, NodeId

NOTHING: frozenset[str] = frozenset()

MANY_SHAPES = 32
"""From this number on, the shapes that cannot fit are dropped together. Each task may ask for its own amount of memory."""


def assign_tasks(tables: Tables) -> None:
    """Assign queued tasks to workers until no task fits a free slot."""
    tables.turns.extend(tables.live, tables.at)
    tables.queue.prune()
    shapes = tables.queue.shapes()
    vacant = handover.count_handovers(tables) if tables.caps.waits or tables.caps.handed_over else []
    if not shapes and tables.probe is None:
        return
    workers = list(filter(_has_room, tables.workers.values()))
    if tables.probe is not None:
        workers = poison.run_probe(tables, tables.probe, workers)
    if not shapes or not workers:
        return
    if vacant:
        handover.fill_places(tables, vacant, workers, partial(admitted, tables))
    Round(tables, workers).assign(admitted(tables, shapes))


def admitted(tables: Tables, demands: list[Demand]) -> list[Demand]:
    """Return the demands or shapes that no held lock, rate limit or cap keeps waiting."""
    return [
        each
        for each in demands
        if (not each[3] or each[3] is ANY_LOCKS or tables.gate.is_open(each[3], tables.at))
        and (each[5] is None or tables.rates.is_open(each[5]))
        and (each[7] is None or tables.caps.is_open(each[7]))
    ]


def has_free_locks(tables: Tables, head: Head) -> bool:
    """Return whether a task's locks are neither held nor reserved for another."""
    return tables.gate.is_open(head.demand[3], tables.at) and reserved_for(tables, head) is None


class Choice(NamedTuple):
    """The task to assign; the `winner`, whose queue position its run uses; and the most urgent task that competed."""

    head: Head
    winner: Head
    top: Head


class Round:
    """One pass over the queue, for the workers that have room."""

    def __init__(self, tables: Tables, workers: list[WorkerState]) -> None:
        self._tables = tables
        self._workers = workers
        self._reserved: dict[NodeId, frozenset[str]] = {}
        self._unplaced: set[Demand] = set()

    def assign(self, shapes: list[Demand]) -> None:
        """Assign the tasks of these shapes, which no rate limit or cap keeps waiting."""
        shapes = [each for each in shapes if not each[3] or self._heads([each])]
        if len(shapes) == 1 and not ((only := shapes[0])[1] or only[3] or any(only[5:])):
            self._assign_uniform(only)
        else:
            self._assign_mixed(shapes)

    def _assign_uniform(self, demand: Demand) -> None:
        """Assign tasks that all have the same demand and use no resources. This is the fast path for the usual case."""
        heap = [
            (worker.load, worker.busy, worker.id, worker)
            for worker in self._workers
            if worker.meets(demand)
            and worker.admits(demand[4])
            and (not worker.shared or worker.open_slots > 0)
        ]
        heapq.heapify(heap)
        while heap and (choice := self._choose([demand])):
            worker = heap[0][3]
            self._serve(choice, worker)
            running = worker.busy
            if running < worker.limit:
                heapq.heapreplace(heap, (worker.load, running, worker.id, worker))
            else:
                heapq.heappop(heap)

    def _assign_mixed(self, shapes: list[Demand]) -> None:
        draining: list[AttemptId] = []
        preferred: Choice | None = None
        while any(map(_has_room, self._workers)) and (choice := preferred or self._choose(shapes)):
            demand, preferred = choice.head.demand, None
            free = self._unreserved(demand)
            worker, slot = sharing.slot_to_join(free, demand, draining) or (least_loaded(free, demand), 0)
            if worker is None:
                if (emptiest := sharing.slot_to_drain(free, demand)) is not None:
                    draining.append(emptiest)
                shapes = self._pass_over(choice.head, shapes)
                continue
            if worker.prefers_group and demand[0] is None:
                preferred = self._choose([each for each in shapes if each[0] == worker.group])
                if preferred is not None:
                    continue  # the next iteration assigns that task, or drops its shape
            self._serve(choice, worker, slot)
            if demand[5] or demand[7]:
                shapes = admitted(self._tables, shapes)

    def _choose(self, shapes: list[Demand]) -> Choice | None:
        """Return the task that goes first among those with one of these shapes."""
        heads = self._heads(shapes)
        if not heads:
            return None
        if len(heads) == 1 and not heads[0].demand[3]:
            return Choice(heads[0], heads[0], heads[0])
        winner, top = self._tables.turns.choose(heads)
        run = winner.waiting.run
        if not run.place(winner.waiting.task):
            return Choice(winner, winner, top)
        # The run's order also decides between its tasks that ask for different resources, locks or workers.
        own = [each for each in self._heads(shapes, run) if each.lane.base_score == winner.lane.base_score]
        return Choice(min(own, key=Head.place_in_run), winner, top)

    def _heads(self, shapes: list[Demand], run: RunState | None = None) -> list[Head]:
        return self._tables.queue.heads(shapes, self._may_start, self._tables.gate.wanted, run)

    def _may_start(self, head: Head) -> bool:
        return head.demand not in self._unplaced and has_free_locks(self._tables, head)

    def _unreserved(self, demand: Demand) -> list[WorkerState]:
        """Return the workers on which none of a task's resources is reserved for another."""
        names = dict(demand[1])
        return [each for each in self._workers if self._reserved.get(each.id, NOTHING).isdisjoint(names)]

    def _pass_over(self, head: Head, shapes: list[Demand]) -> list[Demand]:
        """Handle a task that fits nowhere, and return the shapes that remain to be tried."""
        demand, is_old_log = head.demand, not head.waiting.run.rules.turn_secs
        reservable = self._reservable(head)
        if reservable:
            # Otherwise small tasks would take each resource as it becomes free, and a large task would starve.
            worker = max(reservable, key=lambda each: _free_share(each, demand))
            self._reserved[worker.id] = frozenset(dict(demand[1]))
        # A task with other locks fits no better, but it may reserve a further worker. Older logs try them all.
        if demand[3] and (reservable or is_old_log):
            self._unplaced.add(demand)
            return shapes
        shapes.remove(shape_of(demand))
        if reservable or is_old_log or len(shapes) < MANY_SHAPES:
            return shapes
        return list(filter(self._is_worth_trying, shapes))

    def _is_worth_trying(self, shape: Demand) -> bool:
        has_resources = any(each.meets(shape) and each.has_room(shape) for each in self._unreserved(shape))
        return has_resources or any(map(self._reservable, self._heads([shape])))

    def _reservable(self, head: Head) -> list[WorkerState]:
        """Return the workers on which a task may reserve its resources, if it has waited long enough."""
        waiting, demand, _ = head
        if not demand[1] or self._tables.at < waiting.at + waiting.run.rules.reserve_after_secs:
            return []
        workers = [each for each in self._tables.workers.values() if each.takes_tasks]
        return [
            each
            for each in workers
            if each.id not in self._reserved and each.meets(demand) and each.admits(demand[4])
        ]

    def _serve(self, choice: Choice, worker: WorkerState, slot: AttemptId = 0) -> None:
        """Assign the head of a lane to a shared `slot` or to a free one, there possibly as the first task of a batch."""
        tables = self._tables
        waiting, demand, lane = choice.head
        top = most_urgent_rival(tables, choice.head, choice.top) if demand[3] else choice.top
        tables.queue.serve(choice.head)
        passes_higher = bool(waiting.run.rules.turn_secs) and choice.winner is not choice.top
        batch: Sequence[int] = ()
        if worker.is_given_batches and not passes_higher and cost_of(waiting.run, waiting.task) is not None:
            able = [each for each in tables.workers.values() if each.alive and each.meets(demand)]
            if waiting.run.rules.turn_secs:  # older logs also divide the work among drained workers
                able = [each for each in able if each.takes_tasks]
            slots = sum(each.parallelism for each in able)
            until = tables.queue.overtaken_after(choice.head, worker)
            batch = BatchPlan(waiting, lane, slots=slots, now=tables.at, overtaken_after=until).choose()
        if len(batch) > 1:
            tables.assign_batch(waiting, batch, lane, worker)
        else:
            tables.assign(waiting, worker, slot)
        tables.turns.begin(choice.winner, top, tables.attempts_made, tables.at)


def _has_room(worker: WorkerState) -> bool:
    return worker.open_slots > 0 or (bool(worker.shared) and not worker.draining)


def _free_share(worker: WorkerState, demand: Demand) -> float:
    """Return the fraction of a task's resources that is already free."""
    return min((worker.free.get(name, 0.0) / amount for name, amount in demand[1] if amount), default=1.0)
