"""Copiers for the arrays and tables of NumPy, pandas and Arrow.

A large array is copied at most once when it is stored, and not at all if it has no other references. A reader
gets a copy or a copy-on-write memory map, and may write to either. A DataFrame
with copy-on-write (pandas 3) is lent as a shallow copy. Arrow tables are immutable and are shared. A result that
is a small view of a large table is copied, so that it holds only the memory that it reports.

Importing this module registers the copiers with `copying`; it imports none of the three libraries.
"""

from __future__ import annotations

import ctypes
import gc
import mmap
import sys
import threading
import weakref
from collections import Counter
from typing import Any, Final

from agentflow.core.values.references import other_references
from agentflow.core.values.small_data import object_cells
from agentflow.core.values.value_copies import library_of
from agentflow.objects.copying import (
    LARGE_ARRAY_BYTES,
    NEVER_COPIED,
    Copier,
    CopyContext,
    Storage,
    copy_by_parts,
    copy_object,
    no_copy,
    pinned,
    reduces_as,
    register_copier,
    register_resolver,
)
from agentflow.objects.shared_memory import MANY_READERS, MIN_CAPACITY, Pages, pages_of

_LIBRARIES: Final = ("numpy", "pandas", "pyarrow", "matplotlib")
_VIEW_RATIO: Final = 4
_VIEW_SLACK_BYTES: Final = 1 << 16


def _resolve(kind: type) -> Copier | None:
    library = library_of(kind)
    if library not in _LIBRARIES:
        return _subclass_copier(kind)
    # Only the types of libraries are cached: caching the user's classes would keep every redefinition alive.
    copier = _library_copier(kind, library) or copy_object
    register_copier(copier, kind)
    return copier


register_resolver(_resolve)


def _library_copier(kind: type, library: str) -> Copier | None:
    """Return the copier for a library's type, or None to use the generic one."""
    if library == "numpy":
        return _numpy(kind)
    if library == "pandas":
        return _pandas(kind)
    if library == "matplotlib":
        return pinned  # pyplot would register a copy as another open figure
    import pyarrow as pa  # type: ignore[import-untyped]

    if issubclass(kind, pa.Table | pa.RecordBatch | pa.Array | pa.ChunkedArray):
        return _arrow
    kinds = (pa.Scalar, pa.DataType, pa.Field, pa.Schema)
    return no_copy if issubclass(kind, kinds) else None


def _subclass_copier(kind: type) -> Copier | None:
    """Return the copier for a subclass of an array or table, whose inherited `__deepcopy__` misses added state."""
    deep = getattr(kind, "__deepcopy__", None)
    if deep is None:
        return None
    array = getattr(sys.modules.get("numpy"), "ndarray", None)
    if array is not None and deep is array.__deepcopy__:
        return _with_attributes if reduces_as(kind, array) else copy_by_parts
    frame = getattr(sys.modules.get("pandas"), "DataFrame", None)
    return copy_by_parts if frame is not None and deep is frame.__deepcopy__ else None


def _numpy(kind: type) -> Copier | None:
    import numpy as np

    if kind is np.ndarray:
        return _array
    if kind is np.memmap:
        return _mapped
    return no_copy if issubclass(kind, np.generic | np.dtype | np.ufunc) and kind is not np.void else None


def _pandas(kind: type) -> Copier | None:
    import pandas as pd

    if kind in (pd.DataFrame, pd.Series):
        return _frame if int(pd.__version__.partition(".")[0]) >= 3 else copy_by_parts
    kinds = (pd.Timestamp, pd.Timedelta, pd.Period, pd.Interval, type(pd.NaT), type(pd.NA))
    return no_copy if issubclass(kind, (*kinds, pd.api.extensions.ExtensionDtype)) else None


# --- arrays -----------------------------------------------------------------------------------------------------


def _array(context: CopyContext, value: Any) -> Any:
    if value.dtype.hasobject:
        return context.copy_or_share(value, _with_cells)
    if value.base is not None and is_file(value):
        return pinned(context, value)
    is_large = context.hints is not None and value.nbytes >= context.large_from
    made = _large(context, value) if is_large else value.copy("K")
    made.flags.writeable = value.flags.writeable
    context.memo[id(value)] = made
    return made


def _with_cells(context: CopyContext, value: Any) -> Any:
    """Copy an array and the Python objects in it."""
    import numpy as np

    made = context.memo[id(value)] = np.ndarray.copy(value, "K")
    _copy_cells(context, np.asarray(made))
    return made


