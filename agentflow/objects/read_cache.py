"""A per-process cache of values that were read from files."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, Generic, TypeVar

from agentflow._util.system.forks import free_in_children
from agentflow.serialization.sent_classes import Classes, classes_in_use

CACHE_BYTES: Final = 1 << 28
"""The default size of a process's cache."""

_K = TypeVar("_K")
_V = TypeVar("_V")


class ReadCache(Generic[_K, _V]):
    """A thread-safe LRU cache that is limited by the total size of its values.

    Parameters
    ----------
    max_bytes : int
        The size limit. The most recently used value is kept even if it is larger.
    """

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._lock = free_in_children(threading.Lock())
        self._entries: OrderedDict[_K, tuple[_V, int, Classes]] = OrderedDict()
        self._unchecked: OrderedDict[_K, None] = OrderedDict()
        """The same keys, in the order in which `forget_some` checks them."""
        self._bytes = 0

    def __contains__(self, key: _K) -> bool:
        return key in self._entries

    def get(self, key: _K) -> _V | None:
        """Return a cached value.

        Return None if it is missing, or was unpickled with other versions of the user's classes.
        """
        wanted = classes_in_use()
        with self._lock:
            if key not in self._entries:
                return None
            self._entries.move_to_end(key)
            value, _, classes = self._entries[key]
        return value if wanted.items() <= classes.items() else None

    def add(self, key: _K, value: _V, size: int) -> None:
        """Add a value, evicting others if necessary."""
        with self._lock:
            self._drop(key)
            self._entries[key] = value, size, classes_in_use()
            self._unchecked[key] = None
            self._bytes += size
            while self._bytes > self._max_bytes and len(self._entries) > 1:
                self._drop(next(iter(self._entries)))

    def forget(self, key: _K) -> None:
        """Remove a value if it is cached."""
        if key in self._entries:
            with self._lock:
                self._drop(key)

    def forget_where(self, is_outdated: Callable[[_K, int], bool]) -> None:
        """Remove the values for which `is_outdated(key, size)` is true."""
        with self._lock:
            for key in [key for key, (_, size, _) in self._entries.items() if is_outdated(key, size)]:
                self._drop(key)

    def forget_some(self, is_outdated: Callable[[_K], bool], max_kept: int) -> None:
        """Remove outdated values until `max_kept` others have been met. The next call continues from there."""
        with self._lock:
            for _ in range(len(self._unchecked)):
                key = next(iter(self._unchecked))
                if is_outdated(key):
                    self._drop(key)
                    continue
                self._unchecked.move_to_end(key)
                max_kept -= 1
                if not max_kept:
                    return

    def _drop(self, key: _K) -> None:
        self._unchecked.pop(key, None)
        self._bytes -= self._entries.pop(key, (None, 0))[1]
