"""A worker process's cache of the calls, snapshots and values that it has read from files."""

from __future__ import annotations

import functools
import os
from typing import Final

from agentflow.executors.worker_process import on_idle
from agentflow.objects.read_cache import ReadCache

CACHED_BYTES: Final = 1 << 28


@functools.cache
def file_cache() -> ReadCache[str, object]:
    """Return this process's cache, whose keys are the paths of the files."""
    cache: ReadCache[str, object] = ReadCache(CACHED_BYTES)
    on_idle(lambda: cache.forget_where(lambda path, size: True))
    return cache


def forget_deleted() -> None:
    """Free what was read from files that the program has deleted since."""
    file_cache().forget_where(lambda path, _: not os.path.exists(path))
