"""Being a node from its start to its end, whatever ends it."""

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

from agentflow.executors.captured_output import leave_program
from agentflow.ids import NodeId
from agentflow.monitoring.logs import LineHandler, TaskRecords, write_with
from agentflow.monitoring.traces import begin_traces, end_traces
from agentflow.server.lifetime import Lifetime
from agentflow.server.master import MasterProcess
from agentflow.server.node import NodeProcess

__all__ = ["log_to_stderr", "run_until_ended"]

HAND_OVER_SECS: Final = 2.0
"""How long a leader that is to end waits for another one."""

LAST_SECS: Final = 30.0
"""How long a process that is to end may take to end in order."""

_log = logging.getLogger("agentflow")


def log_to_stderr(node: NodeId, *, json: bool = False) -> None:
    """Write what an operator needs to know to where the process writes its errors; leave other loggers to the tasks.

    No program with handlers is here, so the records of tasks are printed, from INFO on, and stay with their attempts.

    Parameters
    ----------
    node : str
        Whose process this is.
    json : bool
        Whether each line is a JSON object. What tasks log is then written here as well, for who collects logs.
    """
    handler = LineHandler(json=json, node=node, stream=sys.stderr)  # not what a task's prints go to later
    handler.setLevel(logging.INFO)
    write_with(handler)
    printed = logging.lastResort
    assert printed is not None, "nobody takes it away before the first task"
    for each in (logging.root, printed):
        each.setLevel(logging.INFO)
    if json:
        logging.lastResort = TaskRecords(printed, handler)
    leave_program()


def run_until_ended(
    process: NodeProcess,
    begin: Callable[[], None],
    linger_secs: float = math.inf,
    look: Callable[[], None] = lambda: None,
) -> int:
    """Be a node until it ends; return the status of the process.

    Parameters
    ----------
    process : NodeProcess
        The node.
    begin : callable
        Starts it, and tells where it is.
    linger_secs : float
        How long it stays after it was needed last; by default it ends only when it is told to.
    look : callable, optional
        Is called every few seconds, and may end it.
    """
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: process.end("it was told to by a signal"))
    try:
        if not isinstance(process, MasterProcess):
            begin_traces(process.id)
        lifetime = Lifetime(process, linger_secs)
        begin()
        while not process.ended.wait(lifetime.pause_secs):
            look()
            lifetime.look()
        # What hangs, as a driver of a task's, must not leave a process behind that nobody needs.
        last = threading.Timer(LAST_SECS, _give_up, [process])
        last.daemon = True
        last.start()
        if isinstance(process, MasterProcess) and process.reason:
            _hand_over(process)
    finally:
        process.close()
        end_traces()
    _log.info("%s has ended%s", process.id, f": {process.reason}" if process.reason else "")
    return int(process.has_failed)


def _give_up(process: NodeProcess) -> None:
    _log.error("%s did not end within %g s, and is ended in the middle of it", process.id, LAST_SECS)
    os._exit(1)


def _hand_over(process: MasterProcess) -> None:
    """Let another master lead before this one goes, if it goes alone."""
    limit = time.monotonic() + HAND_OVER_SECS
    pause = threading.Event()
    while process.driver.call(process.hand_over) and time.monotonic() < limit:
        pause.wait(0.01)
