"""Decides which assigned work the leader asks back, so that a queued task of higher priority starts next.

A slot may hold a task that waits for admission, or a batch of which most has not begun. Only the worker knows, so a recall
is a request: the worker reports what it has not started as `RETURNED`, and those tasks regain their places in the queue.

Invariant: a recall changes no replicated state and stops no call, so it may be lost, late or repeated.
"""

from __future__ import annotations

from collections.abc import Iterator

from agentflow.core.control.attempts import Live
from agentflow.core.control.placement import Demand, Lane
from agentflow.core.control.plane import Plane
from agentflow.core.policy import AGEING_PER_SECOND, entry_score
from agentflow.ids import AttemptId, NodeId

__all__ = ["Recalls"]


class Recalls:
    """Finds the work to recall in one term of leadership. While all tasks have one priority, it searches nothing."""

    __slots__ = ("_depth", "_lowest")

    def __init__(self) -> None:
        self._depth: list[int] = []
        self._lowest = 0
        """No assigned work has a lower priority."""

    def note_assigned(self, priority: int) -> None:
        """Record the priority of an order."""
        self._lowest = min(self._lowest, priority)

    def find_new(self, plane: Plane) -> dict[NodeId, list[AttemptId]]:
        """Return what `find` does, if more tasks of a high priority are queued than at the previous call."""
        depth, before = plane.queue.depth, self._depth
        if depth == before:
            return {}
        self._depth = depth.copy()
        has_grown = not before or any(depth[at] > before[at] for at in range(self._lowest + 1, len(depth)))
        return self.find(plane) if has_grown else {}

    def find(self, plane: Plane) -> dict[NodeId, list[AttemptId]]:
        """Return the batches and single attempts of each worker that a queued task should overtake."""
        queue = plane.queue
        if not any(queue.depth[self._lowest + 1 :]):
            return {}
        works = dict(_works(plane))
        self._lowest = min(
            (each.run.priority(each.task) for each in works.values()), default=len(queue.depth)
        )
        lanes = [each for each in queue.demand_lanes() if each[1].priority > self._lowest]
        admitted = set(plane.admitted([demand for demand, _ in lanes]))
        found: dict[NodeId, list[AttemptId]] = {}
        for key, live in works.items():
            if any(
                _goes_first(plane, lane, live)
                and _may_gain(demand, lane, live, is_admitted=demand in admitted)
                for demand, lane in lanes
            ):
                found.setdefault(live.worker.id, []).append(key)
        return found


def _works(plane: Plane) -> Iterator[tuple[AttemptId, Live]]:
    """Yield the work that can be recalled. The user's executors keep theirs, and calls that share a slot start at once."""
    for batch, (live, _) in plane.live.ranges.items():
        if live.worker.takes_batches:
            yield batch, live
    for attempt, live in plane.live.singles.items():
        if live.worker.takes_batches and attempt not in live.worker.slot_of:
            yield live.batch or attempt, live


def _goes_first(plane: Plane, lane: Lane, live: Live) -> bool:
    """Return whether the head of a lane has a higher priority than an assigned task, also after ageing."""
    run, task = live.run, live.task
    lead = lane.base_score - entry_score(run.priority(task), run.failures.get(task, 0))
    younger_secs = lane.tasks[0].at - plane.tables.entered_at(run, task)
    return lane.priority > run.priority(task) and lead > AGEING_PER_SECOND * younger_secs


def _may_gain(demand: Demand, lane: Lane, live: Live, *, is_admitted: bool) -> bool:
    """Return whether the head of a lane might start if an attempt were returned."""
    worker, level = live.worker, demand[4]
    if worker.draining or not worker.meets(demand) or not worker.admits(level):
        return False
    if is_admitted and worker.has_room(demand):  # it lacks only a slot
        return True
    # Work that was assigned although the task was waiting would be assigned again, and so on without end.
    options = live.run.option(live.task)
    return bool(options.resources or options.cap) and live.assigned < lane.tasks[0].at
