"""Starts the nodes of a home by forking.

All imports happen once, before the fork, so the processes start in milliseconds and share the code's memory.
"""

from __future__ import annotations

import gc
import os
import sys
import time
import traceback
from collections.abc import Sequence

from agentflow.ids import NodeId
from agentflow.remote.home import Home
from agentflow.server.at_home import run_node
from agentflow.server.restarts import Backoff, cause_of, is_wanted

__all__ = ["start_nodes"]

assert sys.platform != "win32"


def start_nodes(home: Home, nodes: Sequence[NodeId]) -> None:
    """Start the nodes, and return once their processes exist."""
    gc.freeze()
    sys.stdout.flush()
    workers = [each for each in nodes if each in home.settings().workers]
    for node_id in nodes:
        if node_id not in workers and os.fork() == 0:
            _run_detached(home, node_id)
    if workers and os.fork() == 0:
        _supervise(home, workers)


def _supervise(home: Home, workers: Sequence[NodeId]) -> None:
    """Start the workers and restart those that crash, until all have exited normally."""
    try:
        os.setsid()
        _redirect_output(os.devnull)
        alive = {_fork_worker(home, each): (each, Backoff()) for each in workers}
        while alive:
            process, status = os.wait()
            worker, backoff = alive.pop(process)
            if status:
                alive[_fork_worker(home, worker, backoff.next_pause_secs(), status)] = worker, backoff
    finally:
        os._exit(0)


def _fork_worker(home: Home, worker: NodeId, pause_secs: float = 0.0, status: int = 0) -> int:
    """Fork a worker's process and return its pid. After a crash, the child first waits for `pause_secs`."""
    process = os.fork()
    if process == 0:
        time.sleep(pause_secs)
        if status and not is_wanted(home, worker):
            os._exit(0)
        _run_detached(home, worker, cause_of(os.waitstatus_to_exitcode(status)) if status else "")
    return process


def _redirect_output(path: str | os.PathLike[str]) -> None:
    """Read standard input from the null device, and append all output to a file."""
    log = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    nothing = os.open(os.devnull, os.O_RDONLY)
    for source, target in ((nothing, 0), (log, 1), (log, 2)):
        os.dup2(source, target)


def _run_detached(home: Home, node_id: NodeId, why: str = "") -> None:
    """Run a node in this process, in a new session and with its log in the home."""
    try:
        os.setsid()
        _redirect_output(home.log_of(node_id))
        run_node(home, node_id, home.lock_node(node_id), why)
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(1)
