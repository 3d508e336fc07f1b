"""Reads the limits that Linux's control groups, of version 1 or 2, set for this process.

A limit may be on the process's own group or on any ancestor: a systemd unit, a user's slice, a batch job, a container.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final

ROOT: Final = Path("/")

_MEMORY_LIMITS: Final = ("memory.max", "memory.high", "memory.limit_in_bytes", "memory.soft_limit_in_bytes")
_UNLIMITED: Final = 1 << 62
"""Version 1 shows a larger number where version 2 shows "max"."""


def core_limits() -> Iterator[int]:
    """Yield the CPU quotas, rounded up to whole cores."""
    for group in _groups("cpu"):
        match _words(group, "cpu.max") or _words(group, "cpu.cfs_quota_us", "cpu.cfs_period_us"):
            case [quota, period] if quota.isdecimal():  # without a limit it is "max" or -1
                yield math.ceil(int(quota) / int(period))


def memory_limits() -> dict[Path, int]:
    """Return the memory limit of each group that has one, by the group's folder."""
    return {
        group: min(limits)
        for group in _groups("memory")
        if (limits := [int(word) for word in _words(group, *_MEMORY_LIMITS) if word.isdecimal()])
        and min(limits) < _UNLIMITED
    }


def used_bytes(group: Path) -> int:
    """Return a group's private and shared memory, tmpfs included. Cached files do not count: the system can evict them."""
    words = _words(group, "memory.stat")
    counters = dict(zip(words[::2], words[1::2], strict=False))
    # Version 1 has "shmem" too, but only its totals include the descendants.
    names = ("anon", "shmem") if "anon" in counters else ("total_rss", "total_shmem")
    return sum(int(counters.get(name, 0)) for name in names)


def _groups(controller: str) -> Iterator[Path]:
    """Yield the folders of this process's group and of its ancestors."""
    for line in _text(ROOT / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers or controller in controllers.split(","):
            mount = ROOT / "sys/fs/cgroup" / (controller if controllers else "")
            # In a container the mount point is the group itself, and the full path does not exist.
            group = PurePosixPath(path.lstrip("/"))
            yield from (mount / each for each in (group, *group.parents))


def _words(group: Path, *names: str) -> list[str]:
    return [word for name in names for word in _text(group / name).split()]


def _text(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8", errors="surrogateescape")
    except OSError:  # another system, the other version, or a group without this controller
        return ""
