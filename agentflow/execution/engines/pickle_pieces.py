"""Pickles values in pieces that can be sent and kept separately, such as the large arguments of calls.

An object is in the first piece that reaches it, and later pickles borrow it from there.

Invariant: the pieces together unpickle to the objects that one pickle of all their values would give.
"""

from __future__ import annotations

import functools
import io
import pickle
import types
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, TypeAlias

from agentflow.core.values.value_copies import is_constant
from agentflow.objects.parcels import Parcel
from agentflow.serialization.packing import pack
from agentflow.serialization.pickling import is_found_by_name

Places: TypeAlias = list[tuple[int, int]]
"""For each object that a pickle borrows, the number of the piece that has it and its position there."""

_WITHOUT_IDENTITY: Final = frozenset({tuple, frozenset, slice, types.BuiltinFunctionType, types.CodeType})


class Piece:
    """The objects in the pickle of a value. It is not changed after that was made, so threads can share it.

    Attributes
    ----------
    objects : list
        The value, and then its parts. Holding them keeps their ids from being reused.
    positions : dict
        The position of each by `id`.
    borrowed : list
        The objects that earlier pieces must have.
    globals_ref : dict
        As in cloudpickle: the dict that stands for the globals of some functions, by the `id` of the real ones.
    """

    def __init__(self, value: Any) -> None:
        self.objects = [value]
        self.positions = {id(value): 0}
        self.borrowed: list[Any] = []
        self.globals_ref: dict[int, dict[str, Any]] = {}


class Pieces:
    """A sequence of pieces, no two of which have the same object. One thread owns it.

    Examples
    --------
    >>> row, pieces = [1], Pieces()
    >>> piece, parcel = pieces.make(table := {"row": row}, "the table")
    >>> first = parcel, pieces.add(piece)
    >>> table, row = read_pieces([first, pieces.finish([table, row], "the call")])
    >>> table["row"] is row
    True
    """

    def __init__(self) -> None:
        self._pieces: list[Piece] = []
        self._owners: dict[int, int] = {}
        """The number of the piece that has each object, by `id`."""

    def has(self, value: Any) -> bool:
        """Return whether a piece has an object."""
        return id(value) in self._owners

    def make(self, value: Any, subject: str) -> tuple[Piece, Parcel]:
        """Pickle a value as a piece that can be added next. Raise like `pack`."""
        links = _Links(piece := Piece(value), self._pieces, self._owners)
        parcel = parcel_of((value, _Later(piece.objects)), subject, links)
        for real, stand_in in links.globals_ref.items():
            if (at := piece.positions.get(id(stand_in))) is not None:
                # Another piece with a stand-in for the same globals then overlaps with this one.
                piece.positions[real], piece.globals_ref[real] = at, stand_in
        return piece, parcel

    def admits(self, piece: Piece) -> bool:
        """Return whether a piece that was made for another sequence can be added next."""
        return all(map(self.has, piece.borrowed)) and self._owners.keys().isdisjoint(piece.positions.keys())

    def add(self, piece: Piece) -> Places:
        """Append a piece, and return where the objects are that it borrows."""
        self._owners.update(dict.fromkeys(piece.positions, len(self._pieces)))
        self._pieces.append(piece)
        return self._places_of(piece.borrowed)

    def truncate(self, count: int) -> None:
        """Remove all but the first pieces."""
        while len(self._pieces) > count:
            for key in self._pieces.pop().positions:
                del self._owners[key]

    def finish(self, value: Any, subject: str) -> tuple[Parcel, Places]:
        """Pickle the value that `read_pieces` is to return. Raise like `pack`."""
        piece = Piece(value)
        links = _Links(piece, self._pieces, self._owners) if self._pieces else None
        return parcel_of(value, subject, links), self._places_of(piece.borrowed)

    def _places_of(self, objects: list[Any]) -> Places:
        return [(owner := self._owners[key], self._pieces[owner].positions[key]) for key in map(id, objects)]


def parcel_of(value: Any, subject: str, links: _Links | None = None) -> Parcel:
    """Pickle a value, or raise `Unpicklable` naming `subject` and the part that fails."""
    return Parcel.of(value, functools.partial(pack, subject=subject, links=links))


class _Links:
    """Fills a piece while its value is pickled, and keeps the objects of earlier pieces out of the pickle."""

    def __init__(self, piece: Piece, earlier: list[Piece], owners: dict[int, int]) -> None:
        self.globals_ref = {real: ref for each in earlier for real, ref in each.globals_ref.items()}
        self._piece = piece
        self._owners = owners
        self._numbers: dict[int, int] = {}
        # A longer-lived cache would keep the user's classes alive.
        self._has_identity: Callable[[type], bool] = functools.cache(_has_identity)

    def persistent_id(self, obj: Any) -> int | None:
        key, kind, piece = id(obj), type(obj), self._piece
        if key in self._owners:
            if key not in self._numbers:
                self._numbers[key] = len(piece.borrowed)
                piece.borrowed.append(obj)
            return self._numbers[key]
        is_new = self._has_identity(kind) and key not in piece.positions
        if is_new and not (kind is types.FunctionType and is_found_by_name(obj)):
            piece.positions[key] = len(piece.objects)
            piece.objects.append(obj)
        return None


def _has_identity(kind: type) -> bool:
    """Return whether a program may tell an instance from its unpickled copy.

    The others may be in several pieces, so that a piece with an array does not depend on another for its dtype.
    """
    if kind in (object, types.FunctionType):  # a sentinel, or a key
        return True
    if kind in (pickle.PickleBuffer, _Later):  # the memo does not have them, so they would be pickled again
        return False
    is_code = issubclass(kind, type) or "cython_function" in kind.__name__
    return not (is_code or kind in _WITHOUT_IDENTITY or is_constant(kind))


class _Later:
    """Pickles a list that grows while what precedes it is pickled. The pickler has its items in its memo by then."""

    def __init__(self, items: list[Any]) -> None:
        self._items = items

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (tuple(self._items),)


def read_pieces(pickles: Sequence[tuple[Parcel, Places]]) -> Any:
    """Return a private copy of the value of `Pieces.finish`, given the pieces and then its result."""
    objects: list[list[Any]] = []
    for each in pickles[:-1]:
        _, own = _read(*each, objects)
        objects.append(own)
    return _read(*pickles[-1], objects)


def _read(parcel: Parcel, places: Places, objects: list[list[Any]]) -> Any:
    if not places:  # an `Unpickler` needs a copy of the pickle
        return parcel.open(pickle.loads)
    borrowed = [objects[piece][position] for piece, position in places]
    return parcel.open(lambda pickled, buffers: _Unpickler(borrowed, pickled, buffers).load())


class _Unpickler(pickle.Unpickler):
    def __init__(self, borrowed: list[Any], pickled: memoryview, buffers: Iterable[memoryview]) -> None:
        super().__init__(io.BytesIO(pickled), buffers=buffers)
        self._borrowed = borrowed

    def persistent_load(self, number: int) -> Any:
        return self._borrowed[number]
