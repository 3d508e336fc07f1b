"""Disks for the `stable` values of custom nodes; see `agentflow.core.custom_nodes.stable`.

After a restart a node reads the result of its durable writes, in order, and nothing of a write that was
not durable.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, Protocol

from agentflow.core.custom_nodes.stable import written
from agentflow.core.values.value_copies import alike
from agentflow.errors import InvalidConfig
from agentflow.serialization.pickling import dumps, unpack

__all__ = ["StableDisk", "StableMemory"]

_PICKLED: Final = "agentflow.stable/2"
"""The key under which format 2 stores the pickle of all values. Format 1 stores plain values directly."""


class StableMemory:
    """An in-memory disk, which survives simulated crashes.

    Examples
    --------
    >>> disk = StableMemory()
    >>> disk.save({"promised": (1, "a")})
    >>> disk.load()
    {'promised': (1, 'a')}
    """

    blocking = False

    def __init__(self) -> None:
        self._values: dict[Any, Any] = {}

    def __deepcopy__(self, memo: dict[int, Any]) -> StableMemory:
        # Written values are never modified, so they can be shared.
        clone = StableMemory()
        clone._values = self._values.copy()
        return clone

    def load(self) -> dict[Any, Any]:
        """Return the stored values."""
        return self._values.copy()

    def save(self, write: Mapping[Any, Any]) -> None:
        """Apply a write."""
        written(self._values, write)


class _Stable(Protocol):
    @property
    def blocking(self) -> bool: ...

    def load_stable(self) -> dict[str, Any]: ...

    def save_stable(self, values: Mapping[str, Any]) -> None: ...


class StableDisk:
    """Stores a node's `stable` values on an `agentflow.storage.Disk`.

    Plain data is stored as it is and anything else is pickled, so read only disks that you trust.

    Parameters
    ----------
    disk : agentflow.storage.Disk
        The disk; it is used through `load_stable` and `save_stable`.

    Examples
    --------
    >>> from agentflow.storage import MemoryDisk
    >>> disk = MemoryDisk()
    >>> StableDisk(disk).save({"promised": (1, "a")})
    >>> StableDisk(disk).load()
    {'promised': (1, 'a')}
    """

    def __init__(self, disk: _Stable) -> None:
        self.disk = disk
        self._values: dict[Any, Any] | None = None

    @property
    def blocking(self) -> bool:
        """Whether `save` waits for a device."""
        return self.disk.blocking

    def load(self) -> dict[Any, Any]:
        """Return the stored values."""
        kept: dict[Any, Any] = self.disk.load_stable()
        self._values = unpack(kept[_PICKLED]) if _PICKLED in kept else kept
        return self._values.copy()

    def save(self, write: Mapping[Any, Any]) -> None:
        """Apply a write. The underlying disk rewrites all values."""
        values = (self.load() if self._values is None else self._values).copy()
        written(values, write)
        self.disk.save_stable(values if _is_plain(values) else {_PICKLED: _pickled(values)})
        self._values = values


def _is_plain(values: Mapping[Any, Any]) -> bool:
    """Return whether the values survive a MessagePack round trip unchanged."""
    import msgspec

    try:
        return alike(msgspec.msgpack.decode(msgspec.msgpack.encode(values)), values)
    except Exception:
        return False


def _pickled(values: Mapping[Any, Any]) -> bytes:
    try:
        return dumps(values)
    except Exception:
        for key, value in values.items():
            try:
                dumps(value)
            except Exception as error:
                raise InvalidConfig(
                    f"stable value {key!r} cannot be stored: {type(error).__name__}: {error}", field=str(key)
                ) from error
        raise
