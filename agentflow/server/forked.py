"""Starts the nodes of a home by forking.

All imports happen once, before the fork, so the processes start in milliseconds and share the code's memory.
"""

from __future__ import annotations

import gc
import os
import sys
import traceback
from collections.abc import Callable, Sequence
from functools import partial

from agentflow.ids import NodeId
from agentflow.remote.homes.home import Home
from agentflow.server.at_home import run_node
from agentflow.server.restarts import Backoff, await_restart, cause_of, claim

assert sys.platform != "win32"


def start_nodes(home: Home, nodes: Sequence[NodeId]) -> None:
    """Start the nodes and their supervisor, and return once each node holds its lock or has exited."""
    gc.freeze()
    sys.stdout.flush()
    started, starting = os.pipe()
    _fork(partial(_supervise, home, nodes, starting))
    os.close(starting)
    os.read(started, 1)  # returns when every process has closed the other end


def _fork(work: Callable[[], None]) -> int:
    """Call a function in a new process with a session of its own, and return its pid."""
    if process := os.fork():
        return process
    try:
        os.setsid()
        work()
        os._exit(0)
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(1)


def _supervise(home: Home, nodes: Sequence[NodeId], starting: int) -> None:
    """Start the nodes and restart those that crash, until all have exited normally."""
    _redirect_output(os.devnull)
    alive = {_fork(partial(_start, home, each, starting)): (each, Backoff(home, each)) for each in nodes}
    os.close(starting)
    while alive:
        process, status = os.wait()
        node_id, backoff = alive.pop(process)
        if status:
            why = cause_of(os.waitstatus_to_exitcode(status))
            restart = partial(_restart, home, node_id, process, backoff.next_pause_secs(), why)
            alive[_fork(restart)] = node_id, backoff


def _start(home: Home, node_id: NodeId, starting: int) -> None:
    _redirect_output(home.log_of(node_id))
    lock = claim(home, node_id, is_restart=False)
    os.close(starting)
    if lock is not None:
        run_node(home, node_id, lock)


def _restart(home: Home, node_id: NodeId, ended_pid: int, pause_secs: float, why: str) -> None:
    if await_restart(home, node_id, ended_pid, pause_secs):
        _redirect_output(home.log_of(node_id))
        if (lock := claim(home, node_id, is_restart=True)) is not None:
            run_node(home, node_id, lock, why)


def _redirect_output(path: str | os.PathLike[str]) -> None:
    """Read standard input from the null device, and append all output to a file."""
    log = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    nothing = os.open(os.devnull, os.O_RDONLY)
    for source, target in ((nothing, 0), (log, 1), (log, 2)):
        os.dup2(source, target)
