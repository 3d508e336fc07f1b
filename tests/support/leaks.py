"""Detects threads, child processes, listening ports and files that a test leaves behind."""

import gc
import os
import socket
import stat
import threading
import time
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest

from agentflow.executors.thread_stack import TaskThread

PATIENCE = 15.0
"""Seconds that a thread or child may take to exit. It is shorter than the idle timeouts after which some exit anyway."""

COMPILING = 60.0
"""Seconds that the thread that compiles Graphviz may take, which on a busy machine is longer than `PATIENCE`."""

CACHES = {
    ".out",
    ".hypothesis",
    "__pycache__",
    ".pytest_cache",
    ".mypy_cache",
    ".ruff_cache",
    ".import_linter_cache",
}


@contextmanager
def watch(*, patience=PATIENCE):
    """Fail if the block leaves a resource behind."""
    before = Resources()
    yield
    # This thread starts once per process, and ends by itself.
    for thread in threading.enumerate():
        if thread.name == "agentflow-graphviz":
            thread.join(COMPILING)
    limit = time.monotonic() + patience
    while left := Resources().since(before):
        if time.monotonic() > limit:
            pytest.fail(f"left behind: {', '.join(left)}")
        gc.collect()
        time.sleep(0.02)


def children():
    """Return the ids of all descendant processes. On Linux this avoids psutil, which would scan every process."""
    if not Path("/proc/self/task").is_dir():
        return {child.pid for child in psutil.Process().children(recursive=True)}
    found, parents = set(), [str(os.getpid())]
    while parents:
        parent = parents.pop()
        with suppress(OSError):  # the process has ended
            # A thread that ends hands its children to the main thread, so that one is read last.
            for thread in sorted(os.listdir(f"/proc/{parent}/task"), key=parent.__eq__):
                with suppress(OSError):  # the thread has ended
                    new = Path(f"/proc/{parent}/task/{thread}/children").read_text().split()
                    found.update(map(int, new))
                    parents += new
    return found


def listening():
    """Return the addresses that this process listens on, without psutil's scan of every connection."""
    found = set()
    for name in os.listdir("/dev/fd"):
        with suppress(OSError):  # the listing's own descriptor, or one that another thread has closed
            if stat.S_ISSOCK(os.fstat(int(name)).st_mode):
                with socket.socket(fileno=os.dup(int(name))) as one:
                    if one.family != socket.AF_UNIX and one.getsockopt(
                        socket.SOL_SOCKET, socket.SO_ACCEPTCONN
                    ):
                        found.add(one.getsockname())
    return found


class Resources:
    """Threads, files, children and listening ports at one moment."""

    def __init__(self):
        # A thread created by native code, such as Ray's, counts as alive forever once it has run Python code.
        self.threads = {
            thread
            for thread in threading.enumerate()
            if thread.is_alive() and not isinstance(thread, threading._DummyThread)
            # It ends a second after the last task, for which each test of a shared cluster would wait.
            if thread.name != "agentflow-unpatch"
        }
        runners = [thread.owner for thread in self.threads if isinstance(thread, TaskThread)]
        self.pools = {runner._stack for runner in runners if runner is not None}
        self.files = set(os.listdir())
        self.children = children()
        self.ports = listening()

    def since(self, before):
        # A cluster that tests share may start another thread at any time, and keeps it until it is closed.
        pooled = {thread for pool in before.pools for thread in pool._idle}
        found = [f"thread {thread.name}" for thread in self.threads - before.threads - pooled]
        for pid in self.children - before.children:
            try:
                name = " ".join(psutil.Process(pid).cmdline()[:4])
            except psutil.NoSuchProcess:
                continue
            # multiprocessing's helpers serve every later process pool and end with the interpreter.
            if "resource_tracker" not in name and "multiprocessing.forkserver" not in name:
                found.append(f"child {pid}: {name}")
        found += [f"port {address}" for address in self.ports - before.ports]
        found += [f"file {name}" for name in self.files - before.files if name not in CACHES]
        return found
