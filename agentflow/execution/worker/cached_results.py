"""Reads the results that are references to a cache.

Any run may receive one from another run, also if it has no cache itself.
"""

from __future__ import annotations

from typing import Any

import msgspec

from agentflow.core.control.commands import FIRST_CACHED
from agentflow.ids import AttemptId
from agentflow.objects.base import ObjectStore
from agentflow.objects.lending import StoredValue, keep
from agentflow.objects.read_cache import CACHE_BYTES, ReadCache


class CachedResult(msgspec.Struct, frozen=True, array_like=True):
    """Stands in the object store for a result that is in a cache. `cache.values.CachedValue` implements it."""

    def load(self, attempt: AttemptId) -> Any:
        """Return a private copy of the value, which is that of `attempt`, or raise `ObjectLost`."""
        raise NotImplementedError

    def put(self, objects: ObjectStore, attempt: AttemptId) -> int:
        """Store this as the value of an attempt, and return its size in the store."""
        raise NotImplementedError

    def is_evicted(self) -> bool:
        """Return whether the value has left the cache."""
        raise NotImplementedError


def is_cached(value: Any) -> bool:
    """Return whether a stored value is a `CachedResult`. Unlike `isinstance`, this runs none of the user's code."""
    return issubclass(type(value), CachedResult)


def loaded(value: Any, attempt: AttemptId) -> Any:
    """Return the value that the object store's value of an attempt stands for."""
    return value.load(attempt) if is_cached(value) else value


def is_evicted(objects: ObjectStore, attempt: AttemptId) -> bool:
    """Return whether a value was found in the cache at submission, and has left it since."""
    if attempt < FIRST_CACHED or ("value", attempt) not in objects:
        return False
    value = objects.kept(("value", attempt)).value
    # It may have been loaded before it was sent to an engine.
    return is_cached(value) and value.is_evicted()


class Loader:
    """Loads cached values for tasks. One that is asked for a second time is kept, since more readers may follow.

    Task threads share it; its `ReadCache` has a lock.
    """

    def __init__(self) -> None:
        self._recent: ReadCache[AttemptId, StoredValue | bool] = ReadCache(CACHE_BYTES)

    def load(self, value: Any, attempt: AttemptId) -> StoredValue:
        """Return the value of a `CachedResult` in the form of `ObjectStore.kept`, or raise `ObjectLost`."""
        known = self._recent.get(attempt)
        if isinstance(known, StoredValue):
            return known
        if known is None:  # the first request is only noted
            self._recent.add(attempt, True, CACHE_BYTES >> 10)
            return StoredValue(value.load(attempt))
        kept = keep(value.load(attempt), value.size)
        self._recent.add(attempt, kept, value.size)
        return kept

    def clear(self) -> None:
        """Free the values that are kept."""
        self._recent.forget_where(lambda *_: True)
