"""Copies the attributes of a node into nested tuples, which can be compared whatever the node holds."""

from __future__ import annotations

import dataclasses
import functools
from collections import defaultdict, deque
from collections.abc import Callable, Container
from enum import Enum
from typing import Any, Final

from agentflow.check.object_state import descriptor_names, own_attributes, state_bytes
from agentflow.core.custom_nodes.context import ATOMS, Context, state_of
from agentflow.errors.user_code import is_library_module
from agentflow.introspection.slots import slots_of

DEPTH_MAX: Final = 50
"""How deep objects within objects are followed; a linked list would overflow the stack."""

BRIEF_ITEMS: Final = 32
"""A brief copy has only the length of a longer container, and follows this many objects of an attribute."""

_EXACT: Final = ATOMS - {float}
_CONTAINERS: Final = (dict, list, tuple, set, frozenset, deque)


@dataclasses.dataclass(frozen=True)
class _Defaults:
    """The items of a `defaultdict`, which grows when it is read."""

    items: tuple[Any, ...]
    factory: Callable[[], Any] = dataclasses.field(compare=False)


class Contents:
    """The `attributes` of a node at one moment, apart from the `shared` objects; `cost` is the work that this took."""

    def __init__(self, node: Any, shared: Container[int] = (), *, is_brief: bool = False) -> None:
        self.node, self.is_brief, self.cost, self._shared = node, is_brief, 20, shared
        self.attributes = {name: self._copy(each, {id(node): 0}) for name, each in _fields(node).items()}

    def _copy(self, value: Any, seen: dict[int, int], depth: int = 0) -> Any:
        kind: Any = type(value)
        self.cost += 5
        if kind in ATOMS:
            return value if value == value else "nan"
        if id(value) in seen:
            return ..., seen[id(value)]
        if issubclass(kind, Context):
            return pending_in(value)
        if issubclass(kind, Enum):
            return value._name_
        if id(value) in self._shared and kind not in (tuple, frozenset):
            return ..., id(value)
        if depth > DEPTH_MAX or (self.is_brief and len(seen) > BRIEF_ITEMS):
            return ...
        if callable(value) and hasattr(value, "__name__"):
            return value.__name__
        seen[id(value)] = len(seen)
        base: Any = next((each for each in _CONTAINERS if issubclass(kind, each)), None)
        if base is None and _is_library_class(kind):
            state = b"" if self.is_brief else state_bytes(value)
            self.cost += 50 + len(state) // 20
            return state

        def copies(parts: Any) -> tuple[Any, ...]:
            self.cost += 10 + len(parts := tuple(parts))
            return tuple(
                [each if type(each) in _EXACT else self._copy(each, seen, depth + 1) for each in parts]
            )

        if base is None:
            return kind.__name__, copies(_fields(value).values())
        # The methods of the base class, because those of a subclass are the user's code.
        if self.is_brief and base.__len__(value) > BRIEF_ITEMS:
            return None if kind is defaultdict else base.__len__(value)
        items = copies(base.__iter__(value))
        if base is dict:
            items = tuple(zip(items, copies(dict.values(value)), strict=True))
        if issubclass(kind, defaultdict) and value.default_factory:
            return _Defaults(items, value.default_factory)
        return frozenset(items) if base in (set, frozenset) else items

    def is_only_read(self, before: Any, after: Any) -> bool:
        """Return whether two copies of an attribute differ only by the items that reading a `defaultdict` adds."""
        if before == after:
            return True
        if type(before) is type(after) is _Defaults:
            added = after.items[len(before.items) :]
            defaults = tuple((key, self._copy(after.factory(), {0: 0})) for key, _ in added)
            before, after = before.items + defaults, after.items
        if type(before) is type(after) is tuple and len(before) == len(after):
            return all(map(self.is_only_read, before, after))
        return False


def is_alike(node: Any, replayed: Any) -> bool:
    """Return whether a node has the attributes of its replay, which properties have read."""
    before, after = Contents(node), Contents(replayed)
    return after.is_only_read(tuple(before.attributes.items()), tuple(after.attributes.items()))


def pending_in(ctx: Context) -> tuple[Any, ...]:
    """Return a value that changes when a method that the scenario calls sends a message or adds a timer."""
    return len(state_of(ctx).effects), *state_of(ctx).timers


def _fields(owner: Any) -> dict[str, Any]:
    """Return an object's attributes, without those that a property caches when it is read."""
    kind: Any = type(owner)
    cached = descriptor_names(kind, property, functools.cached_property)
    fields = own_attributes(owner) if _has_slots(kind) else getattr(owner, "__dict__", {})
    return {name: each for name, each in fields.items() if name[:2] != "__" and name not in cached}


@functools.lru_cache(maxsize=256)
def _has_slots(kind: type) -> bool:
    return any(slots_of(kind))


@functools.lru_cache(maxsize=256)
def _is_library_class(kind: type) -> bool:
    return is_library_module(kind.__module__)
