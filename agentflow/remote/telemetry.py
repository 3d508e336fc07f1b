"""The live output, progress, CPU and memory of workers in other processes, from their status reports."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Collection, Mapping

from agentflow.backends.telemetry import CANNOT_WAIT, Telemetry, refresh_until_measured
from agentflow.errors import AgentflowError, TimedOut
from agentflow.execution.telemetry.losses import Losses
from agentflow.execution.telemetry.stacks import ANSWER_SECS, NO_ANSWER, Stack
from agentflow.execution.telemetry.usage import Usage
from agentflow.ids import AttemptId, NodeId, RunId
from agentflow.remote.homes.home import Home
from agentflow.remote.mirrors import Mirrors
from agentflow.remote.operations import StackReport, StackRequest
from agentflow.task_output.live_output import LiveOutput, OutputBoard


class RemoteTelemetry(Telemetry):
    """Reads the mirrors, which every `Backend.read` refreshes.

    At a home it also reads the buffers that a dead worker has left in its folder.

    Parameters
    ----------
    mirrors : Mirrors
        The nodes' reports.
    home : Home or None
        The cluster's home.
    connected : callable
        Returns the nodes that this client is connected to.
    refresh : callable
        Refreshes the mirrors.
    ask : callable
        Sends a request to a node, and waits for the reply for so many seconds.
    may_block : callable
        Returns whether the cluster is open and the caller is not on its event loop.
    """

    def __init__(
        self,
        mirrors: Mirrors,
        home: Home | None,
        *,
        connected: Callable[[], Collection[NodeId]],
        refresh: Callable[[], object],
        ask: Callable[[NodeId, StackRequest, float], StackReport],
        may_block: Callable[[], bool],
    ) -> None:
        self._mirrors = mirrors
        self._home = home
        self._connected = connected
        self._refresh = refresh
        self._ask = ask
        self._may_block = may_block
        self._left_behind: dict[NodeId, OutputBoard] = {}

    def refresh_output(self) -> None:  # noqa: D102
        if self._home is None or not self._may_block():
            return
        workers: set[NodeId] = set()
        with contextlib.suppress(OSError):  # no worker has started yet, or the home was deleted
            workers = set(os.listdir(self._home.output_folder))
        boards = {
            worker: self._left_behind.get(worker)
            or OutputBoard(str(self._home.output_folder / worker), deletes=False)
            for worker in workers.difference(self._connected())
        }
        for board in boards.values():
            board.refresh()
        self._left_behind = boards

    def refresh_usage(self, *, wait: bool = False) -> None:  # noqa: D102
        if wait and self._may_block():
            refresh_until_measured(self._refresh, self.usage, wait=True)

    def output(self, worker: NodeId, attempt: AttemptId) -> LiveOutput | None:  # noqa: D102
        board, recent = self._left_behind.get(worker), self._mirrors.outputs.get(worker)
        return (board and board.get(attempt)) or (recent and recent.get(attempt)) or None

    def stack(self, worker: NodeId, attempt: AttemptId) -> Stack:  # noqa: D102
        if not self._may_block():
            return CANNOT_WAIT
        try:
            # The worker may itself have to wait for a process.
            return self._ask(worker, StackRequest(attempt), 1.5 * ANSWER_SECS).stack
        except TimedOut:
            return NO_ANSWER
        except AgentflowError as error:
            return Stack(why_missing=f"{worker} could not be asked ({error})")

    def unstarted(self) -> Collection[AttemptId]:  # noqa: D102
        reports = [
            self._mirrors.report(node) for node in self._connected() if not self._mirrors.is_late(node)
        ]
        return {attempt for each in reports if each and each.worker for attempt in each.worker.queued}

    def usage(self) -> Mapping[NodeId, Usage]:  # noqa: D102
        reports = {node: self._mirrors.report(node) for node in self._connected()}
        return {
            node: each.worker.usage
            for node, each in reports.items()
            if each is not None and each.worker and each.worker.usage and not self._mirrors.is_late(node)
        }

    def losses(self, run: RunId) -> Losses:  # noqa: D102
        return sum((each[run] for each in self._mirrors.losses.values() if run in each), Losses())

    def held(self) -> Mapping[RunId, str]:  # noqa: D102
        return {run: limit for each in self._mirrors.held.values() for run, limit in each.items()}
