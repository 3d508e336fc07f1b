"""Examines many small values at once, such as all items of a map or all results of a batch.

*Data* is what holds no code, handle or resource, and has no part that cannot be listed: scalars, built-in containers,
instances of Python classes, arrays and tables. The values are visited one level of nesting and one type at a time, so the
loops over them run in C.

Invariant: an examination runs no code of the user's. When in doubt a value is not data, and is examined on its own.
"""

from __future__ import annotations

import functools
import gc
import sys
import weakref
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from enum import Enum
from itertools import chain, compress, repeat, zip_longest
from operator import attrgetter, is_
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.core.values.plain_data import MAX_LEVELS
from agentflow.core.values.value_copies import ATOMS, is_constant, library_of

MAX_MEAN_PARTS: Final = 256
"""Values are small if they have at most this many parts on average. A part that they share counts for each."""

_BYTES_PER_PART: Final = 256
"""Copying this many bytes of an array takes about as long as copying one part of a container."""

CHUNK_VALUES: Final = 1024
"""The number of values that are examined together, which bounds the memory and the time wasted on large ones."""

_SCALAR_LIBRARIES: Final = ("numpy", "pandas", "datetime", "decimal", "fractions", "pathlib")
_OTHER_SCALARS: Final = (("uuid", "UUID"), ("pandas", "NAType"), ("pandas", "Period"))
_KNOWN_LIBRARIES: Final = sys.stdlib_module_names | {"numpy", "pandas", "pyarrow"}
_CONTAINERS: Final = (OrderedDict, defaultdict, dict, deque, list, tuple, set, frozenset)
_IS_HEAP_TYPE: Final = 1 << 9
_IS_IMMUTABLE_TYPE: Final = 1 << 8

_Values: TypeAlias = Sequence[Any]


class Shape(NamedTuple):
    """How to look into values of one type."""

    count: Callable[[_Values], int]
    """Returns the number of their parts, without listing them."""
    parts: Callable[[Any], Iterable[Any]]
    """Returns the parts of one value."""


def types_by_level(values: _Values) -> list[set[type]] | None:
    """Return the types of the values, of their parts, and so on. Return None unless the values are small data.

    Examples
    --------
    >>> types_by_level([1, (2.0, [b""])]) == [{int, tuple}, {float, list}, {bytes}]
    True
    >>> types_by_level([[print]]), types_by_level([[0] * 1000])
    (None, None)
    """
    kinds = set(map(type, values))
    if kinds <= ATOMS:
        return [kinds]
    levels: list[set[type]] = []
    for start in range(0, len(values), CHUNK_VALUES):
        found = _descend(values[start : start + CHUNK_VALUES])
        if found is None:
            return None
        levels = [one | other for one, other in zip_longest(levels, found, fillvalue=set[type]())]
    return levels


def _descend(level: _Values) -> list[set[type]] | None:
    levels, parts_left = [], MAX_MEAN_PARTS * len(level)
    for _ in range(MAX_LEVELS):  # a value that contains itself ends here, or when no parts are left
        kinds, below = set(map(type, level)), list[Any]()
        levels.append(kinds)
        for kind in kinds - ATOMS:
            shape = shape_of(kind)
            if shape is None:
                return None
            if shape is SCALAR:
                continue
            group = level
            if len(kinds) > 1:
                group = list(compress(level, map(is_, map(type, level), repeat(kind))))
            parts_left -= shape.count(group)
            if parts_left < 0:
                return None
            below += chain.from_iterable(map(shape.parts, group))
        if not below:
            return levels
        level = below
    return None


def is_foreign(kind: type) -> bool:
    """Return whether a class may be the user's, which can be edited, or be missing in another process."""
    return library_of(kind) not in _KNOWN_LIBRARIES


def shape_of(kind: type) -> Shape | None:
    """Return how to look into the instances of a type, or None if they are not data."""
    try:
        return _shapes[kind]
    except KeyError:
        shape = _shapes[kind] = _find_shape(kind)
        return shape


_shapes: Final[weakref.WeakKeyDictionary[type, Shape | None]] = weakref.WeakKeyDictionary()
"""A cache, which any thread may fill. It must not keep every redefinition of a class alive."""


