"""Formats the data of nodes and messages so that the text is the same in every process.

`repr` shows the members of a set in the order of their hashes, and most objects by their address.
"""

from __future__ import annotations

import dataclasses
import functools
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable, Iterator
from types import FunctionType, MethodType
from typing import Any, Final

from agentflow._util.text import short_repr, shorten
from agentflow.introspection.slots import slots_of

_BRACKETS: Final[dict[type, tuple[str, str]]] = {
    list: ("[", "]"),
    tuple: ("(", ")"),
    dict: ("{", "}"),
    set: ("{", "}"),
    frozenset: ("frozenset({", "})"),
    deque: ("deque([", "])"),
    defaultdict: ("{", "}"),  # its factory says nothing about its contents
    OrderedDict: ("OrderedDict({", "})"),
    Counter: ("Counter({", "})"),
}

MAX_DEPTH: Final = 30

WHOLE_CHARS: Final = 600
"""The length up to which a counterexample shows a value whole."""

FIELD_CHARS: Final = 60
"""The length up to which each field of a longer value is whole."""

FIELDS_SHOWN: Final = 60
ITEMS_SHOWN: Final = 12


def data_repr(value: Any, limit: int = 60) -> str:
    """Return what `short_repr` does, but with sorted sets, and the fields of an object in place of its address.

    Examples
    --------
    >>> class Link:
    ...     def __init__(self): self.pending, self._secret = {"b", "a"}, 1
    >>> data_repr([Link(), (1,), {10: frozenset({10, 9})}], 80)
    "[Link(pending={'a', 'b'}), (1,), {10: frozenset({9, 10})}]"
    """
    return shorten(_text(value, limit, ()), limit, placeholder="...")


def fields_repr(value: Any, limit: int = WHOLE_CHARS, outer: tuple[int, ...] = ()) -> str:
    """Format a value for a counterexample, in which any field may matter.

    A value that is longer than `limit` keeps its fields. The long ones share the limit, and lose their middle.

    Examples
    --------
    >>> fields_repr({"log": list(range(1000)), "term": 2})
    "{'log': [0, 1, 2, 3, 4, 5, ...988 more..., 994, 995, 996, 997, 998, 999], 'term': 2}"
    """
    width, inner = max(limit, FIELD_CHARS), (*outer, id(value))
    if len(text := _text(value, width, outer)) <= width:
        return text
    if (parts := _parts(value, width, inner)) is None:
        return short_repr(value, FIELD_CHARS if isinstance(value, str | bytes) else width, keep_end=True)
    if limit < FIELD_CHARS // 2:  # bounds the text of a value that is both deep and wide
        return data_repr(value, width)
    opening, labelled, closing = parts
    items = list(labelled)
    is_record = not isinstance(value, list | deque | set | frozenset) and len(items) <= FIELDS_SHOWN
    half = len(items) if is_record else ITEMS_SHOWN // 2
    left_out = len(items[half:-half])
    del items[half:-half]
    long = sum(len(_text(item, FIELD_CHARS, inner)) > FIELD_CHARS for _, item in items)
    texts = [label + fields_repr(item, limit // max(long, 2), inner) for label, item in items]
    if left_out:
        texts.insert(half, f"...{left_out:,} more...")
    return opening + ", ".join(texts) + closing


def is_plain_object(value: Any) -> bool:
    """Return whether the `repr` of a value would show only its class and address."""
    kind: Any = type(value)
    return kind.__repr__ is object.__repr__


def public_fields(value: Any, *, with_defaults: bool = True) -> dict[str, Any]:
    """Return an object's attributes that do not begin with an underscore, with class attributes as their defaults."""
    kind: type = type(value)
    slots, defaults = _declared(kind)
    names = (*defaults, *slots) if with_defaults else slots
    fields = {name: getattr(value, name) for name in names if hasattr(value, name)}
    return fields | {name: field for name, field in getattr(value, "__dict__", {}).items() if name[:1] != "_"}


@functools.lru_cache(maxsize=256)
def _declared(kind: type) -> tuple[list[str], list[str]]:
    """Return the public slots and data attributes of a class. Cached, because nodes are read after every event."""
    attributes = {name: each for base in reversed(kind.__mro__[:-1]) for name, each in vars(base).items()}
    defaults = [
        name
        for name, each in attributes.items()
        if not (hasattr(type(each), "__get__") or isinstance(each, type))
    ]
    slots = [slot.__name__ for slot in slots_of(kind)]
    return [name for name in slots if name[:1] != "_"], [name for name in defaults if name[:1] != "_"]


def _text(value: Any, limit: int, outer: tuple[int, ...]) -> str:
    """Format a value until the text is longer than `limit`; `outer` are the objects that contain it."""
    text = ""
    for piece in _pieces(value, limit, outer):
        text += piece
        if len(text) > limit:
            break
    return text


def _pieces(value: Any, limit: int, outer: tuple[int, ...]) -> Iterator[str]:
    kind, inner = type(value), (*outer, id(value))
    if id(value) in outer or len(outer) > MAX_DEPTH:
        yield "..."
    elif (parts := _parts(value, limit, inner)) is not None:
        opening, items, closing = parts
        yield opening
        for at, (label, item) in enumerate(items):
            yield f", {label}" if at else label
            yield from _pieces(item, limit, inner)
        yield closing
    elif kind is FunctionType or kind is MethodType:
        yield f"<function {getattr(value, '__name__', '')}>"
    else:
        yield short_repr(value, limit + len("...."))


def _parts(
    value: Any, limit: int, inner: tuple[int, ...]
) -> tuple[str, Iterable[tuple[str, Any]], str] | None:
    """Return the opening text, the labelled items and the closing text of a container or an object with fields."""
    kind = type(value)
    if kind in _BRACKETS and (value or kind is defaultdict):
        opening, closing = _BRACKETS[kind]
        if isinstance(value, dict):
            items = ((f"{_text(key, limit, inner)}: ", item) for key, item in value.items())
        else:
            members = _in_order(value, limit, inner) if isinstance(value, set | frozenset) else value
            items = (("", item) for item in members)
        is_single = kind is tuple and len(value) == 1
        return opening, items, "," * is_single + closing
    if (fields := _shown_fields(value)) is not None:
        return f"{kind.__name__}(", ((f"{name}=", field) for name, field in fields.items()), ")"
    return None


def _in_order(members: Iterable[Any], limit: int, outer: tuple[int, ...]) -> list[Any]:
    """Sort numbers by value, and anything else by its text, because `<` is no total order on all values."""
    numbers = sorted(each for each in members if type(each) is int)
    others = [each for each in members if type(each) is not int]
    return numbers + sorted(others, key=lambda each: _text(each, limit, outer))


def _shown_fields(value: Any) -> dict[str, Any] | None:
    """Return the fields of an object whose class has no handwritten `__repr__`."""
    if is_plain_object(value):
        return public_fields(value)
    method = type(value).__repr__
    if dataclasses.is_dataclass(type(value)) and hasattr(method, "__wrapped__"):
        return {each.name: getattr(value, each.name, None) for each in dataclasses.fields(value) if each.repr}
    if isinstance(value, tuple) and getattr(method, "__module__", "") == "collections":
        return dict(zip(getattr(value, "_fields", ()), value, strict=False))
    return None
