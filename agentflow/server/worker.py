"""The process of a worker."""

from __future__ import annotations

import asyncio
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import msgspec

from agentflow.backends.deployment import EPOCHS_PER_LIFE
from agentflow.backends.masters import ignore_reply
from agentflow.backends.worker_spec import WorkerSpec
from agentflow.core.leases import LeaseEvent
from agentflow.core.nodes.stops import SIGNAL_SECS
from agentflow.core.nodes.worker import Leave, MemoryMeasured, Notice, Worker
from agentflow.core.scheduling import HealthCheckConfig
from agentflow.execution.launching.launcher import RunnerLauncher
from agentflow.execution.telemetry.memory_load import MemoryReporter
from agentflow.execution.telemetry.usage import UsageMeter, sample_processes
from agentflow.execution.worker.locks import record_lease
from agentflow.ids import AttemptId, NodeId
from agentflow.locks.tally import LockTally
from agentflow.monitoring.traces import end_traces
from agentflow.objects.files import RemoteFiles
from agentflow.objects.shared_files import SharedFiles
from agentflow.remote.homes.home import Home
from agentflow.remote.operations import NodeReport, StackReport, StatusRequest, WorkerReport
from agentflow.server.launcher import worker_launcher
from agentflow.server.node import NodeProcess, NodeSettings
from agentflow.transport.tcp import Limits, Peer, Role

CLOSE_SECS = 1.0
"""How long to wait for running tasks when the worker closes."""

MEASURE_SECS = 0.1
"""How long a report waits for fresh output and usage, and for how long they count as fresh."""

OUTPUT_PAGE_CHARS = 1 << 20
"""The amount of output after which a report is full."""


