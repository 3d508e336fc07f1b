"""The lock file of a node at a home, which shows whether its process is alive and identifies it for signals.

Invariant: at most one process runs as a given node, and a process that reuses a dead node's pid is never
mistaken for it.

On POSIX, a node is alive while it holds the lock, and other processes test that with a shared lock. On
Windows such a test would itself look like a holder, so the file identifies the process by its pid and
creation time instead.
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

from agentflow._util.portable_files import AFTER_LOCK, open_descriptor, read_at, try_lock, write_at
from agentflow.errors import Refused

__all__ = ["Signal", "holder", "repair", "send", "take"]


class Signal(enum.IntEnum):
    """The signals that can be sent to a node. On POSIX the values are the signal numbers."""

    END = signal.SIGTERM
    if sys.platform == "win32":
        KILL, PAUSE, RESUME = -1, -2, -3
    else:
        KILL, PAUSE, RESUME = signal.SIGKILL, signal.SIGSTOP, signal.SIGCONT


_LONGEST: Final = 64
"""The maximum size of a lock file, in bytes."""


NAMED_SECS: Final = 30.0
"""How long a process may take to write its pid to its lock file, or to `repair` it."""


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


def send(path: str, number: int) -> bool:
    """Send a `Signal` to the node's process; return False if it is not alive."""
    limit = time.monotonic() + NAMED_SECS
    while (pid := holder(path)) is not None:
        if pid > 0:
            return _send(path, pid, number)
        if time.monotonic() > limit:
            raise Refused(
                f"{path} is damaged and does not name its process; find that with `lsof`, and end it with `kill`"
            )
        time.sleep(0.001)
    return False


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

    def _send(path: str, pid: int, number: int) -> bool:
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

    def _send(path: str, pid: int, number: int) -> bool:
        try:
            os.kill(pid, number)
        except ProcessLookupError:
            return False
        return True
