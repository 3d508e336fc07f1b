"""Decides which assigned work the leader asks back, so that a more urgent task starts next.

A slot may hold a task that waits for admission, or a batch of which most has not begun. Only the worker knows, so a recall
is a request: the worker reports what it has not started as `RETURNED`, and those tasks get their tickets in the queue back.
The plane names further work: that of a drained worker or a paused function, and that whose priority has changed.

Invariant: a recall changes no replicated state and stops no call, so it may be lost, late or repeated.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from agentflow.core.control.attempts import Live
from agentflow.core.control.plane import Plane
from agentflow.core.control.queue.assigning import is_unblocked
from agentflow.core.control.queue.demand import Demand
from agentflow.core.control.queue.lanes import Lane
from agentflow.core.control.queue.ready_queue import capacities_when_idle
from agentflow.core.policy import AGEING_PER_SECOND, entry_score
from agentflow.ids import AttemptId, NodeId


class Recalls:
    """Finds the work to recall in one term of leadership. While all tasks have one priority, it searches nothing."""

    __slots__ = ("_depth", "_lowest", "_recalls_seen")

    def __init__(self) -> None:
        self._depth: list[int] = []
        self._recalls_seen = 0
        self._lowest = 0
        """No assigned work has a lower priority."""

    def note_assigned(self, priority: int) -> None:
        """Record the priority of an order."""
        self._lowest = min(self._lowest, priority)

    def find_new(self, plane: Plane) -> dict[NodeId, list[AttemptId]]:
        """Return what `find` does, if the plane has recalled work or queued more urgent tasks since the previous call."""
        if self._recalls_seen != plane.tables.recalls_made:
            self._recalls_seen, self._lowest = (
                plane.tables.recalls_made,
                0,
            )  # a priority may have been lowered
            return self.find(plane)
        depth, before = plane.queue.depth, self._depth
        if depth == before:
            return {}
        self._depth = depth.copy()
        has_grown = not before or any(depth[at] > before[at] for at in range(self._lowest + 1, len(depth)))
        return self.find(plane) if has_grown else {}

    def find(self, plane: Plane) -> dict[NodeId, list[AttemptId]]:
        """Return the batches and single attempts that each worker should return."""
        found = self._overtaken(plane)
        for worker in plane.workers.values():
            if worker.recalled and (keys := worker.still_recalled()):
                found[worker.id] = sorted({*keys, *found.get(worker.id, ())})
        return found

    def _overtaken(self, plane: Plane) -> dict[NodeId, list[AttemptId]]:
        """Return the work of each worker that a queued task should overtake."""
        queue, groups = plane.queue, _contested_groups(plane)
        if not groups and not any(queue.depth[self._lowest + 1 :]):
            return {}
        works = dict(_works(plane))
        self._lowest = min(
            (live.run.priority(live.task) for live in works.values()), default=len(queue.depth)
        )
        heads = queue.heads(
            queue.demand_classes(),
            partial(is_unblocked, plane.tables),
            plane.gate.wanted,
            capacities=partial(capacities_when_idle, plane.workers.values()),
        )
        lanes = [
            (demand, lane)
            for _, demand, lane in heads
            if lane.priority > self._lowest or demand.group in groups
        ]
        admitted = set(plane.admitted([demand for demand, _ in lanes]))
        found: dict[NodeId, list[AttemptId]] = {}
        for key, live in works.items():
            if any(
                _goes_first(plane, demand, lane, key, live)
                and _may_gain(demand, lane, live, is_admitted=demand in admitted)
                for demand, lane in lanes
            ):
                found.setdefault(live.worker.id, []).append(key)
        return found


def _contested_groups(plane: Plane) -> set[str | None]:
    """Return the groups with queued tasks whose workers may hold tasks without a group."""
    groups = {
        worker.group for worker in plane.workers.values() if worker.prefers_group and not worker.is_dedicated
    }
    return {demand.group for demand in plane.queue.demand_classes()} & groups if groups else set()


def _works(plane: Plane) -> Iterator[tuple[AttemptId, Live]]:
    """Yield the work that can be recalled."""
    for attempt, (live, _) in plane.live.ranges.items():
        if live.worker.can_return(attempt):
            yield live.batch, live
    for attempt, live in plane.live.singles.items():
        if live.worker.can_return(attempt):
            yield live.batch or attempt, live


def _goes_first(plane: Plane, demand: Demand, lane: Lane, attempt: AttemptId, live: Live) -> bool:
    """Return whether the head of a lane precedes an assigned task: by its group, or by its priority."""
    run, task = live.run, live.task
    is_preferred = live.worker.prefers(demand.group)
    if is_preferred != live.worker.prefers(run.option(task).group):
        return is_preferred
    if run.rules.takes_turns:
        return plane.tables.turns.yields_to(attempt, live, lane.priority)
    lead = lane.base_score - entry_score(run.priority(task), run.failures.get(task, 0))
    younger_secs = lane.tickets[0].at - plane.tables.entered_at(run, task)
    return lane.priority > run.priority(task) and lead > AGEING_PER_SECOND * younger_secs


def _may_gain(demand: Demand, lane: Lane, live: Live, *, is_admitted: bool) -> bool:
    """Return whether the head of a lane might start if an attempt were returned."""
    worker, level = live.worker, demand.level
    if worker.draining or not worker.meets(demand) or not worker.admits(level):
        return False
    if is_admitted and worker.has_room(demand):  # it lacks only a slot
        return True
    # Work that was assigned although the task was waiting would be assigned again, and so on without end.
    options = live.run.option(live.task)
    return bool(options.resources or options.cap) and live.assigned < lane.tickets[0].at
