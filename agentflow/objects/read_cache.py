"""A per-process cache of values that were read from files."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, Generic, TypeVar

from agentflow._util.forks import free_in_children
from agentflow._util.sent_classes import Classes, classes_in_use

__all__ = ["REMEMBERED_BYTES", "Remembered"]

REMEMBERED_BYTES: Final = 1 << 28
"""The default size of a process's cache."""

_K = TypeVar("_K")
_V = TypeVar("_V")


class Remembered(Generic[_K, _V]):
    """A thread-safe LRU cache that is limited by the total size of its values.

    Parameters
    ----------
    bytes_at_most : int
        The size limit. The most recently used value is kept even if it is larger.
    """

    def __init__(self, bytes_at_most: int) -> None:
        self._at_most = bytes_at_most
        self._lock = free_in_children(threading.Lock())
        self._known: OrderedDict[_K, tuple[_V, int, Classes]] = OrderedDict()
        self._bytes = 0

    def __contains__(self, key: _K) -> bool:
        return key in self._known

    def get(self, key: _K) -> _V | None:
        """Return a cached value.

        Return None if it is missing, or was unpickled with other versions of the user's classes.
        """
        wanted = classes_in_use()
        with self._lock:
            if key not in self._known:
                return None
            self._known.move_to_end(key)
            value, _, classes = self._known[key]
        return value if wanted.items() <= classes.items() else None

    def add(self, key: _K, value: _V, size: int) -> None:
        """Add a value, evicting others if necessary."""
        with self._lock:
            self._drop(key)
            self._known[key] = value, size, classes_in_use()
            self._bytes += size
            while self._bytes > self._at_most and len(self._known) > 1:
                self._drop(next(iter(self._known)))

    def forget(self, key: _K) -> None:
        """Remove a value if it is cached."""
        if key in self._known:
            with self._lock:
                self._drop(key)

    def forget_where(self, is_outdated: Callable[[_K, int], bool]) -> None:
        """Remove the values for which `is_outdated(key, size)` is true."""
        with self._lock:
            for key in [key for key, (_, size, _) in self._known.items() if is_outdated(key, size)]:
                self._drop(key)

    def _drop(self, key: _K) -> None:
        self._bytes -= self._known.pop(key, (None, 0))[1]
