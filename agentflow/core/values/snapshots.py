"""Snapshots of objects that their owner may change later, such as a buffer that a generator refills.

Restoring a snapshot returns the value that the object had when it was taken; if the object is unchanged,
that is the object itself. Data that several snapshots share is stored once for as long as it does not
change.

A snapshot is a pickle, because pickles of any class can be compared quickly. The top-level parts of a
large value get separate snapshots, so the table in `(table, 1)`, `(table, 2)`, ... is stored once.
"""

from __future__ import annotations

import functools
import gc
import io
import mmap
import pickle
import sys
import types
import weakref
from collections.abc import Callable, Collection, Iterable
from operator import is_
from typing import Any, Final, TypeAlias

from agentflow.core.values.references import SHORT, other_references
from agentflow.core.values.value_copies import ATOMS, is_constant, library_of

_DEPTH: Final = 3
"""The nesting depth down to which the parts of a value get separate snapshots."""

_SMALL_BYTES: Final = 1000
"""Values with pickles up to this size are neither split nor compared with earlier snapshots."""

_VIEWS: Final = {type({}.keys()): dict.keys, type({}.values()): dict.values, type({}.items()): dict.items}

_SHARED: Final = ("agentflow", "matplotlib")
"""Packages whose objects are passed to tasks by reference: handles, runs and figures."""

_Parts: TypeAlias = tuple[Any, list[Any], list[Any]]
"""The attributes of a `SavedState`."""

_Key: TypeAlias = tuple[int, int]
"""The id of an object, and how many levels of it are split."""

_Seen: TypeAlias = dict[_Key, tuple[Any, Any]]
"""The objects already visited in one pass, during which nothing can change, with their snapshots."""


class SavedState:
    """A snapshot: the state that one object had.

    Attributes
    ----------
    state : object
        A pickle; a shallow copy of a flat container or a copy-on-write table; or the class, shape and dtype of an array.
    buffers : list of bytearray
        The data of the arrays in the pickle.
    parts : list
        What the pickle refers to by number: other snapshots, and objects that are never copied.
    """

    __slots__ = ("__weakref__", "buffers", "parts", "state")

    def __init__(self, state: Any, buffers: list[Any], parts: list[Any]) -> None:
        self.state = state
        self.buffers = buffers
        self.parts = parts


class SmallSnapshot(SavedState):
    """The snapshot of a whole value that takes little memory."""

    __slots__ = ()


