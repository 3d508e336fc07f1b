"""The CPU time of the programs that calls start.

The system keeps one total for a process, which grows when a child has ended and was waited for; on Windows it stays zero.
Each increase goes to the first call to end that was running at the time. That is exact for a process that runs one call at
a time. Among overlapping calls the sum is right, but one may get the time of another's child, or of the program's.
"""

from __future__ import annotations

import math
import os
import threading
import time
from collections import deque
from typing import Final

from agentflow._util.system.forks import free_in_children

FRESH_SECS: Final = 0.001
"""For how long a reading is used. A program takes longer to run, and briefer calls are spared the system call."""

ROUNDING_SECS: Final = 0.021
"""How far an increase may be off: user and system time each advance in hundredths of a second."""


class ChildTime:
    """The increases of the total that no call has claimed yet. It is thread-safe."""

    def __init__(self) -> None:
        self._fresh_until = -math.inf
        self._total_secs = 0.0
        self._cores = os.cpu_count() or 1  # an upper bound: under a quota, a burst can use every core
        self._unclaimed: deque[tuple[float, float]] = deque(maxlen=256)
        """When each increase was seen, and its seconds."""
        self._lock = free_in_children(threading.Lock())

    def refresh(self, now: float) -> None:
        """Note the children that have ended, so that a call which begins at `now` cannot claim them."""
        if now > self._fresh_until:
            self._read(now)

    def _read(self, now: float) -> None:
        with self._lock:
            times = os.times()
            total = times.children_user + times.children_system
            if total > self._total_secs:
                self._unclaimed.append((now, total - self._total_secs))
            self._total_secs, self._fresh_until = total, now + FRESH_SECS

    def claim(self, began: float) -> float:
        """Return the CPU seconds of the children that have ended since a call began, unless another call has them."""
        if (now := time.monotonic()) - began <= FRESH_SECS:
            return 0.0
        self._read(now)
        if not self._unclaimed:
            return 0.0
        # A child that has used more than this was started before the call.
        possible_secs = (now - began) * self._cores + ROUNDING_SECS
        with self._lock:
            own = [(at, secs) for at, secs in self._unclaimed if at > began and secs <= possible_secs]
            for each in own:
                self._unclaimed.remove(each)
        return sum(secs for _, secs in own)


CHILD_TIME: Final = ChildTime()
