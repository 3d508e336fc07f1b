"""A value as an engine stores it: a pickle, with the data of its large arrays out of band.

The engine moves and spills a parcel without running any of the user's code, and without copying the arrays.

Invariant: what a reader does to its value is seen by no other reader.
"""

from __future__ import annotations

import contextlib
import hashlib
import pickle
import threading
import weakref
from collections.abc import Callable, Sequence
from typing import Any, Final, SupportsIndex

from agentflow.objects.copying import LARGE_ARRAY_BYTES
from agentflow.objects.shared_memory import ALIGNED, MANY_READERS, Pages
from agentflow.objects.value_files import Dumps, pickle_value, unpickle

_MAX_REREADS: Final = 16
"""A list is read an item at a time only if that unpickles at most this many times its size."""


class Parcel:
    """A pickled value. Any thread may read it; `_lock` guards its count of copies and its pages.

    Parameters
    ----------
    frames : sequence of buffers
        The pickle, followed by its buffers.
    length : int or None
        The number of items, if it is a list whose items can be read one by one.

    Examples
    --------
    >>> from agentflow.serialization.numpy_nan import plain_dumps
    >>> parcel = Parcel.of([[1], [2]], plain_dumps)
    >>> parcel.open().clear()
    >>> parcel.open(), parcel.item(1)
    ([[1], [2]], [2])
    """

    def __init__(self, frames: Sequence[Any], length: int | None = None) -> None:
        self._frames = [memoryview(each) for each in frames]
        self.size = sum(each.nbytes for each in self._frames)
        self.length = length
        self._copies = 0
        self._pages: Pages | None = None
        self._offsets: list[int] = []
        self._lock = threading.Lock()

    @classmethod
    def of(cls, value: Any, dumps: Dumps) -> Parcel:
        """Pickle a value. The parcel shares the memory of its large arrays."""
        pickled, buffers = pickle_value(value, dumps)
        parcel = cls([pickled, *buffers])
        if type(value) in (list, tuple) and len(pickled) * len(value) <= _MAX_REREADS * parcel.size:
            parcel.length = len(value)
        return parcel

    def __sizeof__(self) -> int:
        return self.size  # Dask places and spills values by this

    def __reduce_ex__(self, protocol: SupportsIndex) -> tuple[Any, ...]:
        wrap: Any = pickle.PickleBuffer if int(protocol) >= 5 else bytes
        return Parcel, (list(map(wrap, self._frames)), self.length)

    def as_pickle(self) -> bytes:
        """Return the pickle of a value that is too small to have buffers."""
        (pickled,) = self._frames
        return bytes(pickled)

    def digest(self) -> bytes:
        """Return a digest of the value's bytes."""
        return b"".join([hashlib.sha256(each).digest() for each in self._frames])

    def copy(self) -> Parcel:
        """Return a parcel with memory of its own."""
        return Parcel(list(map(bytes, self._frames)), self.length)

    def open(self, loads: Callable[..., Any] = unpickle) -> Any:
        """Return a private copy of the value."""
        pickled, *buffers = self._frames
        return loads(pickled, buffers=self._private(buffers))

    def item(self, at: int) -> Any:
        """Return a private copy of one item of a list."""
        pickled, *buffers = self._frames
        used = _used_by_item(pickled, buffers, at)
        own = [_copied(each) if number in used else each.toreadonly() for number, each in enumerate(buffers)]
        return unpickle(pickled, own)[at]

    def _private(self, buffers: list[memoryview]) -> list[memoryview]:
        """Return buffers that a reader may write to: copies for the first readers, and then copy-on-write maps."""
        with contextlib.suppress(OSError):  # without room for a file, or on Windows, every reader copies
            if (pages := self._pages_for_reader(buffers)) is not None:
                mapped = memoryview(pages.private()).cast("B")
                return [
                    mapped[at : at + each.nbytes] for at, each in zip(self._offsets, buffers, strict=True)
                ]
        return list(map(_copied, buffers))

    def _pages_for_reader(self, buffers: list[memoryview]) -> Pages | None:
        """Count a reader, and return a file with the buffers if they are large and have had many."""
        capacity = sum(each.nbytes + ALIGNED for each in buffers)
        with self._lock:
            self._copies += 1
            if self._copies == MANY_READERS + 1 and capacity >= LARGE_ARRAY_BYTES:
                pages = Pages.temporary(capacity)
                self._offsets = [pages.add(each.cast("B")) for each in buffers]
                self._pages = pages
            return self._pages


def _used_by_item(pickled: memoryview, buffers: list[memoryview], at: int) -> set[int]:
    """Return the positions of the buffers that stay alive if only one item of a list is kept."""
    if not buffers:
        return set()
    import numpy as np

    owners = [np.frombuffer(each.toreadonly(), np.uint8) for each in buffers]
    alive = weakref.WeakValueDictionary(enumerate(owners))
    _item = unpickle(pickled, [each.data for each in owners])[at]
    owners.clear()
    return set(alive)


def _copied(buffer: memoryview) -> memoryview:
    import numpy as np

    # NumPy asks for huge pages and releases the GIL, and `bytearray` does neither.
    return np.frombuffer(buffer, np.uint8).copy().data
