"""Makes the allocators of this process return freed memory to the operating system.

glibc and Arrow keep it for the thread that allocated it, so deleting or spilling a value may free nothing. Other C libraries
are left alone.
"""

from __future__ import annotations

import ctypes
import functools
import sys
from typing import Any, Final

from agentflow.objects.upkeep import Upkeep

MANY_OBJECTS: Final = 200_000
"""Once this many of Python's objects have been freed, so have the lists and dicts that held them."""

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3


def trim() -> None:
    """Return what is free, and change no setting. This may take tenths of a second, so the loop must not call it."""
    arrow: Any = sys.modules.get("pyarrow")
    # Another thread may be in the middle of importing it.
    if hasattr(arrow, "allocate_buffer") and hasattr(arrow, "default_memory_pool"):
        arrow.allocate_buffer(1)  # mimalloc ignores a request from a thread that has never allocated
        arrow.default_memory_pool().release_unused()
    if libc := _glibc():
        libc.malloc_trim(ctypes.c_size_t(0))


class Trimmer:
    """Calls `trim`, on a thread of its own, when the process has freed many objects. One thread owns it."""

    def __init__(self) -> None:
        self._most_objects = 0
        self._upkeep = Upkeep("agentflow-trim")

    def check(self) -> None:
        """Compare the number of objects with the highest since the last trim."""
        objects = sys.getallocatedblocks()
        if self._most_objects - objects >= MANY_OBJECTS:
            self._most_objects = objects
            self._upkeep.request(trim)
        self._most_objects = max(self._most_objects, objects)


@functools.cache
def trim_always() -> None:
    """Configure glibc to return memory as soon as it is freed, as Dask's workers do. This cannot be undone."""
    if libc := _glibc():
        libc.mallopt(_M_MMAP_THRESHOLD, 1 << 20)
        libc.mallopt(_M_TRIM_THRESHOLD, 1 << 21)
    trim()


@functools.cache
def _glibc() -> ctypes.CDLL | None:
    libc = ctypes.CDLL(None) if sys.platform == "linux" else None
    return libc if hasattr(libc, "malloc_trim") else None
