"""The queued tasks that are still worth trying in one pass over the queue.

A pass is one `assigning.Round`. It asks for the `heads`, chooses one, and calls `find_slot`. If the task fits nowhere, it
calls `pass_over` and asks again. The tasks that would fit no better are passed over with it. So the cost of a pass depends
on the number of workers and demand classes, and not on the number of tasks.

A task that is passed over may *reserve* the resources of one worker, which keeps later tasks from taking them; see
`limits.reserved_resources`. A reservation *lapses* if it keeps other tasks waiting for too long; see `limits.lapses`.

For example, a worker has 10 of 64 GB free, and the queued tasks need 40, 30 and 8 GB. If the first has waited 2 s, it
reserves the worker's memory, and no other task is tried there. Otherwise the next search is for a task of at most 10 GB.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial

from agentflow.core.control.limits import sharing
from agentflow.core.control.limits.reservations import (
    Reservation,
    reserved_locks,
    reserved_permit,
    schedule_lapses,
)
from agentflow.core.control.limits.reserved_resources import ReservedResources
from agentflow.core.control.placement import WorkerState, least_loaded
from agentflow.core.control.queue.demand import Demand
from agentflow.core.control.queue.heads import Head, score_key
from agentflow.core.control.queue.lanes import Tier
from agentflow.core.control.queue.listings import Amounts
from agentflow.core.control.queue.ready_queue import Capacities, capacities_when_idle
from agentflow.core.control.runs import RunState
from agentflow.core.control.tables import Tables
from agentflow.ids import AttemptId

MANY_CLASSES = 32
"""From this number on, all demand classes that cannot fit are dropped at once, instead of one for each search.

There can be so many when an older log is replayed, in which each amount of a resource is a class.
"""


class Contenders:
    """Finds tasks for the workers that have room, and remembers those that were passed over."""

    def __init__(self, tables: Tables, workers: list[WorkerState]) -> None:
        self._tables = tables
        self._workers = workers
        self._resources = ReservedResources(tables)
        self._draining: list[AttemptId] = []
        """The shared slots that take no further tasks, because one that was passed over waits for a slot there."""
        self._passed_over: set[Demand] = set()
        """The demands that are not tried again, although other demands of their classes are."""
        self._must_fit: set[tuple[Demand, Tier]] = set()
        """The classes and tiers whose tasks are too young to reserve resources, so that only those that fit are tried."""

    def heads(self, classes: list[Demand], run: RunState | None = None) -> list[Head]:
        """Return `ReadyQueue.heads`, for the tasks that no lock or reservation holds back and that were not passed over."""
        return self._heads_within(self._capacities, classes, run)

    def find_slot(self, demand: Demand) -> tuple[WorkerState, AttemptId] | None:
        """Return the worker for a task, and the shared slot that it joins or 0 for a free slot; None if it fits nowhere."""
        return self._slot_among(self._resources.unreserved(self._workers, demand), demand)

    def pass_over(self, head: Head, classes: list[Demand]) -> list[Demand]:
        """Handle a task that fits nowhere, and return the demand classes that remain to be tried."""
        queue = self._tables.queue
        demand = head.demand
        emptiest = sharing.slot_to_drain(self._resources.unreserved(self._workers, demand), demand)
        if emptiest is not None:
            self._draining.append(emptiest)
        has_reserved = self._resources.reserve(head)
        demand_class = queue.class_of(demand)
        if queue.has_any_amounts(demand):
            # A smaller task of the class may fit, or reserve a further worker.
            if has_reserved:
                self._passed_over.add(demand)
            else:
                assert (demand_class, head.lane.tier) not in self._must_fit, "a task that fits is assigned"
                self._must_fit.add((demand_class, head.lane.tier))
            return classes
        is_old_log = not head.ticket.run.rules.takes_turns
        # A task with other locks fits no better, but it may reserve a further worker. Older logs try them all.
        if demand.locks and (has_reserved or is_old_log):
            self._passed_over.add(demand)
            return classes
        # No task of this class fits, so the whole class is dropped.
        others = [other for other in classes if other != demand_class]
        if has_reserved or is_old_log or len(others) < MANY_CLASSES:
            return others
        return list(filter(self._is_worth_trying, others))

    def schedule_resource_lapses(
        self, classes: list[Demand], admitted: Callable[[list[Demand]], list[Demand]]
    ) -> None:
        """End the pass: schedule a lapse for each reservation of resources without which a task could start now.

        `admitted` leaves out the classes that a lock, a rate limit or a cap keeps waiting in any case.
        """
        self._passed_over.clear()  # a task that has reserved one worker may be held back on another
        for worker in self._resources.with_reservations(self._workers):
            affected = [each for each in classes if self._resources.is_reserved(worker, each.resources)]
            heads = self._heads_within(partial(self._capacities_now, [worker]), admitted(affected))
            held_back = [head for head in heads if self._slot_among([worker], head.demand)]
            if held_back:
                self._resources.schedule_lapse(worker, min(held_back, key=score_key))

    def _heads_within(
        self, capacities: Capacities, classes: list[Demand], run: RunState | None = None
    ) -> list[Head]:
        tables = self._tables
        held_locks = tables.gate.wanted
        heads = tables.queue.heads(classes, self._may_start, held_locks, run, capacities)
        # If a head's permit is reserved for another task, so is that of the tasks behind it: they have the same rate limit.
        # That is why this test is not part of `_may_start`, after which the search goes on.
        return [
            head
            for head in heads
            if not (head.demand.rate and self._hold_back(head, reserved_permit(tables, head)))
        ]

    def _may_start(self, head: Head) -> bool:
        """Return whether a task was not passed over, and its locks are neither held nor reserved for another."""
        tables = self._tables
        if head.demand in self._passed_over or not tables.gate.is_open(head.demand.locks, tables.at):
            return False
        return not self._hold_back(head, reserved_locks(tables, head))

    def _hold_back(self, head: Head, reservations: Iterable[Reservation]) -> bool:
        """Schedule the lapses of the reservations against a task, and return whether there are any."""
        found = list(reservations)
        schedule_lapses(self._tables, head, found)
        return bool(found)

    def _capacities(self, demand_class: Demand, tier: Tier) -> list[Amounts]:
        """Return the amounts within which a task is worth trying: it can start, or reserve its resources."""
        unreserved = self._resources.unreserved(self._workers, demand_class)
        to_start = self._capacities_now(unreserved, demand_class, tier)
        if (demand_class, tier) in self._must_fit:
            return to_start
        to_reserve = capacities_when_idle(self._resources.available(demand_class), demand_class, tier)
        return to_reserve + to_start

    def _capacities_now(self, workers: list[WorkerState], demand_class: Demand, _tier: Tier) -> list[Amounts]:
        """Return the amounts within which a task can start at once on one of these workers."""
        return [
            worker.room_for(demand_class) for worker in workers if self._slot_among([worker], demand_class)
        ]

    def _slot_among(self, workers: list[WorkerState], demand: Demand) -> tuple[WorkerState, AttemptId] | None:
        joined = sharing.slot_to_join(workers, demand, self._draining)
        if joined:
            return joined
        worker = least_loaded(workers, demand)
        return None if worker is None else (worker, 0)

    def _is_worth_trying(self, demand: Demand) -> bool:
        """Return whether a task of this class could start, or reserve its resources."""
        workers = self._resources.unreserved(self._workers, demand)
        has_resources = any(worker.meets(demand) and worker.has_room(demand) for worker in workers)
        return has_resources or any(map(self._resources.candidates, self.heads([demand])))
