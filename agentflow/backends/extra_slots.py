"""Gives threads whose number the user did not choose enough slots to reach a `max_running=`, while its tasks last.

A slot is only permission to run: calls that compute are still admitted at about one per core.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable
from typing import Final

from agentflow.backends.worker_spec import MAX_TASKS
from agentflow.core.control.commands import Cap
from agentflow.core.control.plane import Plane
from agentflow.core.control.queue.demand import Demand
from agentflow.core.nodes.worker import Resize
from agentflow.ids import NodeId

MAX_THREADS: Final = 512
"""The most calls for which slots are added. More are cheaper as coroutines."""

POLL_SECS: Final = 0.1


class ExtraSlots:
    """Resizes workers for as long as tasks with a cap run. The cluster's loop owns it.

    Parameters
    ----------
    plane : callable
        Returns the masters' tables.
    may_grow : callable
        Returns whether a worker has the default number of threads.
    resize : callable
        Passes a request to a worker.
    after : callable
        `after(secs, fn)` calls a function on the loop.
    """

    def __init__(
        self,
        plane: Callable[[], Plane],
        may_grow: Callable[[NodeId], bool],
        resize: Callable[[NodeId, Resize], None],
        after: Callable[[float, Callable[[], None]], None],
    ) -> None:
        self._plane = plane
        self._may_grow = may_grow
        self._resize = resize
        self._after = after
        self._caps: dict[Demand, tuple[Demand, Cap]] = {}
        """For each class of unfinished tasks that have had to queue and take a slot each, one demand and its cap."""
        self._is_watching = False

    def watch(self) -> None:
        """Start following the queue, because a task with a cap was launched."""
        if not self._is_watching:
            self._is_watching = True
            self._after(0.0, self._update)

    def _update(self) -> None:
        plane = self._plane()
        running = plane.caps.counts - Counter(function for function, _ in plane.caps.given_up.values())
        self._caps = {
            key: (demand, cap) for key, (demand, cap) in self._caps.items() if cap.function in running
        }
        for _, demand, _ in plane.queue.heads(plane.queue.demand_classes()):
            if demand.cap is not None and demand.share is None:
                self._caps[plane.queue.class_of(demand)] = demand, demand.cap
        wanted = self._wanted(plane)
        changes = {each: slots for each, slots in wanted.items() if plane.workers[each].slots != slots}
        for worker, slots in changes.items():
            self._resize(worker, Resize(slots))
        self._is_watching = bool(wanted and (running or changes or self._caps))
        if self._is_watching:
            self._after(POLL_SECS, self._update)

    def _wanted(self, plane: Plane) -> dict[NodeId, int]:
        """Return the slots of the workers that may grow. They divide the calls of each function evenly."""
        workers = [each for each in plane.workers.values() if each.alive and self._may_grow(each.id)]
        calls: dict[NodeId, dict[str, float]] = {each.id: {} for each in workers}
        for demand, cap in self._caps.values():
            able = [calls[each.id] for each in workers if each.meets(demand) and not each.draining]
            for its in able:
                its[cap.function] = max(its.get(cap.function, 0), min(cap.count, MAX_THREADS) / len(able))
        return {each: max(int(MAX_TASKS), math.ceil(sum(its.values()))) for each, its in calls.items()}
