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
    elif kind in _BRACKETS and (value or kind is defaultdict):
        opening, closing = _BRACKETS[kind]
        if isinstance(value, dict):
            items = ((f"{_text(key, limit, inner)}: ", item) for key, item in value.items())
        else:
            members = _in_order(value, limit, inner) if isinstance(value, set | frozenset) else value
            items = (("", item) for item in members)
        is_single = kind is tuple and len(value) == 1
        yield from _listed(opening, items, "," * is_single + closing, limit, inner)
    elif (fields := _shown_fields(value)) is not None:
        named = ((f"{name}=", field) for name, field in fields.items())
        yield from _listed(f"{kind.__name__}(", named, ")", limit, inner)
    elif kind is FunctionType or kind is MethodType:
        yield f"<function {getattr(value, '__name__', '')}>"
    else:
        yield short_repr(value, limit + len("...."))


def _listed(
    opening: str, items: Iterable[tuple[str, Any]], closing: str, limit: int, outer: tuple[int, ...]
) -> Iterator[str]:
    yield opening
    for at, (label, item) in enumerate(items):
        yield f", {label}" if at else label
        yield from _pieces(item, limit, outer)
    yield closing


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
