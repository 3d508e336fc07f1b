"""Detects that the tasks of a worker process leak memory, so that the process can be replaced between calls.

As with loky, growth is measured from the end of the first call. A new process must import and load everything again,
so memory that is meant to stay does not count. A cache that is filling looks like a leak until it is full, so each new
process may grow further than the one that it replaces; see `next_allowance`.
"""

from __future__ import annotations

import contextlib
import gc
import time
from collections.abc import Callable, Iterator
from typing import Final

from agentflow._util.system import cgroups
from agentflow._util.system.garbage import private_bytes

LEAK_BYTES: Final = 300_000_000
"""A process may grow by this much, or by a quarter if that is more: from 2 GB after its first call to 2.5 GB."""

CHECK_SECS: Final = 0.05

MEMORY_SHARE: Final = 0.25
"""The fraction of the memory up to which the allowances of all worker processes together are raised."""


def next_allowance(leaked_bytes: int, processes: int) -> int:
    """Return by how much the successor of a process that has grown by `leaked_bytes` may grow."""
    import psutil

    memory = min([psutil.virtual_memory().total, *cgroups.memory_limits().values()])
    return min(2 * leaked_bytes, int(MEMORY_SHARE * memory / processes))


class LeakDetector:
    """Follows the memory of a process, as returned by `measure`, at most every `every_secs`.

    Attributes
    ----------
    allowance : int
        The bytes by which the process may grow, if that is more than the default.
    """

    def __init__(self, measure: Callable[[], int] = private_bytes, every_secs: float = CHECK_SECS) -> None:
        self.allowance = 0
        self._measure = measure
        self._every_secs = every_secs
        self._check_at = 0.0
        self._baseline = self._latest = self._largest_step = 0

    def leaked_bytes(self, reply_bytes: int, clear_caches: Callable[[], None]) -> int:
        """Return the growth if it calls for a new process, or else 0. Of the last call only its reply may be left."""
        if (now := time.monotonic()) < self._check_at:
            return 0
        self._check_at = now + self._every_secs
        size = self._measure() - reply_bytes
        if not self._baseline:
            self._baseline = self._latest = size
        # One large step is more likely an import or a model than a leak, which takes another.
        self._largest_step = max(self._largest_step, size - self._latest)
        if self._is_excessive(size):
            clear_caches()
            gc.collect()
            size = self._measure() - reply_bytes
        self._latest = size
        return size - self._baseline if self._is_excessive(size) else 0

    def is_growing_fast(self) -> bool:
        """Return whether the process has grown so much since the last check that the next should not be put off."""
        return bool(self._baseline) and self._measure() - self._latest > LEAK_BYTES // 4

    def _is_excessive(self, size: int) -> bool:
        # The more a process has loaded, the more it costs to replace.
        return size - self._baseline - self._largest_step > max(
            LEAK_BYTES, self._baseline // 4, self.allowance
        )

    @contextlib.contextmanager
    def exempt(self) -> Iterator[None]:
        """Do not count what a block allocates."""
        if not self._baseline:  # this is the first call, or not a worker process
            yield
            return
        before = self._measure() - self._baseline
        yield
        # Relative to the baseline, which nested blocks have raised already.
        growth = self._measure() - self._baseline - before
        self._baseline += growth
        self._latest += growth


detector: Final = LeakDetector()
"""The detector of this process."""
