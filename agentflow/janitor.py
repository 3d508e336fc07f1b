"""Removes what a program leaves behind when it is killed: its worker processes and its temporary folders.

Law: the janitor process runs only while something is registered with it.

The janitor reads registrations from a pipe. The pipe closes when the program ends, however it ends, and the janitor then
kills and deletes what is still registered. A worker cannot do that for itself while its task holds the GIL.

This file is also the janitor's program, so at its top it imports only the standard library. That is why the
functions that start and kill programs on every platform are here.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence
from typing import Any, Final, TypeAlias

__all__ = ["kill_detached", "kill_tree", "register", "start_detached", "unregister"]

Item: TypeAlias = int | str
"""A process by its id, or a folder by its path."""


class _Janitor:
    """The program's end of the pipe."""

    def __init__(self) -> None:
        self._lock = threading.RLock()  # a finalizer may unregister at any moment
        self._items: set[Item] = set()
        self._process: subprocess.Popen[bytes] | None = None

    def register(self, item: Item) -> None:
        with self._lock:
            self._items.add(item)
            self._tell()

    def unregister(self, item: Item) -> None:
        with self._lock:
            if item in self._items:
                self._items.remove(item)
                self._tell()

    def _tell(self) -> None:
        """Send the janitor all that is registered; start it or end it as needed."""
        line = json.dumps(list(self._items)).encode() + b"\n"
        if self._process is not None and self._process.poll() is not None:  # somebody killed it
            self._process.communicate()
            self._process = None
        if not self._items:
            process, self._process = self._process, None
            if process is not None:
                process.communicate(line)
            return
        if self._process is None:
            # Jupyter and shells signal the whole process group.
            self._process = start_detached(
                [sys.executable, "-P", __file__],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                cwd=os.path.abspath(os.sep),
                bufsize=0,
            )
        assert self._process.stdin is not None
        # It was killed just now, and the next call starts another. On Windows the error is EINVAL, not a broken pipe.
        with contextlib.suppress(OSError):
            self._process.stdin.write(line)

    def forget(self) -> None:
        """In a forked child, close the pipe: otherwise the janitor would wait for the child too."""
        if self._process is not None and self._process.stdin is not None:
            self._process.stdin.close()
            self._process.returncode = 0  # it is not this process's child
        self._lock, self._items, self._process = threading.RLock(), set(), None


_janitor: Final = _Janitor()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_janitor.forget)


def register(item: Item) -> None:
    """Have a process killed, or a folder deleted, if this program ends before `unregister`."""
    _janitor.register(item)


def unregister(item: Item) -> None:
    """Take back a registration."""
    _janitor.unregister(item)


def start_detached(command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
    """Start a program that neither Ctrl-C nor the end of this terminal reaches; `options` are those of `Popen`."""
    if sys.platform == "win32":
        # A hidden console: without any, each program that it starts would open a window.
        flags = subprocess.CREATE_NEW_PROCESS_GROUP | subprocess.CREATE_NO_WINDOW
        # An SSH session or a service kills the processes of its job when it ends; not every job lets one leave.
        with contextlib.suppress(PermissionError):
            return subprocess.Popen(
                command, creationflags=flags | subprocess.CREATE_BREAKAWAY_FROM_JOB, **options
            )
        return subprocess.Popen(command, creationflags=flags, **options)
    return subprocess.Popen(command, start_new_session=True, **options)


def kill_detached(process: subprocess.Popen[bytes]) -> None:
    """Kill a program that `start_detached` started and its descendants, unless it has ended."""
    if process.poll() is not None:
        return
    if sys.platform == "win32":
        kill_tree(process.pid)
    else:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)  # unlike the tree, the group includes orphans


def kill_tree(pid: int) -> None:
    """Kill a process and all its descendants, if it still exists."""
    import psutil

    with contextlib.suppress(psutil.NoSuchProcess):
        root = psutil.Process(pid)
        # The root first, so that it starts no more; unless it is this process.
        tree = [root, *root.children(recursive=True)]
        for process in reversed(tree) if pid == os.getpid() else tree:
            # A task may have started a program as another user.
            with contextlib.suppress(psutil.NoSuchProcess, psutil.AccessDenied):
                process.kill()


def _main() -> None:
    items: list[Item] = []
    for line in sys.stdin.buffer:
        if line.endswith(b"\n"):  # else the program was killed in the middle of it
            items = json.loads(line)
    try:
        for item in items:  # processes first: they may still write to the folders
            if isinstance(item, int):
                kill_tree(item)
    finally:
        for item in items:
            if isinstance(item, str):
                shutil.rmtree(item, ignore_errors=True)


if __name__ == "__main__":
    _main()
