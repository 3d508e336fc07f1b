"""Fast estimates of the size of values.

An estimate never raises. Large containers are estimated from a sample of their items, and an object that
several values share is counted for each.

Python cannot see the memory of an extension's object, such as an image. Unless the object reports its size,
`measure` takes the length of its pickle. A size that remains unknown counts as large.
"""

from __future__ import annotations

import gc
import math
import pickle
import sys
import types
from collections import deque
from itertools import islice
from typing import Any, Final, NamedTuple

from agentflow.core.values.small_data import arrays_of
from agentflow.core.values.value_copies import library_of
from agentflow.objects.copying import NEVER_COPIED

UNKNOWN_BYTES: Final = 1 << 20
"""The size that is added for a value with parts of unknown size."""

_ATOMS: Final = NEVER_COPIED | {bytearray}
_SEQUENCES: Final = (list, tuple, set, frozenset, deque)
_CONTAINERS: Final = (dict, *_SEQUENCES)
_SAMPLE: Final = 16
_WIDTH: Final = 32
"""The number of objects, other than scalars, that are examined at each depth."""

_DEPTH: Final = 10
_SCALED_DEPTH: Final = 4
"""Deeper samples are not scaled up: in a graph, that would count each object once for every path to it."""

_IS_NATIVE: Final = 1 << 8  # Py_TPFLAGS_IMMUTABLETYPE
_HAS_GC: Final = 1 << 14  # Py_TPFLAGS_HAVE_GC


class Size(NamedTuple):
    """An estimate of the memory that a value holds."""

    bytes: int
    is_doubtful: bool
    """Whether it may hold much more, as an extension's view of a larger object does."""


def size_bytes(value: Any) -> int:
    """Estimate the memory that a value holds, without calling slow methods of its class.

    Examples
    --------
    >>> size_bytes(b"x" * 1000) - size_bytes(b"")
    1000
    >>> 1_000_000 < size_bytes([bytes(1000)] * 1000) < 1_100_000
    True
    """
    return _shallow(value) if type(value) in _ATOMS else _Estimate(may_pickle=False).of(value).bytes


def measure(value: Any) -> Size:
    """Estimate the size of a task's result. This may take as long as copying it."""
    return _Estimate(may_pickle=True).of(value)


def is_pandas(value: Any) -> bool:
    """Return whether a value is a DataFrame or a Series, without importing pandas."""
    if type(value) in _ATOMS:
        return False
    # The classes are missing while another thread is still importing pandas; no instance can exist yet.
    pandas = sys.modules.get("pandas")
    kinds: Any = (getattr(pandas, "DataFrame", None), getattr(pandas, "Series", None))
    return None not in kinds and isinstance(value, kinds)


