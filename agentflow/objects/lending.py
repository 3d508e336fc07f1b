"""Stored values, and the private copies of them that are lent to readers.

Invariant: a reader gets a value as it was when it was stored, and may modify its copy.

Storing costs one copy, except for large arrays and plain data with no other references. Lending is free for an
immutable value, cheap for a DataFrame, and one copy for a list or an array; a large array with many readers is mapped
instead.
"""

from __future__ import annotations

import dataclasses
import functools
import sys
import types
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Any, Final

from agentflow._util.system.garbage import gc_paused
from agentflow.core.values.plain_data import are_immutable, is_private_tree, is_same_tree
from agentflow.core.values.references import other_references
from agentflow.objects import weights  # noqa: F401  # it registers its copiers
from agentflow.objects.arrays import are_unshared, view_to_lend
from agentflow.objects.bulk_copies import CopyLayout
from agentflow.objects.copying import (
    BULK_BYTES,
    LARGE_ARRAY_BYTES,
    NEVER_COPIED,
    CopyContext,
    CopyHints,
    Storage,
    has_immutable_items,
    is_scalar,
    no_copy,
)
from agentflow.objects.shared_memory import MANY_READERS
from agentflow.objects.sizes import size_bytes

LARGE_BUFFER_BYTES: Final = 1 << 16
"""The size in bytes from which an array within a large value counts as large."""

MAP_RESULT_BYTES: Final = 1 << 26
"""The size in bytes from which a copy for each of several readers would use too much memory."""


class StoredValue:
    """A stored value, with hints for copying it.

    Attributes
    ----------
    value : Any
        The value. It must not be modified.
    hints : dict or None
        Hints for copying its parts. None means that `lend` need not copy: the value is immutable, or was loaded for this
        one reader. A value that was read is therefore stored again only through `combine` or `keep`.
    pinned : dict
        The mutable objects in it that all readers share, by `id`.
    has_loose_items : bool
        Whether it contains other stored values, which a call may also receive on their own.

    Examples
    --------
    >>> mine = [3, 1, 2]
    >>> kept = keep(mine)
    >>> mine.clear()
    >>> kept.lend().sort()
    >>> kept.lend()
    [3, 1, 2]
    """

    __slots__ = ("has_loose_items", "hints", "pinned", "value")

    def __init__(
        self,
        value: Any,
        hints: CopyHints | None = None,
        pinned: dict[int, Any] | None = None,
        *,
        has_loose_items: bool = False,
    ) -> None:
        self.value = value
        self.hints = hints
        self.pinned = pinned
        self.has_loose_items = has_loose_items

    def lend(self) -> Any:
        """Return a copy that the caller may modify."""
        return self.value if self.hints is None else CopyContext((self.hints,)).copy_all(self.value)


class Result:
    """A task's return value before it is stored. The creator must keep no other reference to the value.

    Parameters
    ----------
    value : Any
        The return value.
    count_readers : callable
        Returns the number of tasks that depend on it. Called only for a large value.
    """

    __slots__ = ("count_readers", "value")

    def __init__(self, value: Any, count_readers: Callable[[], int] = int) -> None:
        self.value = value
        self.count_readers = count_readers

    def keep(self, size: int) -> StoredValue:
        """Store the value and reset `value` to None. Large arrays and plain data are copied only if shared."""
        if size >= BULK_BYTES and self._is_private_tree():
            value = self._pop()
            return StoredValue(value, {id(value): (value, CopyLayout(is_tree=True))})
        if size < 16 * LARGE_BUFFER_BYTES:
            return _keep(self._pop(), size, LARGE_ARRAY_BYTES, Storage.COPY)[0]
        if size >= LARGE_ARRAY_BYTES and _is_worth_mapping(size, self.count_readers()):
            return keep(self._pop(), size)
        # Copy everything except the large arrays, and drop the original. An array that still has other
        # references after that is reachable by other code, and must be copied too.
        kept, views = _keep(self._pop(), size, LARGE_BUFFER_BYTES, Storage.VIEW)
        if not are_unshared(views):
            return _keep(kept.value, size, LARGE_BUFFER_BYTES, Storage.COPY)[0]
        return kept

    def _is_private_tree(self) -> bool:
        """Return whether the value is mutable plain data that no other code can reach."""
        box = [self.value]
        if type(box[0]) not in (list, dict, defaultdict, tuple) or other_references(box) > 1:
            return False
        return not are_immutable(box, is_scalar) and is_private_tree(box[0], is_scalar)

    def _pop(self) -> Any:
        value, self.value = self.value, None
        return value


