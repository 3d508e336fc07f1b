"""The process of a worker."""

from __future__ import annotations

import time
from typing import Any

import msgspec

from agentflow.core.nodes.worker import Wait, Worker
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.deploy.deployment import EPOCHS_PER_LIFE
from agentflow.deploy.masters import nobody
from agentflow.deploy.worker_spec import WorkerSpec
from agentflow.execution.launcher import RunnerLauncher
from agentflow.ids import NodeId
from agentflow.locks.tally import LockTally
from agentflow.objects.files import RemoteFiles
from agentflow.objects.shared_files import SharedFiles
from agentflow.remote.home import Home
from agentflow.remote.operations import NodeReport, StatusRequest, WorkerReport
from agentflow.server.node import NodeProcess
from agentflow.server.work import worker_launcher
from agentflow.transport.tcp import Peer, Role

__all__ = ["WorkerProcess"]

GOODBYE_SECS = 1.0
"""How long its end waits for functions that still run."""


class WorkerProcess(NodeProcess):
    """A worker in a process of its own."""

    _launcher: RunnerLauncher | None = None
    _objects: SharedFiles | RemoteFiles | None = None

    def add(
        self,
        spec: WorkerSpec,
        health: HealthCheckConfig,
        objects: SharedFiles | RemoteFiles,
        *,
        life: int,
        locks_url: str | None,
        lock_ttl_secs: float,
        max_result_bytes: int | None,
        processes: int | None = None,
        home: Home | None = None,
    ) -> None:
        """Start the worker; `life` counts how often this node was started. See `worker_launcher` for the rest."""
        self._objects = objects
        self._launcher = self.host.launcher = worker_launcher(
            objects,
            name=self.id,
            slots=spec.max_tasks,
            executor=spec.executor or "threads",
            locks_url=locks_url,
            lock_ttl_secs=lock_ttl_secs,
            clock=lambda: self.driver.now,
            tell=self._tell,
            max_result_bytes=max_result_bytes,
            processes=processes,
            home=home,
        )
        self.__dict__.pop("meter", None)  # one that was read before this knows of no locks

        def make(node_id: NodeId, stored: Any, incarnation: int, now: float) -> Worker:
            registration = spec.registration(node_id, life * EPOCHS_PER_LIFE, "threads")
            return Worker(registration, self.masters, health.heartbeat_interval_secs, now)

        self.host.add(self.id, make)

    def _tell(self, worker: NodeId, wait: Wait) -> None:
        self.driver.ask(worker, wait, nobody)

    @property
    def machine(self) -> Worker | None:
        """The worker's machine; None until it is started, and if it failed."""
        found = self.host.machine(self.id) if self.id in self.host.hosted else None
        assert found is None or isinstance(found, Worker)
        return found

    @property
    def lock_tally(self) -> LockTally | None:
        """What became of the requests for the locks of its tasks."""
        launcher = self._launcher
        return None if launcher is None or launcher.locks is None else launcher.locks.tally

    def meet(self, masters: tuple[NodeId, ...]) -> None:
        """Know these masters from now on, and obey them."""
        super().meet(masters)
        if self.machine is not None:
            self.machine.masters = self.masters

    def met(self, peer: Peer, is_here: bool) -> None:
        """Tell a master which history this worker has served."""
        if is_here and peer.role is Role.MASTER:
            self.links.send_standing(peer.id, self.standings.position)

    def review(self) -> None:
        """End if the masters go on with another history: the worker's tasks, caches and term are of the former one."""
        super().review()
        if why := self.standings.superseded(time.monotonic()):
            self.has_failed = True
            self.end(f"{why}. Start {self.id} again to let it work for that history")

    def tend(self) -> None:
        """Look after the node, and unmap the values that were deleted."""
        super().tend()
        self.review()
        if isinstance(self._objects, SharedFiles):
            self._objects.forget_deleted()

    def close(self) -> None:
        """Stop the worker; what its functions still do is waited for a moment."""
        if self._launcher is None:  # it could not begin
            super().close()
            return
        self._launcher.is_closing = True
        if isinstance(self._objects, RemoteFiles):
            self._objects.close()
        super().close()
        self._launcher.close(GOODBYE_SECS)

    def look(self, asked: StatusRequest) -> NodeReport:
        """Tell what the worker is, and what its tasks wait for."""
        report, machine, launcher = super().look(asked), self.machine, self._launcher
        if machine is None or launcher is None:
            return report
        activity = launcher.activity()
        return msgspec.structs.replace(
            report,
            worker=WorkerReport(
                running=tuple(
                    {each.batch or each.attempt: each for each in machine.running.values()}.values()
                ),
                asking=activity.asking,
                overdue=activity.overdue,
                trouble=launcher.troubles.get(self.id, ""),
                queued=tuple(launcher.queued),
                waits=activity.waits,
            ),
        )
