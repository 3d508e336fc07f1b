"""Stored values, and the copies of them that readers get.

Law: a reader gets a value as it was when it was stored, and may change its copy. Storing costs one copy, except for large
arrays to which nothing else refers. Lending costs nothing for an immutable value, little for a DataFrame, and a copy for a
list or an array; the last reader of a result that is not kept gets the stored value itself.
"""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from itertools import chain
from typing import Any, Final

from agentflow.core.references import other_references
from agentflow.objects.arrays import LargeArray, PlacedArray, Storage, are_unshared, for_many, whole_array
from agentflow.objects.copy_objects import as_it_is
from agentflow.objects.copying import LARGE, Copying, Notes
from agentflow.objects.immutable import IMMUTABLE, is_flat
from agentflow.objects.sizes import size_bytes

SMALL_PART: Final = 1 << 16
"""From how many bytes on an array of a large value counts as large."""

MANY_TAKERS: Final = 4
MUCH: Final = 1 << 25
"""If more tasks than `MANY_TAKERS` take arrays of so many bytes together, they get them read-only."""

HUGE: Final = 1 << 26
"""From how many bytes on a copy for each of several readers would take too much memory."""


class Kept:
    """A stored value.

    Attributes
    ----------
    value : Any
        The value itself, which nobody may change.
    notes : dict or None
        How its parts are copied; None if readers can share the value.
    is_large : bool
        Whether its arrays are so large that many readers get them read-only.
    pinned : dict
        Objects in it that all readers share although they may change, by `id`.
    parts : sequence of Kept
        The stored values with which it shares memory. While it refers to them, `take` leaves them alone.

    Examples
    --------
    >>> mine = [3, 1, 2]
    >>> kept = keep(mine)
    >>> mine.clear()
    >>> kept.lend().sort()
    >>> kept.lend()
    [3, 1, 2]
    """

    __slots__ = ("_for_many", "is_large", "notes", "parts", "pinned", "value")

    def __init__(
        self,
        value: Any,
        notes: Notes | None = None,
        is_large: bool = False,
        pinned: dict[int, Any] | None = None,
        parts: Sequence[Kept] = (),
    ) -> None:
        self.value = value
        self.notes = notes
        self.is_large = is_large
        self.pinned = pinned
        self.parts = parts
        self._for_many: Notes | None = None

    def lend(self) -> Any:
        """Return a copy that the caller may change."""
        return self.value if self.notes is None else Copying((self.notes,)).copy_all(self.value)

    def notes_for_many(self) -> Notes | None:
        """How its parts are copied for one of many readers: large arrays are read-only."""
        if self.is_large and self._for_many is None:
            self._for_many = for_many(self.notes or {})
        return self._for_many if self.is_large else self.notes

    @property
    def is_separate(self) -> bool:
        """Whether it shares no memory with another stored value, a read-only view or a file."""
        ways = (way for _, way in (self.notes or {}).values())
        return not (self.parts or self._for_many or any(type(way) is PlacedArray for way in ways))


def take(box: list[Kept]) -> Kept | None:
    """Give the last reader of a stored value the value itself; None if anybody but the list still uses it.

    Examples
    --------
    >>> box = [keep([1, 2])]
    >>> take(box).lend() is box[0].value
    True
    >>> reading = box[0]
    >>> take(box) is None
    True
    """
    if other_references(box) or not box[0].is_separate:
        return None
    return Kept(box[0].value)


class Result:
    """What a task returned, on its way to the store. Whoever makes one keeps no reference to the value.

    Parameters
    ----------
    value : Any
        The result.
    count_readers : callable
        Returns how many tasks take it; called only for a large value.
    """

    __slots__ = ("count_readers", "value")

    def __init__(self, value: Any, count_readers: Callable[[], int] = int) -> None:
        self.value = value
        self.count_readers = count_readers

    def keep(self, size: int) -> Kept:
        """Store the value, without copying large arrays to which nothing else refers; `value` is None afterwards."""
        if size < 16 * SMALL_PART:
            return _keep(self._pop(), LARGE, Storage.COPY)[0]
        readers = self.count_readers() if size >= LARGE else 0
        # Writing to a file costs about as much as four copies, and saves each reader's copy.
        if size < MUCH if readers > MANY_TAKERS else readers > 1 and size >= HUGE:
            return keep(self._pop(), size)
        # The value is taken apart first, and dropped. Arrays that anybody else can reach still have references then.
        kept, views = _keep(self._pop(), SMALL_PART, Storage.VIEW)
        if not are_unshared(views):
            return _keep(kept.value, SMALL_PART, Storage.COPY)[0]
        if views and kept.value is views[0]:
            assert kept.notes is not None
            kept.value = whole_array(kept.value, kept.notes)
        return kept

    def _pop(self) -> Any:
        value, self.value = self.value, None
        return value