def _copy_cells(context: CopyContext, array: Any) -> None:
    """Replace the Python objects in an array by copies."""
    for name in array.dtype.names or ():
        _copy_cells(context, array[name])
    if array.dtype == object and not NEVER_COPIED.issuperset(map(type, cells := array.ravel().tolist())):
        import numpy as np

        array[...] = np.fromiter(map(context.copy, cells), object, len(cells)).reshape(array.shape)


def _with_attributes(context: CopyContext, value: Any) -> Any:
    return context.copy_or_share(value, _subclass)


def _subclass(context: CopyContext, value: Any) -> Any:
    made = _with_cells(context, value)
    if attributes := getattr(value, "__dict__", None):
        vars(made).update(context.copy(attributes))
    return made


def _mapped(context: CopyContext, value: Any) -> Any:
    """Share a file-backed `memmap`. An array computed from one has the same type, but is copied as usual."""
    return pinned(context, value) if is_file(value) else context.copy_or_share(value, _with_cells)


def is_file(value: Any) -> bool:
    """Return whether an array is backed by a file that the user mapped.

    Such a file may be huge, so it is never read.
    """
    return isinstance(_memory_of(value), mmap.mmap)


def _memory_of(value: Any) -> Any:
    """Return the object that owns an array's bytes."""
    while (base := value.obj if isinstance(value, memoryview) else getattr(value, "base", None)) is not None:
        value = base
    return value


def _large(context: CopyContext, value: Any) -> Any:
    """Store a large array according to `context.storage`, and record how to lend it."""
    placed = _in_pages(value) or (_place(context.pages, value) if context.storage is Storage.PAGES else None)
    if placed is not None:
        made = placed.array(value)
        context.add_hint(made, placed)
        return made
    made = value.view() if context.storage is Storage.VIEW else None
    if made is not None and type(made.base) is type(made) and made.base.flags.owndata:
        context.views.append(made)
    else:
        made = value.copy("K")
    if context.unmapped is None:
        context.unmapped = LargeArrays()
    context.unmapped.size_bytes += made.nbytes
    context.add_hint(made, context.unmapped)
    return made


def _in_pages(value: Any) -> PlacedArray | None:
    """Return the copier for an array that is already mapped from a value's file, or None for any other array."""
    pages = pages_of(_memory_of(value))
    if pages is None:
        return None
    return PlacedArray(pages, value.__array_interface__["data"][0] - pages.address, value.strides)


def _place(pages: list[Pages], value: Any) -> PlacedArray | None:
    """Copy an array into the last of these pages, or into new ones. Return None if the file cannot be created or written."""
    packed = value if value.flags.c_contiguous or value.flags.f_contiguous else value.copy("K")
    try:
        if not pages or not pages[-1].has_room(value.nbytes):
            pages.append(Pages.temporary(max(value.nbytes, MIN_CAPACITY << min(len(pages), 10))))
        at = pages[-1].add(memoryview(packed.ravel("K").view("u1")))
    except OSError:
        return None
    return PlacedArray(pages[-1], at, packed.strides)


def are_unshared(views: list[Any]) -> bool:
    """Return whether these views hold the only references to their base arrays, and cover at least half of each."""
    by_owner: dict[int, list[Any]] = {}
    for view in views:
        by_owner.setdefault(id(view.base), []).append(view)
    for group in by_owner.values():
        owner = [group[0].base]
        if other_references(owner) != len(group) or weakref.getweakrefcount(owner[0]):
            return False
        if 2 * sum(view.nbytes for view in group) < owner[0].nbytes:
            return False
    return True


class LargeArrays:
    """The copier for the large arrays of one stored value that are in ordinary memory.

    Not all readers are known when a value is stored: a later run may take it. So an array that was copied for
    `MANY_READERS` is written to a file, which further readers map.

    The thread that stores the value adds up `size_bytes` before there is a reader. `_lock` guards the rest.
    """

    __slots__ = ("_lock", "_placed", "_reads", "size_bytes")

    def __init__(self) -> None:
        self.size_bytes = 0
        self._lock = threading.Lock()
        self._reads: Counter[int] = Counter()
        self._placed: dict[int, PlacedArray | None] = {}

    def __call__(self, context: CopyContext, value: Any) -> Any:
        """Return a private copy or map of one of the arrays."""
        with self._lock:
            if self._reads[id(value)] == MANY_READERS and self.size_bytes >= LARGE_ARRAY_BYTES:
                # A file of its own: the map that a reader has of another would end before this array.
                self._placed[id(value)] = _place([], value)
            self._reads[id(value)] += 1
            placed = self._placed.get(id(value))
        return _copy(value) if placed is None else placed(context, value)


