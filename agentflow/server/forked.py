"""Starting the nodes of a home by forking.

Everything is imported once, before the processes part: they start in milliseconds and share the memory of the code.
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
from agentflow.server.at_home import be_node
from agentflow.server.restarts import Backoff, cause_of, is_wanted

__all__ = ["start_nodes"]

assert sys.platform != "win32"


def start_nodes(home: Home, nodes: Sequence[NodeId]) -> None:
    """Start the nodes; return when their processes are there."""
    gc.freeze()
    sys.stdout.flush()
    workers = [each for each in nodes if each in home.settings().workers]
    for node_id in nodes:
        if node_id not in workers and os.fork() == 0:
            _become(home, node_id)
    if workers and os.fork() == 0:
        _guard(home, workers)


def _guard(home: Home, workers: Sequence[NodeId]) -> None:
    """Be the parent of workers from here on, until all of them have ended in order."""
    try:
        os.setsid()
        _write_to(os.devnull)
        alive = {_begin(home, each): (each, Backoff()) for each in workers}
        while alive:
            process, status = os.wait()
            worker, backoff = alive.pop(process)
            if status:
                alive[_begin(home, worker, backoff.next_pause_secs(), status)] = worker, backoff
    finally:
        os._exit(0)


def _begin(home: Home, worker: NodeId, pause_secs: float = 0.0, status: int = 0) -> int:
    """Start a worker's process, after a pause if it has died; return its number."""
    process = os.fork()
    if process == 0:
        time.sleep(pause_secs)
        if status and not is_wanted(home, worker):
            os._exit(0)
        _become(home, worker, cause_of(os.waitstatus_to_exitcode(status)) if status else "")
    return process


def _write_to(path: str | os.PathLike[str]) -> None:
    """Have no terminal, and write what is printed to a file."""
    log = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    nothing = os.open(os.devnull, os.O_RDONLY)
    for source, target in ((nothing, 0), (log, 1), (log, 2)):
        os.dup2(source, target)


def _become(home: Home, node_id: NodeId, why: str = "") -> None:
    """Be a node from here on, on its own: no terminal, and a log in the home."""
    try:
        os.setsid()
        _write_to(home.log_of(node_id))
        be_node(home, node_id, home.lock_node(node_id), why)
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(1)
