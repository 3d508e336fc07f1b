"""The items of a map, as a list.

Law: an iterable that never ends is refused before it fills the memory.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sized
from itertools import islice
from typing import Any, Final

from agentflow.errors import InvalidConfig

__all__ = ["MAX_BYTES", "MAX_ITEMS", "items_of"]

MAX_ITEMS: Final = 10_000_000
"""The most tasks of one map, and the most items that are read from an iterable without a length."""

MAX_BYTES: Final = 4 << 30
"""About how many bytes of items are read from an iterable without a length."""


def items_of(value: Any, per_task: int = 1) -> list[Any]:
    """List the items of a map in which each task takes so many of them.

    Raises
    ------
    InvalidConfig
        If the value is not iterable, is text, which would make a task of each letter, or has too many items.

    Examples
    --------
    >>> items_of(range(3))
    [0, 1, 2]
    >>> items_of(range(10**12))
    Traceback (most recent call last):
    ...
    agentflow.errors.InvalidConfig: a map has at most 10,000,000 tasks, and this one has 1,000,000,000,000 items; ...
    """
    is_text = isinstance(value, str | bytes)
    if is_text or not isinstance(value, Iterable):
        why = "" if is_text else ", which is not iterable"
        raise InvalidConfig(
            f"a map needs a list, another iterable, or a handle, not {value!r}{why}", field="items"
        )
    count = _length(value)
    if count is None:
        return _read(value)
    if count > MAX_ITEMS * per_task:
        raise InvalidConfig(
            f"a map has at most {MAX_ITEMS:,} tasks, and this one has {count:,} items; give each task a range of them, or "
            "submit them in parts",
            field="items",
        )
    return list(value)


def _length(value: Iterable[Any]) -> int | None:
    try:
        return len(value) if isinstance(value, Sized) else None
    except (TypeError, OverflowError):  # a progress bar around a generator has `__len__` and no length
        return None


def _read(iterable: Iterable[Any]) -> list[Any]:
    """Read an iterable in growing steps, and estimate its size from the last item of each."""
    iterator, items, size = iter(iterable), list[Any](), 0
    while step := list(islice(iterator, min(len(items) // 8 + 1, MAX_ITEMS + 1 - len(items)))):
        items += step
        size += len(step) * _size(step[-1], 2)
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


def _size(item: Any, depth: int) -> int:
    """Estimate the bytes of an item from its first few parts."""
    own = getattr(item, "nbytes", 0)
    size = max(sys.getsizeof(item), own if type(own) is int else 0)
    if depth and type(item) in (tuple, list, dict) and item:
        parts = list(islice(item.values() if type(item) is dict else item, 4))
        size += len(item) * sum(_size(part, depth - 1) for part in parts) // len(parts)
    return size
