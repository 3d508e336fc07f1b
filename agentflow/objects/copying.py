"""Copies of values, as deep as they must be and no deeper.

Law: a change made in place to a copy shows neither in the value nor in another copy. What two parts of a value share,
their copies share. A value that cannot change is handed on as it is, and so is one that cannot be copied: a lock, a
socket, a connection, and any object that holds one, as a whole.

`copy.deepcopy` does the same, but slower: here C code copies plain containers of immutable values. `copy_containers`,
`copy_objects` and `arrays` hold the ways of copying, one function a type.
"""

from __future__ import annotations

import enum
import io
import sys
import threading
from collections.abc import Callable, Collection, Iterable
from itertools import chain
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from agentflow._util.forks import free_in_children
from agentflow.objects.arrays import Storage, way_of, way_of_subclass
from agentflow.objects.copy_containers import CONTAINER_WAYS, rows_of_dict, rows_of_list
from agentflow.objects.copy_objects import copy_by_parts, copy_object, is_read_once, pinned, read_once
from agentflow.objects.immutable import IMMUTABLE

if TYPE_CHECKING:
    from agentflow.objects.shared_memory import Pages

LARGE: Final = 1 << 23
"""From how many bytes on an array is worth lending without a copy."""

DEEP: Final = 15_000
"""How many calls deep a copy may go: a thread's stack has room for several times as many. What lies deeper is shared."""

_deep: Final = free_in_children(threading.Lock())

Way: TypeAlias = "Callable[[Copying, Any], Any]"
"""Copies a value as part of a `Copying`."""

Notes: TypeAlias = dict[int, tuple[Any, Way]]
"""How parts of a kept value are copied, by `id`. The part stands beside it, so that no other can get its id."""

_WAYS: Final[dict[type, Way]] = dict(CONTAINER_WAYS)
_BUFFERS: Final = (io.BytesIO, io.StringIO)


class Copying:
    """One copy of one or of several values: the same part stands for the same copy in all of them.

    Parameters
    ----------
    known : iterable of dict
        What was noted when the values were kept.
    notes : dict, optional
        Where to note how the copies can be copied again.

    Attributes
    ----------
    large_from, storage
        With `notes`: arrays of so many bytes are stored in this way.
    large_bytes : int
        How many bytes these arrays have together.
    views : list
        Those of them that were not copied.
    pinned : dict
        The objects that are shared although they may change, by `id`.
    once : list or None
        Collects what can be read only once; without it such a value is refused.

    Examples
    --------
    >>> row = {"name": "a"}
    >>> one, other = Copying().copy([row, row])
    >>> one is other, one is row
    (True, False)
    """

    def __init__(self, known: Iterable[Notes | None] = (), notes: Notes | None = None) -> None:
        self.memo: dict[int, Any] = {}
        self.known = [each for each in known if each]
        self.notes = notes
        self.large_from = LARGE
        self.storage = Storage.PAGES
        self.large_bytes = 0
        self.pages: list[Pages] = []
        self.views: list[Any] = []
        self.pinned: dict[int, Any] = {}
        self.maps: dict[int, Any] = {}
        self.once: list[Any] | None = None
        self._alive: list[Any] = []
        self._is_inside = False
        self._is_opaque = False
        self._again: set[int] = set()
        self._tables: list[Any] = []

    def copy(self, value: Any) -> Any:
        """Copy a value."""
        kind = type(value)
        if kind in IMMUTABLE:
            return value
        made = self.memo.get(id(value), self)
        if made is not self:
            if self.notes is not None:
                self._again.add(id(made))
            return made
        for notes in self.known:
            noted = notes.get(id(value))
            if noted is not None:
                made = self.memo[id(value)] = noted[1](self, value)
                return made
        return (_WAYS.get(kind) or _way_of(kind))(self, value)

    def copy_all(self, value: Any) -> Any:
        """Copy a whole value, also one that is nested deeper than Python's recursion limit."""
        begun = len(self.memo)
        try:
            return self.copy(value)
        except RecursionError:
            pass
        with _deep:
            limit = sys.getrecursionlimit()
            sys.setrecursionlimit(max(limit, DEEP))
            try:
                self._forget(begun)
                return self.copy(value)
            except RecursionError:
                self._forget(begun)
                return self.own(value)
            finally:
                sys.setrecursionlimit(limit)

    def _forget(self, begun: int) -> None:
        """Forget what was copied since the memo had so many entries."""
        while len(self.memo) > begun:
            self.memo.popitem()

    def own(self, value: Any) -> Any:
        """Take a value that is the reader's own already: it is not copied again."""
        self.memo[id(value)] = value
        return pinned(self, value)

    def note(self, made: Any, way: Way) -> None:
        """Note how a copy is copied again, if notes are wanted."""
        if self.notes is not None:
            self.notes[id(made)] = (made, way)

    def finish(self) -> None:
        """Note which tables can be copied row by row: those whose rows stand nowhere else."""
        for table in self._tables:
            rows = table.values() if type(table) is dict else table
            if not self._is_opaque and self._again.isdisjoint(map(id, rows)):
                self.note(table, rows_of_dict if type(table) is dict else rows_of_list)
        self._tables.clear()

    def whole(self, value: Any, way: Way) -> Any:
        """Copy an object with everything in it, or hand it on as it is if a part of it cannot be copied."""
        if self._is_inside:
            return way(self, value)
        self._is_inside, begun = True, len(self.memo)
        try:
            return way(self, value)
        except (MemoryError, RecursionError):
            raise
        except Exception:
            self._forget(begun)
        finally:
            self._is_inside = False
        if is_read_once(value):
            if self.once is None:
                raise read_once(value)
            self.once.append(value)
            return value
        return self.own(value)

    def keep_alive(self, value: Any) -> Any:
        """Keep what exists only for this copy until it is done: another object must not get its id."""
        self._alive.append(value)
        return value

    def look_away(self) -> None:
        """Note that an object copies its parts itself, and may copy again what was copied here."""
        self._is_opaque = True

    def rows(self, rows: Collection[Any]) -> list[Any] | None:
        """Copy the rows of a table, if each is a plain dict or list of its own."""
        kinds = set(map(type, rows))
        if kinds == {dict}:
            is_immutable = all(IMMUTABLE.issuperset(map(type, chain(row, row.values()))) for row in rows)
        else:
            is_immutable = kinds == {list} and all(IMMUTABLE.issuperset(map(type, row)) for row in rows)
        ids = list(map(id, rows))
        if not is_immutable or len(set(ids)) < len(ids) or not self.memo.keys().isdisjoint(ids):
            return None
        made = [row.copy() for row in rows]
        self.memo.update(zip(ids, made, strict=True))
        return made

    def table(self, table: Any) -> None:
        """Remember a table that was copied row by row."""
        if self.notes is not None:
            self._tables.append(table)


def hand_on(*kinds: type) -> None:
    """Have objects of these types handed on as they are."""
    _WAYS.update(dict.fromkeys(kinds, pinned))


def copy_by(way: Way, kind: type) -> None:
    """Have objects of a type copied in this way."""
    _WAYS[kind] = way


def _way_of(kind: type) -> Way:
    """Find how objects of a type are copied; remembered for types of libraries, which do not go away."""
    if issubclass(kind, type | enum.Enum | BaseException):
        return pinned
    library = kind.__module__.partition(".")[0]
    if library not in ("numpy", "pandas", "pyarrow", "matplotlib"):
        return copy_by_parts if issubclass(kind, _BUFFERS) else way_of_subclass(kind) or copy_object
    way = _WAYS[kind] = way_of(kind, library) or copy_object
    return way