class StateSaver:
    """Takes and restores snapshots.

    Attributes
    ----------
    copied_bytes : int
        The size of the small snapshots, and of those that were taken because an object had changed since its last one.

    Examples
    --------
    >>> saver, names, row = StateSaver(), ["x"] * 1000, [0]
    >>> item = {"names": names, "row": row}
    >>> taken = saver.take(item)
    >>> row[0] = 1
    >>> [value] = saver.restore([item], [taken])
    >>> value["row"], value["names"] is names
    ([0], True)
    """

    def __init__(self) -> None:
        self.copied_bytes = 0
        # An id can be reused by another object, so contents are always compared.
        self._latest: weakref.WeakValueDictionary[_Key, SavedState] = weakref.WeakValueDictionary()

    def take(self, value: Any) -> Any:
        """Return a snapshot, or the value itself if it is immutable or cannot be copied."""
        if (small := _small(value)) is None:
            return self._take(value, _DEPTH, {})
        small.buffers = list(map(bytearray, small.buffers))
        self.copied_bytes += len(small.state) + sum(map(len, small.buffers))
        return small

    def restore(self, values: Iterable[Any], snapshots: Collection[Any]) -> list[Any]:
        """Return the values that objects had when these snapshots were taken of them."""
        seen: _Seen = {}
        built: dict[int, Any] = {}
        for value, taken in zip(values, snapshots, strict=True):
            if type(taken) is not SmallSnapshot:
                self._take(value, _DEPTH, seen)
            elif (now := _small(value)) is not None and _is_same(taken, now):
                built[id(taken)] = value
        built.update((id(taken), value) for value, taken in seen.values())
        return [_build(taken, built) for taken in snapshots]

    def _take(self, value: Any, depth: int, seen: _Seen) -> Any:
        if _is_shared(value):
            return value
        children = _children(value) if depth else set()
        # The attributes of an object are not split further: each of them may lead to all of a large graph.
        depth = 0 if not children else depth if type(value) in (tuple, list, dict) else 1
        key = id(value), depth
        if key not in seen:
            seen[key] = (
                value,
                self._compare(value, key, children, lambda child: self._take(child, depth - 1, seen)),
            )
        return seen[key][1]

    def _compare(self, value: Any, key: _Key, children: set[int], take: Callable[[Any], Any]) -> Any:
        """Return the object's latest snapshot if it is still current, or else a new one."""
        latest = self._latest.get(key)
        if not children and is_flat(value):
            if latest is not None and has_same_items(value, latest.state):
                return latest
            made = SavedState(value.copy(), [], [])
        elif (version := _table_version(value)) is not None:
            if latest is not None and _is_same_table(value, version, latest):
                return latest
            made = SavedState(value.copy(deep=False), [], version)
        else:
            try:
                made = SavedState(
                    *(
                        _of_array(value)
                        or (_Splitter(children, take) if children else _Pickler()).parts(value)
                    )
                )
            except MemoryError:
                raise
            except Exception:  # it holds a lock or a connection, so tasks share it as a whole
                return value
            if latest is not None and _is_same(latest, made):
                return latest
            made.buffers = [bytearray(each) for each in made.buffers]
            if latest is not None:
                self.copied_bytes += len(made.state) + sum(map(len, made.buffers))
        self._latest[key] = made
        return made


def _small(value: Any) -> SmallSnapshot | None:
    """Return a snapshot of a whole value, or None if it is large or cannot be pickled; the buffers are views."""
    if (array := _of_array(value)) is not None:
        return SmallSnapshot(*array) if value.nbytes <= _SMALL_BYTES else None
    try:
        return SmallSnapshot(*_SmallPickler(_SmallFile()).parts(value))
    except Exception:
        return None


def _of_array(value: Any) -> _Parts | None:
    """Return the parts of a plain array of numbers, in a tenth of the time of pickling it; None for anything else."""
    kind = type(value)
    if kind is not getattr(sys.modules.get("numpy"), "ndarray", None) or value.dtype.kind not in "biufc":
        return None
    if not (value.flags.c_contiguous and value.flags.writeable and value.size) or _is_shared(value):
        return None
    return (kind, value.shape, value.dtype), [value.data], []


def _is_same(old: SavedState, new: SavedState) -> bool:
    # A bytearray is compared with a view by `memcmp`.
    return (
        type(old.state) is type(new.state)
        and old.state == new.state
        and all(map(is_, old.parts, new.parts))
        and old.buffers == new.buffers
    )


def is_flat(value: Any) -> bool:
    """Return whether a value is a list, dict or set that holds only scalars."""
    kind = type(value)
    if kind is dict:
        return ATOMS.issuperset(map(type, value.values())) and ATOMS.issuperset(map(type, value))
    return (kind is list or kind is set) and ATOMS.issuperset(map(type, value))


def has_same_items(value: Any, copy: Any) -> bool:
    """Return whether a list, dict or set holds the same objects as a shallow copy. `==` would confuse 1 and 1.0."""
    kind = type(value)
    if kind is not type(copy) or len(value) != len(copy):
        return False
    if kind is set:
        return set(map(id, value)) == set(map(id, copy))
    return all(map(is_, value, copy)) and (kind is list or all(map(is_, value.values(), copy.values())))


def _is_shared(value: Any) -> bool:
    """Return whether an object is passed by reference, because it is immutable or represents an external resource."""
    kind: type = type(value)
    if _is_shared_kind(kind):
        return True
    while hasattr(type(value), "__array_interface__") and getattr(value, "base", None) is not None:
        value = value.base
    return type(value) is mmap.mmap


