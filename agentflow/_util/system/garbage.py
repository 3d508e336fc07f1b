"""Pauses, observes and starts the cyclic garbage collector, and measures the memory in use."""

from __future__ import annotations

import functools
import gc
import math
import os
import threading
import time
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from agentflow._util.system.forks import free_in_children

GARBAGE_BYTES: Final = 64 << 20
"""This much garbage is worth a full collection."""

PAUSE_FACTOR: Final = 6
"""The next collection waits for this multiple of the time that the last one took."""

_FROZEN_BY_PYTHON: Final = 1000
"""Python 3.12 counts a few hundred immortal objects as frozen. `gc.freeze` finds over 4,000 in any program."""

_resuming: Final = free_in_children(threading.RLock())
"""Held to end a pause of the collector, and by the blocks during which none may end."""


class CyclicGarbage:
    """Starts a collection when much memory was left in reference cycles.

    Python counts objects, not bytes, so it can leave gigabytes in a few arrays uncollected.
    """

    def __init__(self) -> None:
        self.size_bytes = 0
        """The caller adds the size of what it has stopped referencing."""
        self._lowest_resident = math.inf
        self._paused_until = 0.0

    def collect_if_due(self) -> None:
        """Collect if there may be enough garbage, and the process has really grown."""
        # The process is measured early, or it would have to grow by as much again before the first collection.
        enough = GARBAGE_BYTES // 4 if self._lowest_resident == math.inf else GARBAGE_BYTES
        if self.size_bytes < enough or not gc.isenabled() or time.monotonic() < self._paused_until:
            return
        resident = _process(os.getpid()).memory_info().rss
        self._lowest_resident = min(self._lowest_resident, resident)
        if resident - self._lowest_resident < GARBAGE_BYTES:
            return  # the same objects were counted again and again, and are still in use
        began = time.thread_time()
        gc.collect()
        self.size_bytes = 0
        self._paused_until = time.monotonic() + PAUSE_FACTOR * (time.thread_time() - began)


@contextmanager
def gc_paused() -> Iterator[None]:
    """Pause automatic garbage collection in a block, by a threshold of zero.

    `gc.disable` could outlast the block: `dask.array` remembers that setting at its import, and restores it after each slice.

    If the blocks of two threads overlap, the pause ends with the one that began it, so that busy threads cannot put off
    every collection.

    Examples
    --------
    >>> with gc_paused():
    ...     gc.get_threshold()[0]
    0
    """
    threshold = gc.get_threshold()[0]
    try:
        # Without this test, another thread's pause could end just before this line, and ours never would.
        if threshold:
            gc.set_threshold(0)
        yield
    finally:
        if threshold:
            with _resuming:
                gc.set_threshold(threshold)


@contextmanager
def bulk_imports() -> Iterator[None]:
    """Spare the collector the objects that a block of our own imports creates. They are many, and are never garbage.

    They go straight to the oldest generation. The collector's settings and the program's frozen objects stay as they are.
    """
    is_automatic = gc.isenabled() and gc.get_threshold()[0] > 0
    if not is_automatic or gc.get_freeze_count() > _FROZEN_BY_PYTHON:
        yield
        return
    gc.collect(1)  # or the program's recent garbage would move too, and stay until a full collection
    with gc_paused():
        yield
        # Unlike a collection, this moves the objects without visiting them.
        gc.freeze()
        gc.unfreeze()


@contextmanager
def gc_kept_paused() -> Iterator[None]:
    """Pause automatic garbage collection for the whole of a brief block. Other threads wait to end their own pauses.

    Examples
    --------
    >>> with gc_kept_paused():
    ...     gc.get_threshold()[0]
    0
    """
    with _resuming, gc_paused():
        yield


class CollectionWatcher:
    """Tells a finalizer whether a collection is in progress, so that it knows if it may block.

    Its callback is in `gc.callbacks` until it is closed or dropped. It takes no lock, since the collector may drop it.

    Examples
    --------
    >>> CollectionWatcher().is_collecting()
    False
    """

    def __init__(self) -> None:
        latest = self._latest = ["stop"]

        def note(phase: str, _: object) -> None:
            latest[0] = phase

        gc.callbacks.append(note)
        self.close = weakref.finalize(self, gc.callbacks.remove, note)

    def is_collecting(self) -> bool:
        """Return whether a collection may be in progress."""
        return self._latest[0] == "start" or not self.close.alive


def private_bytes() -> int:
    """Return this process's resident memory, excluding mapped files, whose pages the system can evict."""
    used = _process(os.getpid()).memory_info()
    return int(used.rss - getattr(used, "shared", 0))


@functools.lru_cache(1)
def _process(pid: int) -> Any:
    """Return a `psutil.Process`, which takes longer to create than to query."""
    import psutil

    return psutil.Process(pid)
