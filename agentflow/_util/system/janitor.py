"""Cleans up after a killed program: kills the processes of its tasks and deletes its temporary folders.

A process that runs tasks carries a mark, a large number that all its descendants inherit. Processes are
killed by their mark, never by their id or group, which may have been reused. On Linux the mark is the
soft limit `RLIMIT_LOCKS`, which the kernel has ignored since 2.4.25: it survives `fork`, `exec`,
`setsid`, an empty environment and the death of the parent. Elsewhere it is an environment variable.

So a program survives if it belongs to another user, or if a daemon has started it on request. Outside Linux,
so does one whose environment lacks the variable. On macOS, that includes a forked child that runs no new
program, and a protected system program, whose environment is hidden.

The janitor is a separate process that runs while anything is registered. It reads registrations from a
pipe, which closes however the program ends, and then kills and deletes what is still registered. A worker
cannot do that itself while its task holds the GIL.

This file is also the janitor's program, so it imports only the standard library at the top. That is why
the portable functions that start and kill programs are here.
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
import time
from collections.abc import Collection, Sequence
from typing import Any, Final, TypeAlias

Item: TypeAlias = int | str
"""A process mark or the path of a folder."""

KILL_SECS: Final = 5.0
"""How long `kill_marked` waits for killed processes to exit. A process blocked on a device may never exit."""

MARK_VARIABLE: Final = "AGENTFLOW_PROCESS_MARK"
_RLIMIT_LOCKS: Final = 10


class _Janitor:
    """The program's end of the pipe."""

    def __init__(self) -> None:
        self._lock = threading.RLock()  # a finalizer may unregister at any moment
        self._items: set[Item] = set()
        self._process: subprocess.Popen[bytes] | None = None

    def register(self, item: Item) -> None:
        """Register a mark or folder to be cleaned up if this program exits before calling `unregister`."""
        with self._lock:
            self._items.add(item)
            self._send()

    def unregister(self, item: Item) -> None:
        """Remove a registration."""
        with self._lock:
            if item in self._items:
                self._items.remove(item)
                self._send()

    def _send(self) -> None:
        """Send all registrations to the janitor process, starting or stopping it as needed."""
        line = json.dumps(list(self._items)).encode() + b"\n"
        if self._process is not None and self._process.poll() is not None:  # it was killed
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
                env={name: value for name, value in os.environ.items() if name != MARK_VARIABLE},
                bufsize=0,
            )
        assert self._process.stdin is not None
        # It was killed just now, and the next call starts another. On Windows the error is EINVAL, not a broken pipe.
        with contextlib.suppress(OSError):
            self._process.stdin.write(line)

    def forget(self) -> None:
        """Close the pipe in a forked child, so that the janitor does not wait for the child too."""
        if self._process is not None and self._process.stdin is not None:
            self._process.stdin.close()
            self._process.returncode = 0  # it is not this process's child
        self._lock, self._items, self._process = threading.RLock(), set(), None


_janitor: Final = _Janitor()
register: Final = _janitor.register
unregister: Final = _janitor.unregister

if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_janitor.forget)


def start_detached(command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
    """Start a program that survives Ctrl-C and the closing of the terminal. `options` are passed to `Popen`."""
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


def new_mark(seed: bytes = b"") -> int:
    """Return a random mark, or the mark derived from `seed`, a hash of at least 7 bytes."""
    return 1 << 56 | int.from_bytes(seed[:7] or os.urandom(7))


def carry_mark(mark: int | None) -> None:
    """Mark this process and its future children. None removes an inherited mark."""
    if sys.platform == "linux":
        import resource

        if resource.getrlimit(_RLIMIT_LOCKS)[1] == resource.RLIM_INFINITY:
            resource.setrlimit(_RLIMIT_LOCKS, (mark or resource.RLIM_INFINITY, resource.RLIM_INFINITY))
            return
    if mark is None:
        os.environ.pop(MARK_VARIABLE, None)
    else:
        os.environ[MARK_VARIABLE] = str(mark)


def kill_marked(marks: Collection[int]) -> None:
    """Kill every other process that carries one of the marks, and wait until they have ended."""
    import psutil

    limit, is_any_left = time.monotonic() + KILL_SECS, bool(marks)
    while is_any_left and time.monotonic() < limit:  # one may start another while it is being killed
        is_any_left = False
        for pid in psutil.pids():
            # It has ended meanwhile, or is another user's.
            with contextlib.suppress(psutil.Error, ProcessLookupError, PermissionError):
                if pid == os.getpid() or _mark_of(pid) not in marks:
                    continue
                # `kill` checks that the id still names this process, so the mark is read again after this line.
                process = psutil.Process(pid)
                if _mark_of(pid) in marks and _needs_killing(process):
                    process.kill()
                    is_any_left = True
        if is_any_left:
            time.sleep(0.002)


def _mark_of(pid: int) -> int | None:
    if sys.platform == "linux":
        import resource

        soft, hard = resource.prlimit(pid, _RLIMIT_LOCKS)
        if hard == resource.RLIM_INFINITY:
            return soft
    import psutil

    mark = psutil.Process(pid).environ().get(MARK_VARIABLE, "")
    return int(mark) if mark.isdecimal() else None


def _needs_killing(process: Any) -> bool:
    """Return False for zombies and for resource trackers, which exit after freeing their clients' shared memory."""
    if process.status() == "zombie":
        return bool(process.num_threads() > 1)  # only its main thread has ended
    return not any(".resource_tracker import main" in word for word in process.cmdline()[1:])


def _main() -> None:
    carry_mark(None)  # it must outlive its program, which may be another one's task
    items: list[Item] = []
    for line in sys.stdin.buffer:
        if line.endswith(b"\n"):  # else the program was killed in the middle of it
            items = json.loads(line)
    try:
        # Processes first: they may still write to the folders.
        if marks := {item for item in items if isinstance(item, int)}:
            kill_marked(marks)
    finally:
        for item in items:
            if isinstance(item, str):
                shutil.rmtree(item, ignore_errors=True)


if __name__ == "__main__":
    _main()