class WorkerProcess(NodeProcess):
    """Runs a worker."""

    def __init__(self, settings: NodeSettings) -> None:
        super().__init__(settings, Limits())
        self._launcher: RunnerLauncher | None = None
        self._objects: SharedFiles | RemoteFiles | None = None
        self._usage = UsageMeter(lambda: {self.id: sample_processes([os.getpid()])})
        # While tasks compete for the GIL, each system call takes milliseconds, which would delay heartbeats.
        self._measurer = ThreadPoolExecutor(1, thread_name_prefix="agentflow-measure")
        self._measuring: asyncio.Future[None] | None = None
        self._measured_at = -MEASURE_SECS
        self._memory = MemoryReporter(self._tell)
        self.has_left_calls = False
        """Whether tasks still ran on its threads when it closed."""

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
        """Start the worker. `life` is the number of times it has been started; see `worker_launcher` for the rest."""
        self._objects = objects
        self._launcher = self.host.launcher = worker_launcher(
            objects,
            name=self.id,
            slots=spec.max_tasks,
            executor=spec.executor or "threads",
            locks_url=locks_url,
            lock_ttl_secs=lock_ttl_secs,
            clock=lambda: self.driver.now,
            report_wait=self._tell,
            max_result_bytes=max_result_bytes,
            processes=processes,
            home=home,
        )
        self.__dict__.pop("meter", None)  # a cached meter would lack the lock statistics

        def make(node_id: NodeId, stored: Any, incarnation: int, now: float) -> Worker:
            registration = spec.registration(node_id, life * EPOCHS_PER_LIFE, "threads")
            heartbeat = health.heartbeat_interval_secs
            return Worker(registration, self.masters, heartbeat, now, signal_secs=SIGNAL_SECS)

        self.host.add(self.id, make)
        self._memory.watch(self.id, lambda: [os.getpid()])

    def _tell(self, worker: NodeId, notice: Notice | MemoryMeasured) -> None:
        if isinstance(notice, LeaseEvent):
            self.driver.call_threadsafe(lambda: record_lease(self.host, notice))
        else:
            self.driver.ask(worker, notice, ignore_reply)

    @property
    def machine(self) -> Worker | None:
        """The worker's state machine; None before it starts and after it has failed."""
        found = self.host.machine(self.id) if self.id in self.host.hosted else None
        assert found is None or isinstance(found, Worker)
        return found

    @property
    def lock_tally(self) -> LockTally | None:
        """The statistics of its tasks' lock requests."""
        launcher = self._launcher
        return None if launcher is None else launcher.locks.tally

    def set_masters(self, masters: tuple[NodeId, ...]) -> None:
        """Set the masters to connect to and to accept tasks from."""
        super().set_masters(masters)
        if self.machine is not None:
            self.machine.masters = self.masters

    def on_peer_change(self, peer: Peer, is_here: bool) -> None:
        """Send a newly connected master the history that this worker has served."""
        if is_here and peer.role is Role.MASTER:
            self.links.send_standing(peer.id, self.standings.position)

    def review(self) -> None:
        """Exit if the masters have switched to another history: its tasks, caches and term belong to the old one."""
        super().review()
        if why := self.standings.superseded(time.monotonic()):
            self.has_failed = True
            self.end(f"{why}. Start {self.id} again to let it work for that history")

    def maintain(self) -> None:
        """Do periodic housekeeping, and unmap values that were deleted."""
        if self._launcher is not None:
            self._launcher.calls.forget_expired()
        if isinstance(self._objects, SharedFiles):
            self._objects.forget_deleted()
        super().maintain()
        self.review()

    def close(self) -> None:
        """Stop the worker, and wait briefly for running tasks.

        The connections end last, because the masters then give the tasks, with their places in `max_running=`, to others.
        """
        try:
            if self._launcher is not None and self._objects is not None:  # otherwise it failed to start
                self._end_tasks(self._launcher, self._objects)
            end_traces()
        finally:
            super().close()
        self._measurer.shutdown(wait=False)

    def _end_tasks(self, launcher: RunnerLauncher, objects: SharedFiles | RemoteFiles) -> None:
        self._launcher = None  # clients may ask for reports while it closes
        launcher.is_closing = True
        if self.is_stopping:
            self._await_leaving()
        elif self.id in self.host.hosted:
            self.driver.call(self.host.crash, self.id)
        self._memory.close()
        if isinstance(objects, RemoteFiles):
            objects.close()
        self.has_left_calls = bool(launcher.close(CLOSE_SECS))
        objects.scratch.close()

    def _await_leaving(self) -> None:
        """Return once the machine starts and reports nothing more."""
        replied = threading.Event()
        self.driver.ask(self.id, Leave(), lambda *_: replied.set())
        replied.wait()

    async def report_stack(self, attempt: AttemptId) -> StackReport:
        """Return where a running attempt is."""
        if self._launcher is None:  # it is still starting
            return await super().report_stack(attempt)
        return StackReport(await asyncio.to_thread(self._launcher.stack, self.id, attempt))

    async def prepare_report(self) -> None:
        """Refresh the output and the usage in a thread. If that is slow, the next report has the result."""
        if self._launcher is None or time.monotonic() - self._measured_at < MEASURE_SECS:
            return
        if self._measuring is None or self._measuring.done():
            self._measuring = self.loop.run_in_executor(self._measurer, self._measure, self._launcher)
        await asyncio.wait([self._measuring], timeout=MEASURE_SECS)

    def _measure(self, launcher: RunnerLauncher) -> None:
        launcher.board.refresh()
        self._usage.refresh()
        self._measured_at = time.monotonic()

    def report(self, request: StatusRequest) -> NodeReport:
        """Return the worker's state, including what its tasks are waiting for."""
        report, machine, launcher = super().report(request), self.machine, self._launcher
        if machine is None or launcher is None:
            return report
        activity = launcher.activity()
        outputs, output_seen, has_more_output = launcher.board.since(request.output_seen, OUTPUT_PAGE_CHARS)
        return msgspec.structs.replace(
            report,
            worker=WorkerReport(
                running=tuple(
                    {each.batch or each.attempt: each for each in machine.running.stored_values()}.values()
                ),
                asking=activity.asking,
                overdue=activity.overdue,
                trouble=launcher.troubles.get(self.id, ""),
                queued=tuple(activity.queued),
                waits=activity.waits,
                losses=activity.losses,
                held=activity.held,
                outputs=outputs,
                output_seen=output_seen,
                has_more_output=has_more_output,
                usage=self._usage.latest.get(self.id),
            ),
        )
