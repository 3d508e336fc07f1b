"""Disks for what nodes with callbacks keep: see `agentflow.core.stable`.

Law: what a node is given back is what it wrote, in the order of its writes, and nothing of a write that was not
durable.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final, Protocol

from agentflow.core.stable import written
from agentflow.core.value_copies import alike
from agentflow.errors import InvalidConfig
from agentflow.executors.pickling import dumps, unpack

__all__ = ["StableDisk", "StableMemory"]

_PICKLED: Final = "agentflow.stable/2"
"""The key of format 2: the pickle of all values. Format 1 is the values themselves, which are plain data then."""


class StableMemory:
    """A disk that lasts as long as this object.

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
        # Nobody changes what was written.
        twin = StableMemory()
        twin._values = self._values.copy()
        return twin

    def load(self) -> dict[Any, Any]:
        """Return the values kept."""
        return self._values.copy()

    def save(self, write: Mapping[Any, Any]) -> None:
        """Keep what changed."""
        written(self._values, write)


class _Stable(Protocol):
    @property
    def blocking(self) -> bool: ...

    def load_stable(self) -> dict[str, Any]: ...

    def save_stable(self, values: Mapping[str, Any]) -> None: ...


class StableDisk:
    """The part of a master's disk that keeps the `stable` values of a node with callbacks.

    Plain data is kept as such, anything else pickled: so read only disks that you trust.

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
        """Return the values kept."""
        kept: dict[Any, Any] = self.disk.load_stable()
        self._values = unpack(kept[_PICKLED]) if _PICKLED in kept else kept
        return self._values.copy()

    def save(self, write: Mapping[Any, Any]) -> None:
        """Keep what changed; the disk takes all values together."""
        values = (self.load() if self._values is None else self._values).copy()
        written(values, write)
        self.disk.save_stable(values if _is_plain(values) else {_PICKLED: _pickled(values)})
        self._values = values


def _is_plain(values: Mapping[Any, Any]) -> bool:
    """Say whether MessagePack gives these back as they are."""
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
