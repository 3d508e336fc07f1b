"""The interface of a store of values.

Law: a store returns what was put in, or raises `ObjectLost`. It never returns None for a value that it does not
hold: None is a value.
"""

from __future__ import annotations

from typing import Any, Protocol, TypeAlias, runtime_checkable

import msgspec

from agentflow.errors import ObjectLost, StorageFailed
from agentflow.objects.lending import Kept

Key: TypeAlias = str | tuple[str | int, ...]


class StoreUnavailable(StorageFailed):
    """The service or folder that holds the values cannot be reached; they may still be there."""


class StoreStats(msgspec.Struct, frozen=True):
    """What a store holds and has done."""

    count: int = 0
    bytes: int = 0
    puts: int = 0
    gets: int = 0
    deletes: int = 0
    lost: int = 0
    """How often a value was read that was not there."""


@runtime_checkable
class ObjectStore(Protocol):
    """A store of values. Any thread may call it."""

    def put(self, key: Key, value: Any, size: int | None = None) -> int:
        """Store a value, replacing any under this key; return its size in bytes, measured or given.

        Of a `Kept`, a `Result` or a `TemporaryValue` its value is stored.
        """
        ...

    def get(self, key: Key) -> Any:
        """Return the value, as the caller's own; raise `ObjectLost` if it is not there."""
        ...

    def kept(self, key: Key) -> Kept:
        """Return the stored value itself, which nobody may change; raise `ObjectLost` if it is not there."""
        ...

    def take(self, key: Key) -> Kept:
        """Return the value as `kept` does, to its last reader: the store may drop it to save a copy."""
        ...

    def delete(self, key: Key) -> bool:
        """Forget the value; return whether there was one."""
        ...

    def __contains__(self, key: Key) -> bool: ...

    def stats(self) -> StoreStats:
        """Return counts and sizes."""
        ...


def is_irreplaceable(key: Key) -> bool:
    """Return whether a key names functions and arguments, which unlike results cannot be computed again."""
    return key[0] == "payload"


def is_intact(store: ObjectStore, key: Key) -> bool:
    """Return whether a store has a value as it was written; a store of files reads all of it to answer."""
    return bool(getattr(store, "is_intact", store.__contains__)(key))


def lost(key: Key, fact: str = "is not in the store") -> ObjectLost:
    """Make the error for a value that is not there."""
    name = key if isinstance(key, str) else " ".join(map(str, key))
    if is_irreplaceable(key):
        return ObjectLost(
            f"the run's file of functions and arguments ({name}) {fact}; submit the work again", key=key
        )
    return ObjectLost(f"the value of {name} {fact}; run what made it again", key=key)
