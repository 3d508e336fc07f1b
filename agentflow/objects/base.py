"""The interface of an object store, and the errors and helpers that all stores share.

Invariant: a store returns the value that was put, or raises `ObjectLost`. None is an ordinary value and never
means "missing".
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from hashlib import blake2b
from typing import Any, Final, Protocol, TypeAlias, TypeVar, runtime_checkable
from urllib.parse import quote

import msgspec

from agentflow.errors import ObjectLost, StorageFailed
from agentflow.objects.engine_values import EngineParts, EngineValue
from agentflow.objects.lending import StoredValue
from agentflow.objects.scratch import Scratch
from agentflow.objects.temporary_values import TemporaryValue
from agentflow.objects.value_files import Damaged

Key: TypeAlias = str | tuple[str | int, ...]

_T = TypeVar("_T")

UNREAD: Final = object()
"""Stands for a result that `ObjectStore.get_small` leaves to `get`."""

_MAX_NAME_CHARS: Final = 200


class StoreUnavailable(StorageFailed):
    """The service or folder that holds the values is unreachable. The values may still exist."""


class Reference:
    """A placeholder for a value in a pickled call. Unpickling it calls `read(*args)`, which returns the value."""

    def __init__(self, read: Callable[..., Any], *args: Any) -> None:
        self._reduced = read, args

    def __reduce__(self) -> tuple[Any, ...]:
        return self._reduced


class StoreStats(msgspec.Struct, frozen=True):
    """The contents of a store."""

    count: int = 0
    bytes: int = 0


@runtime_checkable
class ObjectStore(Protocol):
    """A thread-safe store of values. A store inherits from it to get the methods that have a default."""

    scratch: Scratch
    """The folder for temporary files, such as those that carry values to worker processes."""

    groups_small: bool = False
    """Whether `put_small` is so fast that a batch should collect its small results for it."""

    holds_engine_values: bool = False
    """Whether `put` accepts an `EngineValue` or `EngineParts`, which only this process can read."""

    def put(self, key: Key, value: Any, size: int | None = None) -> int:
        """Store a value, replacing any with the same key, and return its size in bytes.

        A `StoredValue`, `Result` or `TemporaryValue` is unwrapped. If `size` is given, a store may use it
        instead of measuring.
        """
        ...

    def get(self, key: Key) -> Any:
        """Return a private copy of a value, or raise `ObjectLost`."""
        ...

    def kept(self, key: Key) -> StoredValue:
        """Return the stored value without copying it, or raise `ObjectLost`. The caller must not modify it."""
        ...

    def delete(self, key: Key) -> bool:
        """Remove a value, and return whether it existed."""
        ...

    def __contains__(self, key: Key) -> bool: ...

    def size(self, key: Key) -> int:
        """Return the size of a value in bytes without reading it, or raise `ObjectLost`."""
        ...

    def stats(self) -> StoreStats:
        """Return counts and sizes."""
        ...

    def forget(self, key: Key) -> None:
        """Mark a value as lost after a reader found it missing or damaged."""
        ...

    def put_small(
        self, attempts: Sequence[int], values: Sequence[Any], sizes: Sequence[int]
    ) -> Sequence[int] | None:
        """Store the results of attempts, as `ResultPickler.take` returned them, and return their sizes in the store.

        None means that nothing was stored, and that each needs `put`.
        """
        return None

    def get_small(self, attempts: Sequence[int]) -> list[Any]:
        """Return private copies of those attempts' results that are cheaper to read together, and `UNREAD` for the rest."""
        return [UNREAD] * len(attempts)

    def delete_results(self, attempts: Collection[int]) -> None:
        """Remove those results of distinct attempts that exist."""
        for attempt in attempts:
            self.delete(("value", attempt))

    def is_intact(self, key: Key) -> bool:
        """Return whether a value exists and is undamaged. A shared store reads the whole file to check."""
        return key in self

    def peek(self, key: Key) -> StoredValue | None:
        """Return the stored value if that needs no file or network access, and otherwise None."""
        return None

    def reference(self, key: Key) -> Reference | None:
        """Return a reference that another process can resolve, or None if the value itself must be sent."""
        return None

    def on_engine(self, key: Key) -> EngineValue | EngineParts | None:
        """Return a value that is on Dask or Ray without fetching it, and None for any other."""
        return None

    def derived(self, key: Key) -> dict[object, Any]:
        """Return a cache for other forms of a value. A store may retain it for as long as it has the value."""
        return {}

    def shipped(self, key: Key, ship: Callable[[Any], _T]) -> _T | TemporaryValue:
        """Return a value for a process on this machine, or raise `ObjectLost`.

        That is a file which already holds it, or the result of `ship` for its reference or for the value.
        `ship` must not modify the value, and a store may cache its result.
        """
        return ship(self.reference(key) or self.kept(key).value)

    def close(self) -> None:
        """Delete the files that only this process uses."""
        self.scratch.close()


def is_irreplaceable(key: Key) -> bool:
    """Return whether a key is for a run's functions and arguments, which unlike results cannot be recomputed."""
    return key[0] == "payload"


def lost(key: Key, fact: str = "is not in the store") -> ObjectLost:
    """Return the error for a missing value."""
    name = key if isinstance(key, str) else " ".join(map(str, key))
    if is_irreplaceable(key):
        return ObjectLost(
            f"the run's file of functions and arguments ({name}) {fact}; submit the work again", key=key
        )
    return ObjectLost(f"the value of {name} {fact}; run what made it again", key=key)


def unreadable(key: Key, error: FileNotFoundError | Damaged) -> ObjectLost:
    """Return the error for a value whose file is missing or damaged."""
    return lost(key, f"is damaged: {error}") if isinstance(error, Damaged) else lost(key)


def file_name(key: Key) -> str:
    """Return a file name for a key, escaped so that it is valid on every file system.

    Examples
    --------
    >>> file_name(("value", 7)), file_name("../x")
    ('value-7', '%2E%2E%2Fx')
    """
    name = quote(key if isinstance(key, str) else "-".join(map(str, key)), safe="")
    if len(name) > _MAX_NAME_CHARS:
        name = f"{name[:_MAX_NAME_CHARS]}~{blake2b(name.encode(), digest_size=16).hexdigest()}"
    return name.replace(".", "%2E")
