"""Reads the items of a map into a list.

Invariant: each item has the value that it had when the iterable yielded it, even if the iterable mutates
it later. An infinite iterable is rejected before it exhausts memory.

A snapshot takes 20 to 50 microseconds for a small object, and a copy for an array. Numbers, strings, flat rows, the items
of a list and objects to which a generator keeps no reference cost almost nothing.
"""

from __future__ import annotations

import gc
import itertools
import sys
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable, Iterator, Sized
from itertools import islice
from typing import Any, Final

from agentflow._util.text import short_repr
from agentflow.core.scheduling.handles import MapHandle, TaskHandle
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.values.references import SHORT, is_private
from agentflow.core.values.snapshots import SmallSnapshot, StateSaver, has_same_items, is_flat
from agentflow.core.values.value_copies import ATOMS
from agentflow.errors import InvalidConfig
from agentflow.errors.suspect_results import warn_of_results

MAX_ITEMS: Final = 10_000_000
"""The maximum number of tasks in a map, and of items read from an iterable without a length."""

MAX_BYTES: Final = 4 << 30
"""The approximate maximum size of the items read from an iterable without a length."""

_EMPTY: Final[tuple[Any, ...]] = (
    [],
    (),
    {},
    {}.keys(),
    {}.values(),
    {}.items(),
    set(),
    frozenset(),
    deque(),
    OrderedDict(),
)
_STORED: Final = frozenset(
    {range, *map(type, _EMPTY), *(type(iter(each)) for each in (range(0), *_EMPTY))}
    | {itertools.repeat, itertools.count, itertools.product, itertools.combinations, itertools.permutations}
)
"""Iterables that run no user code between items, so that no item can change during iteration."""

_GROUP: Final = type(next(itertools.groupby([0]))[1])


def items_of(value: Any, per_task: int = 1) -> list[Any]:
    """Return the items of a map in which each task takes `per_task` items.

    Raises
    ------
    InvalidConfig
        If the value is not iterable, has too many items, or is text, which would become one task per character.

    Examples
    --------
    >>> items_of(range(3))
    [0, 1, 2]
    >>> row = []
    >>> items_of(row.append(number) or row for number in range(3))
    [[0], [0, 1], [0, 1, 2]]
    >>> items_of(range(10**12))
    Traceback (most recent call last):
    ...
    agentflow.errors.InvalidConfig: a map has at most 10,000,000 tasks, and this one has 1,000,000,000,000 items; ...
    """
    refuse_text(value, "items")
    if not isinstance(value, Iterable):
        raise InvalidConfig(
            f"a map needs a list, another iterable, or a handle, not {value!r}, which is not iterable",
            field="items",
        )
    count = length_of(value)
    if count is not None and count > MAX_ITEMS * per_task:
        raise InvalidConfig(
            f"a map has at most {MAX_ITEMS:,} tasks, and this one has {count:,} items; give each task a range of them, or "
            "submit them in parts",
            field="items",
        )
    if is_stored(value):
        return _read(iter(value), _size_of_row) if count is None else list(value)
    if count is not None:
        return read_all(iter(value))
    reader = _Reader()
    return reader.restore(_read(reader.read(iter(value)), _sizer_for(value), lambda: reader.copied_bytes))


def refuse_text(value: Any, field: str) -> None:
    """Raise if the items of a map are a string, which is usually meant as one item."""
    if isinstance(value, str | bytes):
        raise InvalidConfig(
            f"a map needs a list of items, not {short_repr(value)}; write [text] for one call, or list(text) for a call "
            "per character",
            field=field,
        )


def warn_if_meant_to_zip(fn: Callable[..., Any], items: Any, args: tuple[Any, ...]) -> None:
    """Warn if a further argument of `Workflow.map` has one value for each item, as those of `Cluster.map` have."""
    for each in args:
        is_column = isinstance(each, list | tuple | range | MapHandle) or hasattr(type(each), "dtype")
        if (
            is_column
            and each is not items
            and _extent(each) not in (None, 0, 1)
            and _extent(each) == _extent(items)
        ):
            has_length = isinstance(_extent(items), int)
            pairs = "zip(xs, ys)" if has_length else "flow.add(lambda a, b: list(zip(a, b)), xs, ys)"
            warn_of_results(
                f"flow.map(f, xs, ys) gives all of ys to every call of {name_of(fn)}; unlike cluster.map, it does not zip. "
                f"For one of each, write flow.map(lambda pair: f(*pair), {pairs}). To give every call all of it, "
                "pass it by keyword"
            )
            return


def _extent(items: Any) -> int | str | None:
    """Return the number of items if it is known, or else the id of the task whose result determines it."""
    while isinstance(items, MapHandle) and items.source is not None:
        items = items.source
    return items.id if isinstance(items, TaskHandle) else length_of(items)


def read_all(iterator: Iterator[Any]) -> list[Any]:
    """Return all items of an iterator, without a limit, each as it was when it was yielded."""
    reader = _Reader()
    return reader.restore(list(reader.read(iterator)))