@functools.lru_cache(256)
def _is_shared_kind(kind: type) -> bool:
    if hasattr(kind, "__del__") or hasattr(kind, "__next__"):
        return not issubclass(kind, io.BytesIO | io.StringIO)
    return (
        is_constant(kind)
        or library_of(kind) in _SHARED
        or issubclass(kind, BaseException | types.BuiltinFunctionType)
    )


def _children(value: Any) -> set[int]:
    """Return the ids of a small object's items or attributes that are worth a separate snapshot."""
    kind = type(value)
    if (kind in (list, tuple, dict, set) and len(value) > SHORT) or hasattr(kind, "__array__"):
        return set()
    found = gc.get_referents(value)
    if kind is functools.partial:
        found = [value.func, *value.args, *value.keywords.values()]
    elif kind.__dictoffset__:
        own = object.__getattribute__(value, "__dict__")
        found = [*(each for each in found if each is not own), *own.values()]
    if len(found) > 2 * SHORT:
        return set()
    return {id(each) for each in found if each is not value and _may_be_large(each)}


def _may_be_large(value: Any) -> bool:
    kind: type = type(value)
    return len(value) > _SMALL_BYTES if kind in (str, bytes) else not is_constant(kind)


class _Pickler(pickle.Pickler):
    """Pickles one snapshot, and refers to shared objects by their index in `parts`."""

    def __init__(self, file: io.BytesIO | None = None) -> None:
        self._file = file or io.BytesIO()
        self._parts: list[Any] = []
        buffers = self._buffers = list[memoryview]()
        super().__init__(self._file, 5, buffer_callback=lambda buffer: buffers.append(buffer.raw()))

    def parts(self, value: Any) -> _Parts:
        """Pickle an object; the buffers are views of its own memory."""
        self.dump(value)
        return self._file.getvalue(), self._buffers, self._parts

    def reducer_override(self, obj: Any) -> Any:
        kind: type = type(obj)
        if kind is memoryview:
            return _view, (bytearray(obj), obj.format, obj.shape)
        if kind is types.MappingProxyType:
            return kind, (dict(obj),)
        if kind in _VIEWS:
            return _VIEWS[kind], (dict(obj.mapping),)
        if kind.__dictoffset__ and hasattr(kind, "__array_finalize__") and not _is_shared(obj):
            array = sys.modules["numpy"].ndarray
            if kind.__reduce__ is array.__reduce__:
                return _as_subclass, (obj.view(array), kind, vars(obj))
        # A `__reduce__` may make a new date or dtype each time, so these are compared by value.
        is_value = is_constant(kind) and kind not in (object, types.ModuleType) and not callable(obj)
        if obj is _part or is_value or not _is_shared(obj):
            return NotImplemented
        self._parts.append(obj)
        return _part, (len(self._parts) - 1,)


class _SmallFile(io.BytesIO):
    def write(self, data: Any) -> int:
        if self.tell() + len(data) > _SMALL_BYTES:
            raise OverflowError("the pickle is not small")
        return super().write(data)


class _SmallPickler(_Pickler):
    """Raises on a table or a large array before reading its data."""

    def reducer_override(self, obj: Any) -> Any:
        kind = type(obj)
        if hasattr(kind, "__array__") and (
            hasattr(kind, "iloc") or getattr(obj, "nbytes", sys.maxsize) > _SMALL_BYTES
        ):
            raise OverflowError("the array is not small")
        return super().reducer_override(obj)


class _Splitter(_Pickler):
    """Replaces some children by their own snapshots. It is slower, because `persistent_id` runs for every object."""

    def __init__(self, children: set[int], take: Callable[[Any], Any]) -> None:
        super().__init__()
        self._children, self._take = children, take

    def persistent_id(self, obj: Any) -> int | None:
        if id(obj) not in self._children:
            return None
        self._parts.append(self._take(obj))
        return len(self._parts) - 1


