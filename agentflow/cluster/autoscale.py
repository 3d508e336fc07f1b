"""Adds workers when tasks are waiting, and removes them when they are idle.

A worker is added only if it could run one of the waiting tasks, or to reach the minimum.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time

from agentflow._util.numeric import seconds, whole
from agentflow.cluster.membership import Membership
from agentflow.core.control.placement import new_worker_state
from agentflow.core.control.plane import Plane
from agentflow.deploy.backend import Backend
from agentflow.deploy.worker_spec import WorkerSpec
from agentflow.errors import AgentflowError, InvalidConfig
from agentflow.ids import NodeId

_log = logging.getLogger("agentflow")

POLL_SECS = 0.1
"""The interval between scaling decisions."""


class Adaptive:
    """Keeps the number of workers in a group between two limits; returned by `Cluster.adapt`.

    Attributes
    ----------
    least, most : int
        The minimum and maximum number of workers.
    group : str
        The group.
    idle_secs : float
        How long a worker must be idle before it is removed.
    """

    def __init__(
        self, backend: Backend, membership: Membership, least: int, most: int, group: str, idle_secs: float
    ) -> None:
        low, high, idle = whole(least), whole(most), seconds(idle_secs)
        if low is None or high is None or not 0 <= low <= high or not high:
            raise InvalidConfig(
                f"adapt({least!r}, {most!r}): give the least and the most workers, as in adapt(0, 8)",
                field="most",
            )
        if idle is None or not idle >= 0:
            raise InvalidConfig(f"idle_secs={idle_secs!r} is not a duration", field="idle_secs")
        self.least, self.most, self.group, self.idle_secs = low, high, group, idle
        self._backend, self._membership = backend, membership
        self._idle_since: dict[NodeId, float] = {}
        self._end = threading.Event()
        self._thread = threading.Thread(target=self._run, name="agentflow-adapt", daemon=True)
        self._thread.start()

    def __repr__(self) -> str:
        ended = ", stopped" if self._end.is_set() else ""
        return f"<Adaptive {self.group!r}: {self.least} to {self.most} workers{ended}>"

    def stop(self) -> None:
        """Stop scaling, and keep the current workers."""
        self._end.set()
        if self._thread is not threading.current_thread():
            self._thread.join()

    def _run(self) -> None:
        while not self._end.wait(POLL_SECS):
            # Without a leader, or while the cluster is closing, try again at the next interval.
            with contextlib.suppress(AgentflowError):
                self._adapt()

    def _adapt(self) -> None:
        backend = self._backend
        workers = [each for each, spec in backend.deployment.worker_specs.items() if spec.group == self.group]
        waiting, idle = backend.read(lambda: demand_of(backend.plane(), self.group, workers))
        if len(workers) < self.least or (waiting and len(workers) < self.most):
            _log.info("%d tasks wait for group %r: one more worker", waiting, self.group)
            self._membership.add_worker(self.group)
            return
        now = time.monotonic()
        self._idle_since = {each: self._idle_since.get(each, now) for each in idle}
        if waiting or len(workers) <= self.least:
            return
        for worker, since in self._idle_since.items():
            if now - since >= self.idle_secs:
                self._membership.remove_worker(worker, timeout=5.0)
                return


def demand_of(plane: Plane, group: str, workers: list[NodeId]) -> tuple[int, list[NodeId]]:
    """Return the number of waiting tasks that a default worker of the group could run, and the group's idle workers."""
    plain = new_worker_state(WorkerSpec(group).registration("plain", 0), 0.0)
    waiting = sum(
        len(lane.tasks)
        for demand in plane.queue.demands()
        if plain.meets(demand) and plane.gate.is_open(demand[3], plane.at)
        for lane in plane.queue.lanes_of(demand)
    )
    known = [plane.workers[each] for each in workers if each in plane.workers]
    return waiting, [worker.id for worker in known if worker.alive and not worker.running]
