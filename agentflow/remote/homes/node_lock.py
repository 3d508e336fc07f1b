"""The lock file of a node at a home, which shows whether its process is alive and identifies it for signals.

Invariant: at most one process runs as a given node, and a process that reuses a dead node's pid is never
mistaken for it.

On POSIX, a node is alive while it holds the lock, and other processes test that with a shared lock. On
Windows such a test would itself look like a holder, so the file identifies the process by its pid and
creation time instead.

A pid means nothing on another host or in another container that shares the folder. So on POSIX a process is signalled only
if it has the lock file open. Unlike a stored host name, that also holds for the nodes of earlier releases.
"""

from __future__ import annotations

import contextlib
import enum
import os
import signal
import sys
import time
from pathlib import Path
from typing import Final

from agentflow._util.system.portable_files import AFTER_LOCK, open_descriptor, read_at, try_lock, write_at
from agentflow.errors import Refused


class Signal(enum.IntEnum):
    """The signals that can be sent to a node. On POSIX the values are the signal numbers."""

    END = signal.SIGTERM
    if sys.platform == "win32":
        KILL, PAUSE, RESUME = -1, -2, -3
    else:
        KILL, PAUSE, RESUME = signal.SIGKILL, signal.SIGSTOP, signal.SIGCONT


class HeldElsewhere(Exception):
    """The node is running, but its pid does not name it here."""


_LONGEST: Final = 64
"""The maximum size of a lock file, in bytes."""


NAMED_SECS: Final = 30.0
"""How long a process may take to write its pid to its lock file, or to `repair` it."""

EXIT_SECS: Final = 5.0
"""How long an exiting process may hold its lock after the system has stopped listing its open files."""


def take(path: str) -> int | None:
    """Lock the file for this process and return its descriptor, or None if the node is already running."""
    descriptor = open_descriptor(path, os.O_RDWR | os.O_CREAT)
    while not try_lock(descriptor):
        if holder(path) is not None:
            os.close(descriptor)
            return None
        time.sleep(0.001)  # another process is testing the lock, or its last holder is still exiting
    os.truncate(descriptor, 0)
    if sys.platform == "win32":
        end_request(path).unlink(missing_ok=True)
    write_at(descriptor, _identity(os.getpid()), AFTER_LOCK)
    return descriptor


def repair(descriptor: int) -> None:
    """Write this process's pid to its lock file again if the file has been overwritten."""
    identity = _identity(os.getpid())
    if read_at(descriptor, _LONGEST, AFTER_LOCK) != identity:
        os.truncate(descriptor, 0)
        write_at(descriptor, identity, AFTER_LOCK)


def holder(path: str) -> int | None:
    """Return the node's pid, 0 if it has not been written yet, or None if the node is not running."""
    try:
        descriptor = open_descriptor(path, os.O_RDWR)
    except OSError:
        return None
    try:
        return _holder(descriptor)
    finally:
        os.close(descriptor)


def local_holder(path: str) -> int | None:
    """Return the pid by which the node can be signalled, or None if it is not running. May raise `HeldElsewhere`."""
    began = time.monotonic()
    while (pid := holder(path)) is not None:
        if pid > 0 and _is_local(path, pid):
            return pid
        if time.monotonic() - began > (EXIT_SECS if pid else NAMED_SECS):
            if pid:
                raise HeldElsewhere(path)
            raise Refused(
                f"{path} is damaged and does not name its process; find that with `lsof`, and end it with `kill`"
            )
        time.sleep(0.005)
    return None


if sys.platform == "win32":
    import psutil

    def end_request(path: str) -> Path:
        """Return the path of the file that asks the node to exit. Windows has no signal that it could handle."""
        return Path(path).with_suffix(".end")

    def _identity(pid: int) -> bytes:
        return f"{pid} {psutil.Process(pid).create_time()!r}".encode()

    def _holder(descriptor: int) -> int | None:
        written = read_at(descriptor, _LONGEST, AFTER_LOCK)
        with contextlib.suppress(ValueError, psutil.NoSuchProcess):  # nothing is written yet, or it has ended
            pid = int(written.partition(b" ")[0])
            if psutil.pid_exists(pid) and _identity(pid) == written:
                return pid
        return None

    def _is_local(path: str, pid: int) -> bool:
        return True  # `_holder` has compared the creation time

    def send(path: str, pid: int, number: int) -> bool:
        """Send a `Signal` to the process that `local_holder` returned; return False if it has exited."""
        try:
            process = psutil.Process(pid)
            if number == Signal.END:
                end_request(path).touch()
            elif number == Signal.KILL:
                process.kill()
            elif number == Signal.RESUME:
                process.resume()
            elif process.status() != psutil.STATUS_STOPPED:  # Windows counts suspensions
                process.suspend()
        except psutil.NoSuchProcess:
            return False
        return True

else:

    def _identity(pid: int) -> bytes:
        return str(pid).encode()

    def _holder(descriptor: int) -> int | None:
        if try_lock(descriptor, shared=True):
            return None
        written = read_at(descriptor, _LONGEST, 0).strip()
        return int(written) if written.isdigit() else 0

    def _is_local(path: str, pid: int) -> bool:
        for opened in _open_files(pid):
            with contextlib.suppress(OSError):  # it was closed meanwhile
                if os.path.samefile(opened, path):
                    return True
        return False

    def _open_files(pid: int) -> list[str]:
        """Return paths to a process's open files; none if it does not exist or is another user's."""
        if sys.platform == "linux":
            # Not psutil: it goes by the files' names, which differ between mount namespaces.
            with contextlib.suppress(OSError):
                if os.readlink("/proc/self") == str(os.getpid()):  # else /proc shows another namespace's pids
                    return [f"/proc/{pid}/fd/{each}" for each in os.listdir(f"/proc/{pid}/fd")]
        else:
            import psutil

            with contextlib.suppress(psutil.Error):
                return [each.path for each in psutil.Process(pid).open_files()]
        return []

    def send(path: str, pid: int, number: int) -> bool:
        """Send a `Signal` to the process that `local_holder` returned; return False if it has exited."""
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            return False
        return True
