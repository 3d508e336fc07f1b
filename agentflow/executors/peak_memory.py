"""Measures the peak resident memory of a process during one attempt.

The operating system keeps a high-water mark for each process, which misses no brief peak. Linux can reset it.
Elsewhere it is the attempt's peak only if it rose during the attempt. A result of 0 means "unknown".
"""

from __future__ import annotations

import functools
import os
import sys
import threading
import time
from typing import Final

from agentflow._util.patching import BORROWED
from agentflow._util.system.forks import in_children

BRIEF_SECS: Final = 0.002
"""Shorter attempts are not measured, because reading the mark would slow them down noticeably.

The mark is also reset at most this often, so it can include what the process allocated in that time.
"""


class PeakMeter:
    """The high-water mark of this process.

    A process that runs one attempt at a time calls `reset` and `read`. Threads that share a process call `enter`
    and `leave`.
    """

    def __init__(self) -> None:
        self._reset_at = -BRIEF_SECS
        self._floor = 0
        """The mark at the last reset, if it could not be lowered."""
        self._lock = threading.Lock()
        self._is_alone: dict[int, bool] = {}

    def reset(self) -> None:
        """Start a measurement."""
        now = time.monotonic()
        if now - self._reset_at >= BRIEF_SECS:
            self._reset_at = now
            self._floor = 0 if _lower_mark() else _mark_bytes()

    def read(self, took_secs: float) -> int:
        """Return the peak in bytes of an attempt that began at the last `reset`."""
        if took_secs < BRIEF_SECS:
            return 0
        mark = _mark_bytes()
        return mark if mark > self._floor else 0

    def enter(self) -> None:
        """Start a measurement for the current thread. It is void if another thread's overlaps it."""
        with self._lock:
            is_alone = not self._is_alone
            self._is_alone = dict.fromkeys([*self._is_alone, threading.get_ident()], is_alone)
        if is_alone:
            self.reset()

    def leave(self, took_secs: float) -> int:
        """End the current thread's measurement, and return the peak in bytes."""
        me = threading.get_ident()
        peak = self.read(took_secs) if self._is_alone.get(me) else 0
        with self._lock:
            return peak if self._is_alone.pop(me, False) else 0


@functools.cache
def peak_meter() -> PeakMeter:
    """Return this process's meter."""
    return PeakMeter()


@functools.cache
def _descriptor(name: str, flags: int) -> int:
    """Open a file about this process for its lifetime, because opening takes longer than a reading."""
    return os.open(f"/proc/self/{name}", flags)


in_children(peak_meter.cache_clear)
in_children(_descriptor.cache_clear)


def _lower_mark() -> bool:
    """Lower the mark to the current resident size (see proc(5)), and return whether that worked."""
    if sys.platform != "linux":
        return False
    if BORROWED.holders and not sys.modules.keys().isdisjoint(("distributed", "ray")):
        return False  # it cannot be raised again, and others may read it
    try:
        os.write(_descriptor("clear_refs", os.O_WRONLY), b"5")
    except OSError:
        return False
    return True


def _mark_bytes() -> int:
    if sys.platform == "win32":
        import psutil

        return int(psutil.Process().memory_info().peak_wset)
    if sys.platform != "linux":
        import resource

        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)
    # On Linux, `getrusage` also counts the parent's memory from before `exec`, and cannot be reset.
    try:
        status = os.pread(_descriptor("status", os.O_RDONLY), 1 << 14, 0)
    except OSError:
        return 0
    kibibytes = status.partition(b"VmHWM:")[2].split(maxsplit=1)
    return int(kibibytes[0]) * 1024 if kibibytes else 0
