"""The lock file of a home's node: whether its process is alive, and how to signal it.

Law: one process at a time is a node, and a process that got a dead node's id is never taken for it.

On POSIX a node is alive while it holds the lock, which others test with a shared one. On Windows a test would itself
look like a holder, so the file names the process by its id and its creation time instead.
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
    """What a node's process can be told; on POSIX the values are the signals' numbers."""

    END = signal.SIGTERM
    if sys.platform == "win32":
        KILL, PAUSE, RESUME = -1, -2, -3
    else:
        KILL, PAUSE, RESUME = signal.SIGKILL, signal.SIGSTOP, signal.SIGCONT


_LONGEST: Final = 64
"""No lock file has more bytes."""


NAMED_SECS: Final = 30.0
"""How long a process may take to write its id into its lock file, or to `repair` it."""


def take(path: str) -> int | None:
    """Lock the file for this process and return its descriptor; None if the node is alive already."""
    descriptor = open_descriptor(path, os.O_RDWR | os.O_CREAT)
    while not try_lock(descriptor):
        if holder(path) is not None:
            os.close(descriptor)
            return None
        time.sleep(0.001)  # somebody is testing the lock, or its last holder is being cleaned up
    os.truncate(descriptor, 0)
    if sys.platform == "win32":
        end_request(path).unlink(missing_ok=True)
    write_at(descriptor, _identity(os.getpid()), AFTER_LOCK)
    return descriptor


def repair(descriptor: int) -> None:
    """Write this process's id into its lock file again, if the file has been overwritten."""
    identity = _identity(os.getpid())
    if read_at(descriptor, _LONGEST, AFTER_LOCK) != identity:
        os.truncate(descriptor, 0)
        write_at(descriptor, identity, AFTER_LOCK)


def holder(path: str) -> int | None:
    """Return the id of the node's process, 0 if it has not written it yet; None if it is not alive."""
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
        """Name the file whose existence asks the node to end; Windows has no signal that a process could handle."""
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
