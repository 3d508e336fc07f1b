"""The attributes of a custom node, as verdicts, counterexamples and views show them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence, Set
from itertools import accumulate
from random import Random
from typing import Any, Final

from agentflow._util.data_repr import (
    FIELD_CHARS,
    WHOLE_CHARS,
    data_repr,
    fields_repr,
    is_plain_object,
    public_fields,
)
from agentflow._util.text import shorten
from agentflow.core.custom_nodes.context import Context
from agentflow.core.values.value_copies import alike

LAYERS_MAX: Final = 8
"""How deep objects within objects are flattened; a linked list has no such limit."""

LINE_CHARS: Final = 4000
"""The length beyond which further fields on a line are only counted."""

DIFF_LENGTH_MAX: Final = 100_000
"""How many characters of a value's repr are searched for a change."""


def fields_of(node: Any, *, with_defaults: bool = True) -> dict[str, Any]:
    """Return the public attributes of a node. A layer, which is an object that it holds, is replaced by its own.

    Examples
    --------
    >>> class Link:
    ...     def __init__(self, above): self.above, self.pending = above, []
    >>> class Process:
    ...     phase = "idle"
    ...     def __init__(self): self.link = Link(self)
    >>> fields_of(Process())
    {'phase': 'idle', 'link.pending': []}
    """
    return dict(_flattened(node, "", {id(node)}, with_defaults))


def _flattened(owner: Any, prefix: str, seen: set[int], with_defaults: bool) -> Iterator[tuple[str, Any]]:
    for name, value in public_fields(owner, with_defaults=with_defaults).items():
        if is_plain_object(value) and type(value) is not object and prefix.count(".") < LAYERS_MAX:
            # Layers refer to each other, to their node and to `ctx`.
            if id(value) not in seen and not isinstance(value, Context | Random):
                seen.add(id(value))
                yield from _flattened(value, f"{prefix}{name}.", seen, with_defaults)
        elif not callable(value):
            yield prefix + name, value


def joined_fields(fields: Sequence[str]) -> str:
    """Join formatted fields, none of which is cut."""
    shown = 1 + sum(length < LINE_CHARS for length in accumulate(map(len, fields)))
    more = [f"and {len(fields) - shown:,} more"] if len(fields) > shown else []
    return ", ".join([*fields[:shown], *more])


def changed_fields(before: Mapping[str, Any], after: Mapping[str, Any]) -> dict[str, str]:
    """Format the fields that are in both and differ.

    Examples
    --------
    >>> changed_fields({"votes": 1, "term": 1}, {"votes": 2, "term": 1})
    {'votes': '2 (was 1)'}
    """
    return {
        name: _change(before[name], value)
        for name, value in after.items()
        if name in before and not alike(before[name], value)
    }


def _change(before: Any, after: Any) -> str:
    """Format a value and its previous value.

    Of a long dict or set, only the items that differ are shown. Other long values with a common prefix, such as logs,
    are shown from the first difference.

    Examples
    --------
    >>> _change(1, 2)
    '2 (was 1)'
    >>> _change([*range(50), 7, 8], [*range(50), 9])
    '...49, 9] (was ...49, 7, 8])'
    >>> _change(dict.fromkeys(range(50), 0), dict.fromkeys(range(50), 0) | {40: 1})
    '{..., 40: 1} (was {..., 40: 0})'
    """
    new, old = _differences(before, after, LAYERS_MAX)
    return f"{new} (was {old})"


def _differences(before: Any, after: Any, depth: int) -> tuple[str, str]:
    """Format the new and the old value so that truncation does not hide where they differ."""
    new, old = fields_repr(after), fields_repr(before)
    is_long = max(len(new), len(old)) > FIELD_CHARS
    items = _differing_items(before, after, depth) if is_long and depth else ([], [])
    if any(items):
        new, old = (
            joined_fields(["{...", *each]) + "}" if value else text
            for each, value, text in zip(items, (after, before), (new, old), strict=True)
        )
    elif new[:FIELD_CHARS] == old[:FIELD_CHARS]:
        new, old = data_repr(after, DIFF_LENGTH_MAX), data_repr(before, DIFF_LENGTH_MAX)
        same = next((at for at, (a, b) in enumerate(zip(new, old, strict=False)) if a != b), 0)
        begin = new.rfind(" ", 0, max(0, same - 2)) + 1
        new, old = (
            "..." + shorten(text[begin:], WHOLE_CHARS, placeholder="...", keep_end=True)
            for text in (new, old)
        )
    return new, old


def _differing_items(before: Any, after: Any, depth: int) -> tuple[list[str], list[str]]:
    """Format the new and the old items that differ between two dicts or two sets; none for other values."""
    if isinstance(before, Set) and isinstance(after, Set):
        return sorted(map(fields_repr, after - before)), sorted(map(fields_repr, before - after))
    if not (isinstance(before, Mapping) and isinstance(after, Mapping)):
        return [], []
    new: list[str] = []
    old = [f"{fields_repr(key)}: {fields_repr(value)}" for key, value in before.items() if key not in after]
    for key, value in after.items():
        if key not in before:
            new.append(f"{fields_repr(key)}: {fields_repr(value)}")
        elif not alike(before[key], value):
            for items, text in zip((new, old), _differences(before[key], value, depth - 1), strict=True):
                items.append(f"{fields_repr(key)}: {text}")
    return new, old
