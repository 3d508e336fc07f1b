"""Pauses and observes the cyclic garbage collector."""

from __future__ import annotations

import functools
import gc
from collections.abc import Callable, Iterator
from contextlib import contextmanager

__all__ = ["collection_watcher", "gc_paused"]


@contextmanager
def gc_paused() -> Iterator[None]:
    """Disable automatic garbage collection in a block, then restore the previous setting.

    Examples
    --------
    >>> with gc_paused():
    ...     gc.isenabled()
    False
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


@functools.cache
def collection_watcher() -> Callable[[], bool]:
    """Return a function that tells whether a collection is in progress, so that a finalizer knows if it may block.

    Examples
    --------
    >>> collection_watcher()()
    False
    """
    latest = ["stop"]

    def note(phase: str, _: object) -> None:
        latest[0] = phase

    gc.callbacks.append(note)
    return lambda: latest[0] == "start"