def keep(value: Any, size: int = 0) -> Kept:
    """Store a value as it is now, for any number of readers.

    Parameters
    ----------
    value : Any
        The value; its owner may change it afterwards.
    size : int
        About how many bytes it holds, if that is known.

    Raises
    ------
    Unpicklable
        If it can be read only once, as a generator: a second reader would get nothing.
    """
    return _keep(value, large_from(size), Storage.PAGES)[0]


def _keep(value: Any, large_from: int, storage: Storage) -> tuple[Kept, list[Any]]:
    """Store a value; also return the views of its arrays that were not copied."""
    if type(value) in IMMUTABLE:
        return Kept(value), []
    notes: Notes = {}
    copying = Copying(notes=notes)
    copying.large_from, copying.storage = large_from, storage
    made = copying.copy_all(value)
    if made is value:
        return Kept(value, pinned=copying.pinned), []
    copying.finish()
    return Kept(made, notes, copying.large_bytes >= MUCH, copying.pinned), copying.views


def large_from(size: int) -> int:
    """From how many bytes on an array of a value of this size counts as large."""
    return SMALL_PART if size >= LARGE else LARGE


def together(parts: Iterable[Kept], join: Callable[[list[Any]], Any]) -> Kept:
    """Join stored values into one, without a copy."""
    parts = list(parts)
    notes: Notes = {}
    pinned: dict[int, Any] = {}
    for part in parts:
        notes.update(part.notes or {})
        pinned.update(part.pinned or {})
    is_large = any(part.is_large for part in parts)
    shared = [part for part in parts if type(part.value) not in IMMUTABLE]
    return Kept(join([part.value for part in parts]), notes, is_large, pinned, shared)


class Loan(Copying):
    """One copy of several stored values: a call's arguments, and the results of other tasks."""

    def borrow(self, kept: Kept, *, is_for_many: bool = False) -> Any:
        """Return a stored value to put among the arguments, which `copy_all` then copies."""
        value = self.keep_alive(kept).value  # `take` must see that it is being copied
        notes = kept.notes_for_many() if is_for_many else kept.notes
        if notes is not None:
            self.known.append(notes)
        elif type(value) not in IMMUTABLE:
            self.own(value)
        return value


class ValueKeeper:
    """Stores several values together: a part that they share is stored once.

    Attributes
    ----------
    notes : dict
        How their parts are copied; complete after `done`.
    """

    def __init__(self) -> None:
        self.notes: Notes = {}
        self._copying = Copying(notes=self.notes)
        self._copying.once = []

    def keep(self, value: Any) -> Any:
        """Copy a value; return an immutable one itself."""
        copying = self._copying
        if id(value) not in copying.memo and not is_flat(value):
            copying.large_from = large_from(size_bytes(value))
        return copying.copy_all(value)

    def share(self, value: Any) -> None:
        """Share an object with all readers, wherever it stands."""
        self._copying.own(value)
        self._copying.note(value, as_it_is)

    def take_once(self) -> list[Any]:
        """Return the values that can be read only once, of those stored since the last call."""
        once, self._copying.once = self._copying.once or [], []
        return once

    def done(self, takers: Iterable[Iterable[Any]]) -> None:
        """Complete the notes.

        Parameters
        ----------
        takers : iterable
            The values that each reader takes: large arrays with many readers are lent read-only.
        """
        self._copying.finish()
        if self._copying.large_bytes < MUCH:
            return
        counts = Counter(chain.from_iterable(self._placed_in(each) for each in takers))
        many = {at: self.notes[at] for at, count in counts.items() if count > MANY_TAKERS}
        self.notes.update(for_many(many))

    def _placed_in(self, values: Iterable[Any]) -> set[int]:
        """Find the large arrays in some of the values."""
        found, seen, waiting = set(), set(), list(values)
        while waiting:
            each = waiting.pop()
            if type(each) in IMMUTABLE or isinstance(each, type) or id(each) in seen:
                continue
            seen.add(id(each))
            noted = self.notes.get(id(each))
            if noted is None:
                waiting += gc.get_referents(each)
            elif isinstance(noted[1], LargeArray):
                found.add(id(each))
        return found
