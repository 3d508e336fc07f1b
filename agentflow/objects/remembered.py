"""A process's cache of values that lie elsewhere, so that it reads each once."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable
from typing import Generic, TypeVar

from agentflow._util.forks import free_in_children
from agentflow._util.sent_classes import Classes, classes_in_use

__all__ = ["Remembered"]

_K = TypeVar("_K")
_V = TypeVar("_V")


class Remembered(Generic[_K, _V]):
    """The values that were read last, up to so many bytes; any thread may use it.

    Parameters
    ----------
    bytes_at_most : int
        Their sizes together. The one that was read last stays, however large it is.
    """

    def __init__(self, bytes_at_most: int) -> None:
        self._at_most = bytes_at_most
        self._lock = free_in_children(threading.Lock())
        self._known: OrderedDict[_K, tuple[_V, int, Classes]] = OrderedDict()
        self._bytes = 0

    def __contains__(self, key: _K) -> bool:
        return key in self._known

    def get(self, key: _K) -> _V | None:
        """Return the value; None if it is not remembered, or was read for a call with other classes of the notebook."""
        wanted = classes_in_use()
        with self._lock:
            if key not in self._known:
                return None
            self._known.move_to_end(key)
            value, _, classes = self._known[key]
        return value if wanted.items() <= classes.items() else None

    def add(self, key: _K, value: _V, size: int) -> None:
        """Remember a value."""
        with self._lock:
            self._drop(key)
            self._known[key] = value, size, classes_in_use()
            self._bytes += size
            while self._bytes > self._at_most and len(self._known) > 1:
                self._drop(next(iter(self._known)))

    def forget(self, key: _K) -> None:
        """Remember it no more."""
        if key in self._known:
            with self._lock:
                self._drop(key)

    def forget_where(self, is_outdated: Callable[[_K, int], bool]) -> None:
        """Forget the values for whose key and size a function returns true."""
        with self._lock:
            for key in [key for key, (_, size, _) in self._known.items() if is_outdated(key, size)]:
                self._drop(key)

    def _drop(self, key: _K) -> None:
        self._bytes -= self._known.pop(key, (None, 0))[1]