def _find_shape(kind: type) -> Shape | None:
    library, bases = library_of(kind), kind.__mro__[:-1]
    is_code = any("__call__" in vars(base) for base in bases)
    if is_code or not bases or "agentflow" in map(library_of, bases):
        return None
    is_scalar = library in _SCALAR_LIBRARIES and is_constant(kind)
    if is_scalar or kind in ATOMS or (library, kind.__qualname__) in _OTHER_SCALARS or issubclass(kind, Enum):
        return SCALAR
    if kind is bytearray:
        return Shape(_count_bytes, _no_parts)
    if library in ("numpy", "pandas") and not issubclass(kind, tuple):
        return _LIBRARY_SHAPES.get(kind.__qualname__)
    if not all(base in _CONTAINERS or _is_written_in_python(base) for base in bases):
        return None
    container: Any = next((base for base in bases if base in _CONTAINERS), None)
    if container is None:
        return Shape(len, _attributes)
    count = functools.partial(_count_items, container.__len__)
    if kind is dict:
        return Shape(count, _keys_and_values)
    if kind in (list, tuple, set, frozenset):
        return Shape(count, iter)
    return Shape(count, _keys_and_attributes if issubclass(kind, dict) else _attributes)


def _is_written_in_python(kind: type) -> bool:
    """Return whether a class adds no state to its bases that the garbage collector cannot see."""
    is_native = kind.__flags__ & (_IS_HEAP_TYPE | _IS_IMMUTABLE_TYPE) != _IS_HEAP_TYPE
    return not is_native and type(vars(kind).get("__new__")) is not type(len)


def _no_parts(value: Any) -> Iterable[Any]:
    return ()


def _count_items(length: Callable[[Any], int], containers: _Values) -> int:
    return sum(map(length, containers))


def _count_bytes(buffers: _Values) -> int:
    return sum(map(len, buffers)) // _BYTES_PER_PART


def _keys_and_values(mapping: dict[Any, Any]) -> Iterable[Any]:
    return [*mapping, *mapping.values()]


def _attributes(value: Any) -> Iterable[Any]:
    """Return all that an object refers to, except its class."""
    parts = gc.get_referents(value)
    if parts and parts[-1] is type(value):  # the usual place, unless it is a container
        return parts[:-1]
    return [each for each in parts if each is not type(value)]


def _keys_and_attributes(mapping: dict[Any, Any]) -> Iterable[Any]:
    return [*dict.keys(mapping), *_attributes(mapping)]  # the collector skips keys that are text


def _count_cells(arrays: _Values) -> int:
    cells: int = sum([each.size for each in arrays if each.dtype.hasobject])
    size_bytes: int = sum(map(attrgetter("nbytes"), arrays))
    return cells + size_bytes // _BYTES_PER_PART


def _cells(array: Any) -> Iterable[Any]:
    return array.ravel().tolist() if array.dtype.hasobject else ()


def _table_parts(table: Any) -> Iterable[Any]:
    arrays = list(filter(_has_objects, arrays_of(table)))
    return [*arrays, table.attrs] if table.attrs else arrays


SCALAR: Final = Shape(lambda _: 0, _no_parts)
TABLE: Final = Shape(len, _table_parts)

_LIBRARY_SHAPES: Final = {
    "ndarray": Shape(_count_cells, _cells),
    **dict.fromkeys(("DataFrame", "Series"), TABLE),
}


def arrays_of(table: Any) -> list[Any]:
    """Return the arrays with the data of a DataFrame or Series. One with two dimensions holds several columns."""
    try:
        # The public ways build a Series for each column, which takes longer than a short call.
        return [block.values for block in table._mgr.blocks]
    except AttributeError:  # this version has other internals
        columns = [table] if table.ndim == 1 else [column for _, column in table.items()]
        return [column.values for column in columns]


def object_cells(table: Any) -> list[Any]:
    """Return the cells in those columns of a DataFrame or Series that can hold any Python object."""
    return [cell for each in arrays_of(table) if _has_objects(each) for cell in each.ravel().tolist()]


def _has_objects(array: Any) -> bool:
    return type(array).__name__ == "ndarray" and array.dtype.kind == "O"
