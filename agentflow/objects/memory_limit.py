"""The memory limit of a cluster's process, and the number of tasks that fit below it.

The default limit is the smallest of the machine's memory, the process's cgroup limits and its resource
limits. What other processes of a cgroup use, such as other kernels and worker processes, is subtracted from its limit.
"""

from __future__ import annotations

import contextlib
import functools
import math
import re
import sys
import time
import weakref
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from agentflow._util.numeric import number
from agentflow._util.system import cgroups
from agentflow._util.system.garbage import private_bytes
from agentflow.errors import InvalidConfig
from agentflow.objects.allocators import trim_always
from agentflow.objects.temporary_values import TemporaryValue

SPILL_AT: Final = 0.5
"""The fraction of the limit above which results are spilled. The rest is reserved for running tasks."""

_UNITS: Final = {"": 0, "k": 1, "m": 2, "g": 3, "t": 4}
_SIZE: Final = re.compile(r"\s*(\d+(?:\.\d*)?)\s*(?:([kmgt])(i)?b?|b)?\s*", re.IGNORECASE)


class MemoryLimit:
    """The `memory_limit=` argument of a cluster.

    Parameters
    ----------
    limit : int, str or None
        Bytes, a size such as "4 GB" or "512 MiB", "auto" for `allowed_bytes`, or None for no limit.

    Raises
    ------
    InvalidConfig
        If it is none of these.

    Examples
    --------
    >>> MemoryLimit("1.5 GB").bytes, MemoryLimit("1 KiB").bytes, MemoryLimit(None).bytes
    (1500000000, 1024, None)
    """

    def __init__(self, limit: Any) -> None:
        self._is_automatic = isinstance(limit, str) and limit == "auto"
        self._bytes = None if limit is None or self._is_automatic else _parse(limit)

    @property
    def bytes(self) -> int | None:
        """The limit in bytes, or None if there is none."""
        if self._is_automatic and self._bytes is None:
            self._bytes = allowed_bytes()
        return self._bytes

    @property
    def working_bytes(self) -> int:
        """The memory that is reserved for running tasks."""
        return int((1 - SPILL_AT) * (self.bytes or 0))

    def excess(self, stored_bytes: int) -> int:
        """Return how many bytes should be spilled, given the bytes that the store holds in memory."""
        if self.bytes is None:
            return 0
        used = private_bytes()
        shares = [limit - max(cgroups.used_bytes(group) - used, 0) for group, limit in self._groups.items()]
        excess = max(stored_bytes, used) - int(SPILL_AT * min([self.bytes, *shares]))
        if excess > 0:
            trim_always()
        return excess

    @functools.cached_property
    def _groups(self) -> dict[Path, int]:
        """The limits that this process shares with others. One that the user chose is for this process alone."""
        return cgroups.memory_limits() if self._is_automatic else {}


def bytes_in(size: Any) -> float | None:
    """Return the bytes in a number or in text such as "4 GB"; None for anything else."""
    if isinstance(size, str) and (match := _SIZE.fullmatch(size)):
        digits, unit, is_binary = match.groups("")
        return float(float(digits) * (1024 if is_binary else 1000) ** _UNITS[unit.lower()])
    return number(size)


def _parse(limit: Any) -> int:
    size = bytes_in(limit)
    if size is None or not 1000 <= size < 2**63:
        raise InvalidConfig(
            f"memory_limit must be a number of bytes from 1,000 up, a size such as '4 GB', 'auto' or None, not {limit!r}",
            field="memory_limit",
        )
    return int(size)


def allowed_bytes() -> int:
    """Return the most memory that this process can use."""
    import psutil

    limits = [psutil.virtual_memory().total, *cgroups.memory_limits().values()]
    if sys.platform != "win32":
        import resource

        used = psutil.Process().memory_info()
        for kind, counted in (
            (resource.RLIMIT_AS, used.vms),
            (resource.RLIMIT_DATA, getattr(used, "data", 0)),
        ):
            if (soft := resource.getrlimit(kind)[0]) != resource.RLIM_INFINITY:
                # These limits also count address space that is reserved and never used, such as the stacks of threads.
                limits.append(soft - max(counted - used.rss, 0))
    return int(min(limits))


VALUES_PER_TASK: Final = 4
"""A task is assumed to need this multiple of the largest spilled value, for its inputs, temporaries and result."""


class Headroom:
    """Estimates how many tasks can run while results are spilled, since a task's own memory cannot be spilled."""

    def __init__(self) -> None:
        self._spilled: weakref.WeakSet[TemporaryValue] = weakref.WeakSet()
        self._most = math.inf
        self._stalled_until = -math.inf

    @contextlib.contextmanager
    def stall(self) -> Iterator[None]:
        """Mark a block during which tasks cannot store their results. Only one thread may be in it."""
        self._stalled_until = math.inf
        try:
            yield
        finally:
            self._stalled_until = time.perf_counter()

    def has_stalled(self, secs: float) -> bool:
        """Return whether tasks may have waited for the store in the last `secs`."""
        return time.perf_counter() - secs < self._stalled_until

    def note_spill(self, value: TemporaryValue, room_bytes: int) -> None:
        """Record a spilled value, and lower the estimate to the number of tasks that fit in `room_bytes`."""
        self._most = min(max(room_bytes // (VALUES_PER_TASK * value.size), 1), self.most_tasks())
        self._spilled.add(value)

    def most_tasks(self) -> float:
        """Return the number of tasks that fit, which is infinite unless a spilled value exists."""
        return self._most if self._spilled else math.inf
