"""Measures the time of a test and of a student process, apart from what other programs on the machine cost them."""

from __future__ import annotations

import math
import sys
from typing import Final, NamedTuple

from agentflow.runtime.search_clock import SearchClock

SEARCH_TIME_FACTOR: Final = 30
"""How many times its `seconds` a search may compute before the time counts toward the test's limit."""


class Times(NamedTuple):
    """CPU time and wall-clock time, in seconds."""

    cpu: float = 0.0
    wall: float = 0.0


class Stopwatch:
    """Adds up the time of one test, without that of searches, which end by their own clock."""

    def __init__(self, now: Times) -> None:
        self.used = Times()
        self._last = now
        self._search: SearchClock | None = None
        self._free_cpu = 0.0
        """How much longer that search may compute without being counted."""

    def advance(self, now: Times, search: SearchClock | None) -> None:
        """Count the time since the last call, and note which search runs from now on."""
        cpu, wall = now.cpu - self._last.cpu, now.wall - self._last.wall
        self._last = now
        if cpu < self._free_cpu:
            self._free_cpu -= cpu
        else:
            self.used = Times(self.used.cpu + cpu - self._free_cpu, self.used.wall + wall)
            self._free_cpu = 0.0
        if search is not self._search:
            self._search, self._free_cpu = search, 0.0
            if search is not None and search.seconds < math.inf:
                self._free_cpu = SEARCH_TIME_FACTOR * max(search.seconds, 1)


class ProcessMeter:
    """Asks the operating system what a process does, because student code could misreport it."""

    def __init__(self, pid: int) -> None:
        import psutil

        self.cpu = 0.0
        """The CPU time of the process at the last sample."""
        self._process = psutil.Process(pid)

    def sample(self, interval: float) -> float:
        """Return how long the process computed or blocked in the `interval` since the last sample.

        Waiting for a core or for the disk is neither.
        """
        import psutil

        try:
            processes = [self._process]
            if sys.platform == "win32":
                # In a virtual environment, python.exe only starts the real interpreter.
                processes += self._process.children(recursive=True)
            total = sum(sum(process.cpu_times()[:2]) for process in processes)
            status = self._process.status()
        except psutil.NoSuchProcess:  # whoever reads its pipe reports that
            return 0.0
        computed = max(0.0, total - self.cpu)
        self.cpu += computed
        # Other systems report a blocked process as running.
        is_blocked = status == psutil.STATUS_SLEEPING if sys.platform == "linux" else not computed
        return max(computed, interval) if is_blocked else computed