def _is_worth_mapping(size: int, readers: int) -> bool:
    """Return whether the readers of a large result should map it from a file instead of copying it."""
    saves_time = readers > MANY_READERS
    saves_memory = readers > 1 and size >= MAP_RESULT_BYTES
    return saves_time or saves_memory


def keep(value: Any, size: int = 0) -> StoredValue:
    """Store a snapshot of a value, for any number of readers.

    Parameters
    ----------
    value : Any
        The value. The caller may modify it afterwards.
    size : int
        Its approximate size in bytes, if known.

    Raises
    ------
    Unpicklable
        If it is a one-shot iterator such as a generator, from which a second reader would get nothing.
    """
    return _keep(value, size, large_from(size), Storage.PAGES)[0]


def _keep(value: Any, size: int, large_from: int, storage: Storage) -> tuple[StoredValue, list[Any]]:
    """Store a value, and also return the views of the arrays that were not copied."""
    if type(value) in NEVER_COPIED:
        return StoredValue(value), []
    hints: CopyHints = {}
    context = CopyContext(hints=hints)
    context.large_from, context.storage = large_from, storage
    made = context.copy_all(value, size)
    if made is value:
        return StoredValue(value, pinned=context.pinned), []
    context.finish()
    return StoredValue(made, hints, context.pinned), context.views


def large_from(size: int) -> int:
    """Return the size from which an array counts as large, within a value of `size` bytes."""
    return LARGE_BUFFER_BYTES if size >= LARGE_ARRAY_BYTES else LARGE_ARRAY_BYTES


def combine(parts: Iterable[StoredValue], join: Callable[[list[Any]], Any]) -> StoredValue:
    """Combine stored values into one without copying them."""
    parts = list(parts)
    hints: CopyHints = {}
    pinned: dict[int, Any] = {}
    for part in parts:
        hints.update(part.hints or {})
        pinned.update(part.pinned or {})
    values = [part.value for part in parts]
    has_loose_items = not NEVER_COPIED.issuperset(map(type, values))
    return StoredValue(join(values), hints, pinned, has_loose_items=has_loose_items)


class Loan(CopyContext):
    """One copy operation over several stored values: a call's arguments and the results of its dependencies."""

    def borrow(self, kept: StoredValue) -> Any:
        """Return a stored value to place among the arguments, which `copy_all` then copies."""
        value = self.keep_alive(kept).value
        self.has_loose_items |= kept.has_loose_items
        if kept.hints is not None:
            self.known.append(kept.hints)
        elif type(value) not in NEVER_COPIED:
            self.own(value)
        return value


REUSED_FROM_ITEMS: Final = 1000

_snapshots: Final[weakref.WeakValueDictionary[int, CopyLayout]] = weakref.WeakValueDictionary()
"""The latest stored copy of each long argument, by the argument's `id`, for as long as a run holds that copy."""