def _copy(value: Any) -> Any:
    made = value.copy("K")
    made.flags.writeable = value.flags.writeable
    return made


class PlacedArray:
    """The copier for an array in `Pages`."""

    __slots__ = ("_at", "_pages", "_strides")

    def __init__(self, pages: Pages, at: int, strides: tuple[int, ...]) -> None:
        self._pages = pages
        self._at = at
        self._strides = strides

    def __call__(self, context: CopyContext, value: Any) -> Any:
        """Return a copy-on-write map of the array, or a copy if mapping fails."""
        pages = self._pages
        mapped = context.maps.get(id(pages))
        if mapped is None:
            try:
                mapped = context.maps[id(pages)] = pages.private()
                mapped.copy_of = weakref.ref(pages)
            except OSError:
                return _copy(value)
        made = self.array(value, mapped)
        made.flags.writeable = value.flags.writeable
        return made

    def array(self, value: Any, buffer: Any = None) -> Any:
        """Return an array backed by the pages, or by the same offset in another map of them."""
        import numpy as np

        whole = self._pages.buffer if buffer is None else buffer
        return np.ndarray(value.shape, value.dtype, whole, self._at, self._strides)


def _read_only(value: Any) -> Any:
    """Return a read-only view. Unlike one from `value.view()`, it cannot be made writable again."""
    from numpy.lib.stride_tricks import as_strided

    return as_strided(value, writeable=False)


def view_to_lend(context: CopyContext, value: Any) -> Any:
    """Store a view of an array that was just lent and will not be modified. Return None if it should be copied."""
    if type(value) is not getattr(sys.modules.get("numpy"), "ndarray", None) or value.dtype.hasobject:
        return None
    memory = _memory_of(value)
    pages = memory.copy_of() if hasattr(memory, "copy_of") else None
    if isinstance(memory, mmap.mmap):
        return None
    if not value.flags.writeable:
        made = _read_only(value)
        context.add_hint(made, _view)
    elif pages is not None:
        made, at = value.view(), value.__array_interface__["data"][0] - ctypes.addressof(memory)
        context.add_hint(made, PlacedArray(pages, at, value.strides))
    elif value.nbytes < context.large_from:
        made = value.view()
    else:
        return None
    context.memo[id(value)] = made
    return made


def _view(context: CopyContext, value: Any) -> Any:
    return value.view()


# --- tables -----------------------------------------------------------------------------------------------------


def _frame(context: CopyContext, value: Any) -> Any:
    if not NEVER_COPIED.issuperset(map(type, object_cells(value))):
        return copy_by_parts(context, value)  # its own `__deepcopy__` shares the cells
    # Even a deep copy would share the buffers of Arrow columns.
    made = copy_by_parts(CopyContext(), value) if _is_small_view(context, value) else value.copy(deep=False)
    context.memo[id(value)] = made
    context.add_hint(made, _shallow_frame)
    return made


def _arrow(context: CopyContext, value: Any) -> Any:
    if not _is_small_view(context, value):
        return value
    import numpy as np

    # A type of column that `take` does not support leaves the view as it is.
    made = context.copy_or_share(value, lambda _, view: view.take(np.arange(len(view))))
    context.memo[id(value)] = made
    return made


def _is_small_view(context: CopyContext, table: Any) -> bool:
    """Return whether a table is part of a result, and keeps several times as much memory alive as it uses."""
    if context.storage is Storage.PAGES:
        return False  # an argument's base belongs to the caller, and a reader's to the store
    array = getattr(sys.modules.get("numpy"), "ndarray", None)
    used, held, seen, waiting = 0, {}, set(), [table]
    while waiting:
        each = waiting.pop()
        kind = type(each)
        if kind in NEVER_COPIED or id(each) in seen:
            continue
        seen.add(id(each))
        if kind is array:
            used += each.nbytes
            if type(owner := _memory_of(each)) is array:
                held[id(owner)] = owner.nbytes
        elif kind.__module__ == "pyarrow.lib" and hasattr(kind, "get_total_buffer_size"):
            try:
                used += each.nbytes
            except (TypeError, NotImplementedError):  # Arrow cannot tell for some types of column
                return False
            held[id(each)] = each.get_total_buffer_size()
        elif kind is dict or kind is tuple or library_of(kind) == "pandas":
            waiting += gc.get_referents(each)
    return bool(sum(held.values()) > _VIEW_RATIO * used + _VIEW_SLACK_BYTES)


def _shallow_frame(context: CopyContext, value: Any) -> Any:
    return value.copy(deep=False)
