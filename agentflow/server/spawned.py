"""Starts the nodes of a home as new interpreters, on systems where forking is impossible or unsafe.

This module is also the program that those interpreters run: `node HOME NODE WHY` runs a node, and
`guard HOME NODE...` runs the supervisor. Only a node imports the cluster's code.
"""

from __future__ import annotations

import io
import os
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from typing import Final, NoReturn

from agentflow._util.system.janitor import start_detached
from agentflow._util.system.portable_files import open_descriptor
from agentflow.ids import NodeId
from agentflow.remote.homes.home import Home
from agentflow.server.restarts import Backoff, await_restart, cause_of, claim

START_SECS: Final = 60.0
"""How long the launcher waits for its nodes."""

_PROGRAM: Final = (sys.executable, "-m", "agentflow.server.spawned")


def start_nodes(home: Home, nodes: Sequence[NodeId]) -> None:
    """Start the nodes, and exit once each has started or failed. Until then, clients show them as starting."""
    before = {each: home.node(each) for each in nodes}
    nowhere = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    supervisor = start_detached([*_PROGRAM, "guard", str(home.folder), *nodes], **nowhere)
    limit = time.monotonic() + START_SECS
    for node_id in nodes:
        while supervisor.poll() is None and time.monotonic() < limit:
            if home.is_alive(node_id) or home.node(node_id) != before[node_id]:
                break
            time.sleep(0.01)
    os._exit(0)  # `Popen` would warn about the processes that are still running


def _start_node(home: Home, node_id: NodeId, why: str) -> subprocess.Popen[bytes]:
    with open(home.log_of(node_id), "ab", opener=open_descriptor) as log:
        command = [*_PROGRAM, "node", str(home.folder), node_id, why]
        return start_detached(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def _keep_alive(home: Home, node_id: NodeId) -> None:
    """Run a node, and restart it after a crash for as long as it is wanted."""
    backoff, why = Backoff(home, node_id), ""
    while code := (process := _start_node(home, node_id, why)).wait():
        if not await_restart(home, node_id, process.pid, backoff.next_pause_secs()):
            return
        why = cause_of(code)


def _run_node(home: Home, node_id: NodeId, why: str) -> NoReturn:
    # Before the slow import, so that others can already find and stop it.
    if (lock := claim(home, node_id, is_restart=bool(why))) is None:
        sys.exit()
    from agentflow.server.at_home import run_node

    for stream in (sys.stdout, sys.stderr):
        assert isinstance(stream, io.TextIOWrapper)
        stream.reconfigure(encoding="utf-8", errors="backslashreplace")  # Windows would use its code page
    run_node(home, node_id, lock, why)


if __name__ == "__main__":
    role, folder, *rest = sys.argv[1:]
    if role == "node":
        _run_node(Home(folder), *rest)
    for name in rest:
        threading.Thread(target=_keep_alive, args=(Home(folder), name)).start()
