"""Keeps the resources of one worker free for a task that needs more of them than is free anywhere.

Otherwise small tasks would take each resource as it becomes free, and a large task would starve. These reservations
lapse like those of locks; see `lapses`.

A pass leaves out the tasks that their `max_running=` keeps waiting, so those reserve nothing meanwhile. A task with both
resources and that option may therefore be passed again and again.
"""

from __future__ import annotations

from collections.abc import Iterable

from agentflow.core.control.attempts import Live
from agentflow.core.control.limits.lapses import Asset, Lapse, delay_for
from agentflow.core.control.placement import WorkerState
from agentflow.core.control.queue.demand import Demand
from agentflow.core.control.queue.heads import Head
from agentflow.core.control.tables import Tables
from agentflow.ids import NodeId


class ReservedResources:
    """The reservations of one pass over the queue. A worker has at most one."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._owners: dict[NodeId, Head] = {}
        self._names: dict[NodeId, set[str]] = {}
        """The owner's resources on each worker, without those whose reservation has lapsed."""

    def is_reserved(self, worker: WorkerState, resources: Iterable[tuple[str, float]]) -> bool:
        """Return whether one of these resources is reserved on a worker."""
        names = self._names.get(worker.id)
        return names is not None and any(name in names for name, _ in resources)

    def unreserved(self, workers: Iterable[WorkerState], demand: Demand) -> list[WorkerState]:
        """Return the workers on which none of a task's resources is reserved."""
        return [worker for worker in workers if not self.is_reserved(worker, demand.resources)]

    def candidates(self, head: Head) -> list[WorkerState]:
        """Return the workers on which a task may reserve its resources, if it has waited long enough."""
        ticket, demand, _ = head
        if not demand.resources or self._tables.at < ticket.at + ticket.run.rules.reserve_after_secs:
            return []
        return self.available(demand)

    def available(self, demand: Demand) -> list[WorkerState]:
        """Return the workers that could run a task, and that have no reservation yet."""
        workers = [worker for worker in self._tables.workers.values() if worker.takes_tasks]
        return [
            worker
            for worker in workers
            if worker.id not in self._owners and worker.meets(demand) and worker.admits(demand.level)
        ]

    def reserve(self, head: Head) -> bool:
        """Reserve a task's resources where most of them are free. Return False if it may not reserve any."""
        candidates = self.candidates(head)
        if not candidates:
            return False
        tables, demand = self._tables, head.demand
        worker = max(candidates, key=lambda candidate: _free_share(candidate, demand))
        assets = [Asset("resource", name, worker.id) for name, _ in demand.resources]
        self._owners[worker.id] = head
        self._names[worker.id] = {
            each.name for each in assets if not tables.lapses.has_lapsed(each, tables.at)
        }
        return True

    def with_reservations(self, workers: Iterable[WorkerState]) -> list[WorkerState]:
        """Return those of these workers on which a resource is reserved."""
        return [worker for worker in workers if self._names.get(worker.id)]

    def schedule_lapse(self, worker: WorkerState, held_back: Head) -> None:
        """Record that the reservation on a worker holds a task back."""
        ticket = self._owners[worker.id].ticket
        delay = delay_for(ticket, self._holders(worker))
        owner = ticket.run.id, ticket.task
        for name in self._names[worker.id]:
            lapse = Lapse(
                delay=delay, secs=ticket.run.rules.lapse_secs, held_back=held_back.ticket.number, owner=owner
            )
            self._tables.lapses.schedule(Asset("resource", name, worker.id), lapse, self._tables.at)

    def _holders(self, worker: WorkerState) -> list[Live]:
        """Return the attempts that have some of the resources that are reserved on a worker."""
        running = [live for live in self._tables.live.singles.values() if live.worker is worker]
        return [live for live in running if self.is_reserved(worker, live.limits.resources)]


def _free_share(worker: WorkerState, demand: Demand) -> float:
    """Return the fraction of a task's resources that is already free."""
    shares = (worker.free.get(name, 0.0) / amount for name, amount in demand.resources if amount)
    return min(shares, default=1.0)
