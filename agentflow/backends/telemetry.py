"""What workers know and the masters do not: the output, progress and stacks of running attempts, CPU and memory.

None of it enters the Raft log or the trace. Readers fetch it from the workers when they want it.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping
from typing import Final, Protocol

from agentflow.execution.launching.launcher import RunnerLauncher
from agentflow.execution.telemetry.losses import Losses
from agentflow.execution.telemetry.stacks import Stack
from agentflow.execution.telemetry.usage import (
    SAMPLE_SECS,
    Sample,
    Usage,
    UsageMeter,
    sample_runner,
    sample_threads,
)
from agentflow.ids import AttemptId, NodeId, RunId
from agentflow.task_output.live_output import LiveOutput

CANNOT_WAIT: Final = Stack(why_missing="code on the cluster's event loop cannot wait for the worker")


class Telemetry(Protocol):
    """The live data of a cluster's workers.

    Call `stack` and the `refresh` methods outside `Backend.read`, because they may block, and the others inside it.
    """

    def refresh_output(self) -> None:
        """Bring `output` up to date."""
        return

    def refresh_usage(self, *, wait: bool = False) -> None:
        """Bring `usage` up to date. CPU use takes two samples; with `wait`, take both if necessary."""
        return

    def output(self, worker: NodeId, attempt: AttemptId) -> LiveOutput | None:
        """Return what an attempt has printed and reported, according to the worker that it was assigned to."""
        return None

    def stack(self, worker: NodeId, attempt: AttemptId) -> Stack | None:
        """Ask a worker where an attempt is. Return None if calls take no real time."""
        return None

    def losses(self, run: RunId) -> Losses:
        """Return the time that a run's calls have lost inside their attempts."""
        return Losses()

    def usage(self) -> Mapping[NodeId, Usage]:
        """Return the usage of the workers that can be measured."""
        return {}

    def unstarted(self) -> Collection[AttemptId]:
        """Return the attempts and batches that workers have received and are known not to have started."""
        return ()

    def began_at(self, key: AttemptId) -> float:
        """Return when a running batch or single attempt began, or 0 if that is unknown."""
        return 0.0

    def held(self) -> Mapping[RunId, str]:
        """Return why workers hold back the batches of recent runs, or did: "gil", "cores", "memory" or "starting"."""
        return {}


class _NoTelemetry(Telemetry):
    """Reports nothing."""


NO_TELEMETRY: Final[Telemetry] = _NoTelemetry()
"""The telemetry of a simulation, whose tasks run in an instant and whose results must be reproducible."""


class LocalTelemetry(Telemetry):
    """The telemetry of workers in this process.

    Parameters
    ----------
    launcher : RunnerLauncher
        Runs their tasks.
    executors : callable
        Returns the executor of each worker, as the user gave it.
    is_on_loop : callable
        Returns whether the caller is on the cluster's event loop, which must not block.
    """

    def __init__(
        self,
        launcher: RunnerLauncher,
        executors: Callable[[], Mapping[NodeId, object]],
        is_on_loop: Callable[[], bool],
    ) -> None:
        self._launcher = launcher
        self._executors = executors
        self._is_on_loop = is_on_loop
        self._meter = UsageMeter(self._sample)

    def refresh_output(self) -> None:  # noqa: D102
        if self._is_on_loop():
            self._launcher.board.refresh_own()
        else:
            self._launcher.board.refresh()

    def refresh_usage(self, *, wait: bool = False) -> None:  # noqa: D102
        if not (self._is_on_loop() or self._launcher.is_closing):
            refresh_until_measured(self._meter.refresh, self.usage, wait=wait)

    def output(self, worker: NodeId, attempt: AttemptId) -> LiveOutput | None:  # noqa: D102
        return self._launcher.board.get(attempt)

    def stack(self, worker: NodeId, attempt: AttemptId) -> Stack:  # noqa: D102
        return CANNOT_WAIT if self._is_on_loop() else self._launcher.stack(worker, attempt)

    def losses(self, run: RunId) -> Losses:  # noqa: D102
        return self._launcher.losses.by_run().get(run, Losses())

    def usage(self) -> Mapping[NodeId, Usage]:  # noqa: D102
        return {} if self._launcher.is_closing else self._meter.latest

    def unstarted(self) -> Collection[AttemptId]:  # noqa: D102
        return self._launcher.queued

    def began_at(self, key: AttemptId) -> float:  # noqa: D102
        return self._launcher.began_at(key)

    def held(self) -> Mapping[RunId, str]:  # noqa: D102
        return self._launcher.held

    def _sample(self) -> dict[NodeId, Sample]:
        runners, pool, samples = self._launcher.runners, self._launcher.pool_pids(), {}
        for worker, executor in self._executors().items():
            # A runner is created with the worker's first task.
            if worker in runners:
                samples[worker] = sample_runner(runners[worker], [pid for pid in pool if pool[pid] == worker])
            elif isinstance(executor, str) and executor in ("threads", "processes"):
                samples[worker] = sample_threads({}) if executor == "threads" else Sample({}, 0)
        return {worker: each for worker, each in samples.items() if each is not None}


def refresh_until_measured(
    refresh: Callable[[], object], usage: Callable[[], Mapping[NodeId, Usage]], *, wait: bool
) -> None:
    """Refresh. With `wait`, refresh again after a pause if a worker has had only its first sample."""
    refresh()
    if wait and any(each.is_first for each in usage().values()):
        time.sleep(SAMPLE_SECS)
        refresh()