def _part(number: int) -> Any:
    """Mark a reference to `SavedState.parts` in a pickle; `_Unpickler` resolves it."""
    raise pickle.UnpicklingError(f"part {number} of a snapshot cannot be read without the snapshot")


def _view(data: bytearray, code: Any, shape: Any) -> memoryview:
    return memoryview(data).cast(code, shape) if data else memoryview(data)


def _as_subclass(array: Any, kind: type, attributes: dict[str, Any]) -> Any:
    """Rebuild an array of a subclass with its attributes, which NumPy does not pickle."""
    made = array.view(kind)
    vars(made).update(attributes)
    return made


class _Unpickler(pickle.Unpickler):
    def __init__(self, snapshot: SavedState, built: dict[int, Any]) -> None:
        super().__init__(io.BytesIO(snapshot.state), buffers=snapshot.buffers)
        self._parts, self._built = snapshot.parts, built

    def persistent_load(self, number: Any) -> Any:
        return _build(self._parts[number], self._built)

    def find_class(self, module: str, name: str) -> Any:
        is_part = (module, name) == (__name__, _part.__name__)
        return self.persistent_load if is_part else super().find_class(module, name)


def _build(taken: Any, built: dict[int, Any]) -> Any:
    """Return the value of a snapshot; `built` caches values by the id of their snapshot."""
    if not isinstance(taken, SavedState):
        return taken
    if id(taken) not in built:
        value = taken.state
        if type(value) is bytes:
            value = _Unpickler(taken, built).load()
        elif type(value) is tuple:
            kind, shape, dtype = value
            value = kind(shape, dtype, taken.buffers[0])
        built[id(taken)] = value
    return built[id(taken)]


# --- tables of pandas 3 -----------------------------------------------------------------------------------------


def _table_version(value: Any) -> list[Any] | None:
    """Return the arrays and axes of a table if copy-on-write protects all its data, or else None.

    While a shallow copy exists, a write replaces the arrays. That does not protect mutable cells, nor an
    array that is also referenced from outside, as after `DataFrame(array, copy=False)`. pandas has no
    public API to detect the latter.
    """
    pd = sys.modules.get("pandas")
    if (
        type(value).__name__ not in ("DataFrame", "Series")
        or pd is None
        or int(pd.__version__.split(".")[0]) < 3
    ):
        return None
    if type(value) not in (pd.DataFrame, pd.Series) or value.attrs:
        return None
    try:
        blocks = value._mgr.blocks
        is_protected = all(_is_protected(block, pd) for block in blocks)
        return [*(block.values for block in blocks), *value.axes] if is_protected else None
    except AttributeError:  # this version has other internals, so the table is compared by its contents
        return None


def _is_protected(block: Any, pd: Any) -> bool:
    if block.dtype == object and not all(map(is_constant, set(map(type, block.values.flat)))):
        return False
    if block.refs.has_reference():
        return True
    kinds = pd.arrays
    wrappers = (
        kinds.Categorical,
        kinds.DatetimeArray,
        kinds.NumpyExtensionArray,
        kinds.PeriodArray,
        kinds.TimedeltaArray,
    )
    is_wrapped = isinstance(block.values, wrappers) or hasattr(block.values, "_ndarray")
    return not _is_borrowed([block.values._ndarray if is_wrapped else block.values])


def _is_borrowed(box: list[Any]) -> bool:
    """Whether anything but its block refers to an array, or to the array of which it is a view."""
    while hasattr(box[0], "base"):
        if other_references(box) > 1:
            return True
        box[0] = box[0].base
    return isinstance(box[0], bytearray | memoryview)


def _is_same_table(value: Any, version: list[Any], latest: SavedState) -> bool:
    copy = latest.state
    return (
        type(copy) is type(value)
        and has_same_items(version, latest.parts)
        and [axis.names for axis in value.axes] == [axis.names for axis in copy.axes]
        and (value.ndim > 1 or value.name is copy.name)
    )