class ValueGroup:
    """Stores several values together, so that an object that they share is stored once.

    Attributes
    ----------
    hints : dict
        Hints for copying their parts. They are complete after `done`.
    """

    def __init__(self) -> None:
        self.hints: CopyHints = {}
        self._copying = CopyContext(hints=self.hints)
        self._copying.one_shots = []
        self._long: list[int] = []
        self._trees: dict[int, Any] = {}
        """The copies that `_keep_tree` has made, by the `id` of their originals."""

    def keep(self, value: Any, *, is_alone: bool = False) -> Any:
        """Return a copy of a value, or the value itself if it is immutable.

        `is_alone` says that a reader gets no other mutable value of the group with it.
        """
        context, size = self._copying, 0
        if is_alone and id(value) in self._trees:
            return self._trees[id(value)]
        if type(value) in (list, dict) and len(value) >= REUSED_FROM_ITEMS and id(value) not in context.memo:
            self._reuse_snapshot(value)
        if id(value) not in context.memo and not has_immutable_items(value):
            size = size_bytes(value)
            context.large_from = large_from(size)
        if (
            is_alone
            and size >= BULK_BYTES
            and type(value) in (list, dict)
            and is_private_tree(value, is_scalar)
        ):
            return self._keep_tree(value)
        return context.copy_all(value, size)

    def _keep_tree(self, value: Any) -> Any:
        """Copy plain data without the memo, which would get an entry for every record in the arguments of a map.

        A reader that also gets another value needs a copy from the memo, since that value may be a view of this one.
        """
        layout = CopyLayout(is_tree=True)
        copied = self._trees[id(value)] = layout(CopyContext(), value)
        self._copying.add_hint(copied, layout)
        return copied

    def keep_items(self, values: list[Any]) -> list[Any]:
        """Return copies of many small values, which are not measured. Each may be lent without the others."""
        self._copying.large_from = LARGE_ARRAY_BYTES
        with gc_paused():  # the collector would search the new containers again and again
            copies: list[Any] = self._copying.copy_all(values)
        return copies

    def _reuse_snapshot(self, value: Any) -> None:
        """Use an earlier group's copy of plain data if it is unchanged, so that a loop of submits stores it once."""
        self._long.append(id(value))
        layout = _snapshots.get(id(value))
        # A part with another reference might be among this group's values too, and would need to be in the memo.
        if layout is not None and is_private_tree(value, is_scalar) and is_same_tree(value, layout.snapshot):
            self._copying.memo[id(value)] = layout.snapshot
            self._copying.add_hint(layout.snapshot, layout)

    def share(self, value: Any) -> None:
        """Share an object with all readers, wherever it occurs."""
        self._copying.own(value)
        self._copying.add_hint(value, no_copy)

    def copies(self) -> Iterable[Any]:
        """Return all objects that it has made."""
        return self._copying.memo.values()

    def pop_one_shots(self) -> list[Any]:
        """Return the one-shot iterators that were found since the last call."""
        one_shots, self._copying.one_shots = self._copying.one_shots or [], []
        return one_shots

    def done(self) -> None:
        """Complete the hints."""
        self._copying.finish()
        for at in self._long:
            copied = self._trees.get(at) or self._copying.memo.get(at)
            snapshot, layout = self.hints.get(id(copied), (None, None))
            if isinstance(layout, CopyLayout) and layout.is_tree:
                layout.snapshot, _snapshots[at] = snapshot, layout


MAPPED_FROM: Final = 1 << 18
"""The size in bytes from which mapping an array for each call is cheaper than copying it."""


class RepeatedLoan(CopyContext):
    """Stores a task's unmodified arguments, to lend them to each of the calls that the task makes.

    No call sees another's changes. Besides immutable values, these are shared instead of copied: read-only
    arrays, and named tuples, frozen dataclasses, mapping proxies and partials that hold nothing mutable.

    Examples
    --------
    >>> loan = RepeatedLoan()
    >>> kept = loan.keep_common({"base": ["id"]})
    >>> loan.new_context().copy_all(kept)["base"].append("age")
    >>> loan.new_context().copy_all(kept)
    {'base': ['id']}
    """

    def __init__(self) -> None:
        super().__init__(hints={})

    def keep_common(self, value: Any) -> Any:
        """Store the arguments that all calls receive. Return the value itself if it is immutable.

        Raises
        ------
        Unpicklable
            If it contains a one-shot iterator.
        """
        self.large_from, self.one_shots = MAPPED_FROM, None
        return self.copy_all(value)

    def keep_item(self, value: Any) -> Any:
        """Store the item of one call, which may share parts with other items."""
        self.large_from, self.one_shots = sys.maxsize, []
        return self.copy_all(value)

    def new_context(self) -> CopyContext:
        """Return the context that copies the stored values for one call. Call `finish` first."""
        context = CopyContext((self.hints,))
        context.one_shots = []
        return context

    def share(self, value: Any) -> Any:
        """Share an object with all calls."""
        self.add_hint(value, no_copy)
        return self.own(value)

    def copy(self, value: Any) -> Any:
        """Store a part of a value."""
        if id(value) not in self.memo:
            if (view := view_to_lend(self, value)) is not None:
                return view
            parts = _parts_if_frozen(value)
            if parts is not None and all(self.copy(part) is part for part in parts):
                return self.share(value)
        return super().copy(value)

    def copy_instances(self, values: list[Any]) -> None:
        """Return None, so that `copy` sees each instance, and shares the frozen ones."""


def _parts_if_frozen(value: Any) -> Iterable[Any] | None:
    """Return the contents of an object whose fields cannot be reassigned, or None for any other object."""
    kind = type(value)
    if kind is types.MappingProxyType:
        return [*value, *value.values()]
    if kind is functools.partial:
        return [value.func, *value.args, *value.keywords.values(), *vars(value).values()]
    if kind is not tuple and issubclass(kind, tuple):
        return None if hasattr(value, "__dict__") else list(value)
    if getattr(getattr(kind, "__dataclass_params__", None), "frozen", False):
        fields = [getattr(value, field.name, None) for field in dataclasses.fields(value)]
        return [*fields, *getattr(value, "__dict__", {}).values()]
    return None