def is_stored(value: Any) -> bool:
    """Return whether all items of an iterable already exist, as in a list or a `zip` of lists."""
    kind = type(value)
    if kind in (zip, enumerate, islice):
        parts = [
            each for part in gc.get_referents(value) for each in (part if type(part) is tuple else [part])
        ]
        return all(is_stored(part) for part in parts if isinstance(part, Iterator))
    if (kind.__module__, kind.__name__) == ("builtins", "iterator"):  # the iterator of an array
        return all(map(is_stored, gc.get_referents(value)))
    return kind in _STORED or kind is getattr(sys.modules.get("numpy"), "ndarray", None)


class _Reader:
    """Reads an iterator that may mutate the items that it has yielded."""

    def __init__(self) -> None:
        self._saver = StateSaver()
        self._rows: dict[int, Any] = {}
        """By position, copies of the items that are short and flat; that is much cheaper than a snapshot."""
        self._taken: dict[int, Any] = {}

    @property
    def copied_bytes(self) -> int:
        """The size of the snapshots that may be retained."""
        return self._saver.copied_bytes

    def read(self, iterator: Iterator[Any]) -> Iterator[Any]:
        """Yield the items, and take a snapshot of each one that other code could still mutate."""
        rows, taken = self._rows, self._taken
        last: list[Any] = []
        at = -1
        for item in iterator:
            if last:
                # Most generators have dropped the previous item by now, and its snapshot need not take memory.
                if type(taken[at]) is not SmallSnapshot and is_private(last):
                    last = self._saver.restore(last, [taken.pop(at)])
                yield last.pop()
            at += 1
            kind = type(item)
            if kind in ATOMS or (kind is tuple and ATOMS.issuperset(map(type, item))):
                yield item
            elif kind in (list, dict) and len(item) <= SHORT and is_flat(item):
                rows[at] = item.copy()
                yield item
            else:
                last = [with_group_read(item)]
                del item
                if is_private(last):
                    yield last.pop()
                else:
                    taken[at] = self._saver.take(last[0])
        yield from last

    def restore(self, items: list[Any]) -> list[Any]:
        """Replace the items that have changed since they were read with their snapshots."""
        for at, row in self._rows.items():
            if not has_same_items(items[at], row):
                items[at] = row
        values = self._saver.restore(map(items.__getitem__, self._taken), self._taken.values())
        for at, value in zip(self._taken, values, strict=True):
            items[at] = value
        return items


def with_group_read(item: Any) -> Any:
    """Materialize a group of `itertools.groupby`, which becomes empty when the next group is yielded."""
    if type(item) is _GROUP:
        return iter(list(item))
    if type(item) is tuple and _GROUP in map(type, item):
        return tuple(map(with_group_read, item))
    return item


def length_of(value: Iterable[Any]) -> int | None:
    """Return the length of an iterable, or None if it has none."""
    try:
        return len(value) if isinstance(value, Sized) else None
    except (TypeError, OverflowError):  # a progress bar around a generator has `__len__` and no length
        return None


def _read(
    iterator: Iterator[Any], size_of: Callable[[Any], int], copied_bytes: Callable[[], int] = int
) -> list[Any]:
    """Read an iterator in growing chunks, estimating the total size from the last item of each chunk."""
    items, size = list[Any](), 0
    while step := list(islice(iterator, min(len(items) // 8 + 1, MAX_ITEMS + 1 - len(items)))):
        items += step
        size = max(size + len(step) * size_of(step[-1]), copied_bytes())
        if len(items) > MAX_ITEMS or size > MAX_BYTES:
            count = len(items)
            del items[:], step[:]  # the traceback would keep them
            raise InvalidConfig(
                f"a map reads all its items before it starts, and this iterable had not ended after {count:,} items of about "
                f"{size >> 20:,} MiB; nothing was started. Submit it in parts, with itertools.islice; if it does end, pass a "
                "list, or let each task load its own item",
                field="items",
            )
    return items


def _size_of_row(item: Any) -> int:
    """Return the bytes that reading an item of a stored iterable adds. Only a tuple around its values may be new."""
    return sys.getsizeof(item) if type(item) is tuple else 0


def _sizer_for(iterable: Any) -> Callable[[Any], int]:
    """Return a function that estimates the bytes that reading an item adds. What a zip takes from a list adds none."""
    if type(iterable) is not zip:
        return lambda item: _size(item, 2)
    are_new = [not is_stored(each) for each in iterable.__reduce__()[1]]
    return lambda row: _size_of_row(row) + sum(_size(part, 1) for part in itertools.compress(row, are_new))


def _size(item: Any, depth: int) -> int:
    """Estimate the bytes of an item from its first few parts."""
    own = getattr(item, "nbytes", 0)
    size = max(sys.getsizeof(item), own if type(own) is int else 0)
    if depth and type(item) in (tuple, list, dict) and item:
        parts = list(islice(item.values() if type(item) is dict else item, 4))
        size += len(item) * sum(_size(part, depth - 1) for part in parts) // len(parts)
    return size