class _Estimate:
    """One walk through a value."""

    __slots__ = ("_is_doubtful", "_may_pickle", "_path", "_unknown")

    def __init__(self, *, may_pickle: bool) -> None:
        self._may_pickle = may_pickle
        self._is_doubtful = False
        self._unknown = 0
        self._path: list[int] = []

    def of(self, value: Any) -> Size:
        size = self._size(value, _WIDTH)
        return Size(size + UNKNOWN_BYTES * bool(self._unknown), self._is_doubtful)

    def _size(self, value: Any, width: int) -> int:
        kind = type(value)
        if kind in _ATOMS or id(value) in self._path or len(self._path) == _DEPTH:
            return _shallow(value)
        self._path.append(id(value))
        try:
            if kind in _CONTAINERS:
                return sys.getsizeof(value) + self._contents(value, kind, width)
            return self._pandas(value, width) if is_pandas(value) else self._object(value, width)
        except Exception:  # a property may raise anything, and another thread may change a container
            self._is_doubtful = True
            return _shallow(value)
        finally:
            self._path.pop()

    def _contents(self, value: Any, base: Any, width: int) -> int:
        """Estimate the items of a container, without calling the methods of a subclass."""
        count = base.__len__(value)
        if base is dict:
            keys, values = list(islice(dict.keys(value), _WIDTH)), list(islice(dict.values(value), _WIDTH))
            return self._scaled(keys + values, 2 * count, width)
        if base is list or base is tuple:
            return self._scaled(base.__getitem__(value, _spread(count)), count, width)
        return self._scaled(list(islice(base.__iter__(value), _WIDTH)), count, width)

    def _scaled(self, sample: Any, count: int, width: int) -> int:
        """Estimate `count` objects from a sample of them."""
        size, others = 0, []
        for each in sample:
            if type(each) in _ATOMS:
                size += sys.getsizeof(each)
            else:
                others.append(each)
        is_scaled = len(self._path) <= _SCALED_DEPTH
        if others:
            # Near the top, the few fields of a record are all examined, since one of them may hold the data.
            asked = others[: max(width, 4 if len(self._path) <= 2 else 1)]
            held = sum([self._size(each, width // len(asked)) for each in asked])
            size += held * len(others) // len(asked) if is_scaled else held
        return size * count // len(sample) if sample and (is_scaled or not others) else size

    def _object(self, value: Any, width: int) -> int:
        kind: Any = type(value)
        size = _shallow(value)
        library = library_of(kind)
        if isinstance(value, type | types.ModuleType) or (library == "agentflow" and callable(value)):
            return size
        if library == "distributed":  # a future leads to all of its client, which is not its data
            return size
        if (reported := _reported(value)) is not None:
            if library != "numpy":  # the store copies NumPy's views
                self._is_doubtful = True
            elif value.dtype == object:
                reported += self._scaled(list(value.flat[_spread(value.size)]), value.size, width)
            return max(reported, size)
        unknown = self._unknown
        if base := next((each for each in _CONTAINERS if issubclass(kind, each)), None):
            size += self._contents(value, base, width)
        if type(attributes := _attribute(value, "__dict__")) is dict:
            size += self._size(attributes, width)
        elif base is None and library not in ("agentflow", "builtins"):
            size += self._size(gc.get_referents(value), width)  # its slots
        # An object that is hashed by its value is a scalar, such as a time zone or a dtype.
        if library != "agentflow" and kind.__hash__ in (None, object.__hash__):
            for native in filter(_is_extension, kind.__mro__):
                self._is_doubtful = True
                self._unknown += not native.__flags__ & _HAS_GC and kind.__sizeof__ is object.__sizeof__
        # Often only the Python object around an extension's object can be pickled, so each level tries in turn.
        if self._unknown > unknown and self._may_pickle and (pickled := _pickled_bytes(value)) is not None:
            self._unknown = unknown
            return max(size, pickled)
        return size

    def _pandas(self, value: Any, width: int) -> int:
        """Compute fixed-width columns from their dtypes and sample the others; `memory_usage` would read everything."""
        index = value.index
        total = (
            self._column(index, width)
            if index.nlevels == 1 and index.dtype.kind == "O"
            else int(index.nbytes)
        )
        others = []
        for array in arrays_of(value):
            if array.dtype.kind in "biufcmM" and isinstance(getattr(array.dtype, "itemsize", None), int):
                total += math.prod(array.shape) * array.dtype.itemsize
            else:
                others += list(array) if array.ndim == 2 else [array]
        asked = [self._column(each, width // len(others)) for each in others[_spread(len(others))]]
        return total + (sum(asked) * len(others) // len(asked) if asked else 0)

    def _column(self, column: Any, width: int) -> int:
        """Estimate an index, or an array of one dimension."""
        size = int(column.nbytes)
        if column.dtype == object or getattr(column.dtype, "storage", None) == "python":
            size += self._scaled(list(column[_spread(len(column))]), len(column), width)
        return size


def _spread(count: int) -> slice:
    """Return a sample from all over a sequence. The step is odd, because items of two kinds often alternate."""
    return slice(None, None, count // _SAMPLE | 1)


def _reported(value: Any) -> int | None:
    """Return the size that an array, tensor, table or model reports, or None."""
    if type(value) is getattr(sys.modules.get("numpy"), "ndarray", None):  # the commonest case
        return int(value.nbytes)
    model: Any = getattr(sys.modules.get("torch.nn"), "Module", ())
    if issubclass(type(value), model):  # its weights lie too deep, and differ too much in size, for a sample
        weights = (*model.parameters(value), *model.buffers(value))
        return sum(int(each.numel() * each.element_size()) for each in weights)
    # Another class's method of that name may do anything, such as query a database.
    owner = next((each for each in type(value).__mro__ if "estimated_size" in vars(each)), None)
    is_polars = owner is not None and library_of(owner) == "polars"
    size = value.estimated_size() if is_polars else _attribute(value, "nbytes")
    return size if type(size) is int and size >= 0 else None


def _attribute(value: Any, name: str) -> Any:
    """Return an attribute or None, without calling `__getattr__`, which may create it or ask a server for it."""
    try:
        return object.__getattribute__(value, name)
    except AttributeError:
        return None


def _is_extension(kind: type) -> bool:
    """Return whether a class is compiled, has state of its own, and is not part of Python."""
    library = library_of(kind)
    if kind.__basicsize__ <= object.__basicsize__:
        return False
    if kind.__flags__ & _HAS_GC:
        return bool(kind.__flags__ & _IS_NATIVE) and library not in sys.stdlib_module_names
    if library == "builtins":  # also the module of an extension's class that names none
        return kind not in _ATOMS and not hasattr(kind, "__next__")
    return library not in sys.stdlib_module_names


class _ByteCounter:
    def __init__(self) -> None:
        self.count = 0

    def write(self, data: Any) -> None:
        self.count += memoryview(data).nbytes


class _DataPickler(pickle.Pickler):
    """Leaves out classes and functions, since local ones cannot be pickled."""

    def reducer_override(self, obj: Any) -> Any:
        return (int, ()) if obj is not int and isinstance(obj, type | types.FunctionType) else NotImplemented


def _pickled_bytes(value: Any) -> int | None:
    """Return the length of an object's pickle, or None if it has none."""
    if hasattr(type(value), "__del__"):
        return None  # it owns a resource, and pickling it might duplicate that
    counter = _ByteCounter()
    try:
        _DataPickler(counter, protocol=5, buffer_callback=counter.write).dump(value)
    except Exception:  # a class's own `__reduce__` may raise anything
        return None
    return counter.count


def _shallow(value: Any) -> int:
    try:
        return sys.getsizeof(value)
    except Exception:
        return 0
