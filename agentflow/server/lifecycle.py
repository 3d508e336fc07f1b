"""Runs a node's process from start to exit: logging, signals, the idle timeout and an orderly shutdown."""

from __future__ import annotations

import logging
import math
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from typing import Final

from agentflow.ids import NodeId
from agentflow.monitoring.logs import LineHandler, TaskRecords, write_with
from agentflow.monitoring.traces import begin_traces
from agentflow.remote.end_lines import describe_end
from agentflow.server.master import MasterProcess
from agentflow.server.node import NodeProcess
from agentflow.task_output.captured_output import mark_worker_process
from agentflow.transport.tcp import Role

TRANSFER_SECS: Final = 2.0
"""How long an exiting leader waits for another master to take over."""

SHUTDOWN_SECS: Final = 30.0
"""How long an orderly shutdown may take before the process is terminated."""

_log = logging.getLogger("agentflow")

ORPHAN_SECS: Final = 60.0
"""How long a home's worker keeps running without a master, unless `linger_secs` is shorter."""


def log_to_stderr(node: NodeId, *, json: bool = False) -> None:
    """Send agentflow's log to standard error, and leave other loggers to the tasks.

    The process has no user program to install handlers, so the tasks' records are printed, and are captured with
    their attempts' output. The loggers get their levels from each run; see `task_output.log_levels`.

    Parameters
    ----------
    node : str
        The node's id.
    json : bool
        Whether to write JSON lines. The tasks' records are then also written to standard error, for log
        collectors.
    """
    handler = LineHandler(json=json, node=node, stream=sys.stderr)  # bound before tasks redirect it
    handler.setLevel(logging.INFO)
    write_with(handler)
    printed = logging.lastResort
    assert printed is not None, "no task has run yet"
    printed.setLevel(logging.INFO)
    if json:
        logging.lastResort = TaskRecords(printed, handler)
    mark_worker_process()


def run_until_ended(
    process: NodeProcess,
    begin: Callable[[], None],
    linger_secs: float = math.inf,
    check: Callable[[], None] = lambda: None,
) -> int:
    """Run a node until it is asked to exit or fails; return the exit status.

    Parameters
    ----------
    process : NodeProcess
        The node.
    begin : callable
        Starts the node and publishes its address.
    linger_secs : float
        The idle timeout. By default there is none.
    check : callable, optional
        Called every few seconds. It may end the process.
    """
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: process.end("it received a signal"))
    try:
        if not isinstance(process, MasterProcess):
            begin_traces(process.id)
        idle = _IdleTimeout(process, linger_secs)
        begin()
        while not process.ended.wait(idle.pause_secs):
            check()
            idle.check()
        # A hang during shutdown, such as in a task's database driver, must not leave the process behind.
        last = threading.Timer(SHUTDOWN_SECS, _force_exit, [process])
        last.daemon = True
        last.start()
        if isinstance(process, MasterProcess) and process.reason:
            _transfer_leadership(process)
    finally:
        process.close()
    _log.info("%s", describe_end(process.id, process.reason))
    return int(process.has_failed)


def _force_exit(process: NodeProcess) -> None:
    _log.error("%s did not end within %g s, so it is terminated", process.id, SHUTDOWN_SECS)
    os._exit(1)


def _transfer_leadership(process: MasterProcess) -> None:
    """Let another master take over, if this one leads and the others keep running."""
    limit = time.monotonic() + TRANSFER_SECS
    pause = threading.Event()
    while process.driver.call(process.transfer_leadership) and time.monotonic() < limit:
        pause.wait(0.01)


class _IdleTimeout:
    """Ends a process that is no longer needed.

    A master is needed while a client is connected or a run is active. A worker is needed while a client or a
    master is connected, so the workers exit after the masters.

    Parameters
    ----------
    process : NodeProcess
        The process to watch.
    linger_secs : float
        How long it keeps running after it was last needed; infinity disables the timeout.
    """

    def __init__(self, process: NodeProcess, linger_secs: float) -> None:
        self._process = process
        self._is_master = isinstance(process, MasterProcess)
        orphaned = linger_secs if self._is_master or linger_secs == math.inf else ORPHAN_SECS
        self._idle_limit_secs = min(linger_secs, orphaned)
        self._needed_at = time.monotonic()
        self.pause_secs = max(0.05, min(self._idle_limit_secs / 4, 5.0))
        """The interval between checks."""

    def check(self) -> None:
        """Run the node's housekeeping, and end the process if it has been idle for too long."""
        now = time.monotonic()
        self._process.driver.call(self._process.maintain)
        if self._process.driver.call(self._is_needed):
            self._needed_at = now
        elif now - self._needed_at > self._idle_limit_secs:
            self._process.end(f"it was idle for {self._idle_limit_secs:g} s")

    def _is_needed(self) -> bool:
        process = self._process
        if process.has_clients():
            return True
        if isinstance(process, MasterProcess):
            machine = process.machine
            return machine is None or any(not run.done for run in machine.plane.runs.values())
        return any(peer.role is Role.MASTER for peer in process.links.peers())
