"""Separates the objects that only one call uses, as in `flow.add(shard.total)`, from what several calls share.

Each of the former is pickled apart, and borrows the shared objects that it refers to. An object that is shared only from
within a long container or a library's object is not found, so each call then has its own copy of it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final

from agentflow.execution.placement.contents import is_sent_by_value
from agentflow.introspection.reach import CONTAINERS, SCALARS, Links, parts_of, walk
from agentflow.objects.copying import reduces_as

SEARCHED_ITEMS: Final = 32
"""A longer container is taken for data."""

LONG_TEXT: Final = 1000
"""A shorter string is not worth borrowing."""

_OF_FUNCTION: Final = Links({"closure", "default", "global"})


def borrowed_by(single: Sequence[Any], shared: Sequence[Any]) -> dict[int, list[Any]]:
    """Return the shared objects that each `single` one refers to, by its id. One that others reach is left out.

    Examples
    --------
    >>> table = [1]
    >>> one, other = {"rows": [2], "table": table}, {"rows": [3], "table": table}
    >>> borrowed_by([one, other], [])[id(one)]
    [[1]]
    """
    seen = {id(obj): obj for obj in walk(shared, _pickled_parts, id)}
    reached_twice = list(shared)
    for root in single:
        for obj in list(_walk_until(root, seen)):
            if id(obj) in seen:
                reached_twice.append(obj)
            seen[id(obj)] = obj
    common = {id(obj): obj for obj in walk(reached_twice, _pickled_parts, id)}
    return {
        id(root): [obj for obj in _walk_until(root, common) if id(obj) in common]
        for root in single
        if id(root) not in common
    }


def _walk_until(root: Any, ends: dict[int, Any]) -> Iterable[Any]:
    return walk([root], lambda obj: () if id(obj) in ends else _pickled_parts(obj), id)


def _pickled_parts(obj: Any) -> list[Any]:
    """Return objects that the pickle of an object certainly contains."""
    kind = type(obj)
    parts: list[Any] = []
    if kind is FunctionType:
        if is_sent_by_value(obj):
            parts = [obj.__code__, *_values(obj, _OF_FUNCTION)]
    elif kind is MethodType:
        parts = [obj.__self__, obj.__func__]
    elif kind in CONTAINERS:
        if len(obj) <= SEARCHED_ITEMS:
            parts = _values(obj, Links({"item"}))
    elif issubclass(kind, type):
        if is_sent_by_value(obj):
            parts = [member for member in vars(obj).values() if type(member) is FunctionType]
    elif kind not in SCALARS and kind is not CodeType and not issubclass(kind, ModuleType):
        parts = [kind, *(_values(obj, Links({"attribute"})) if reduces_as(kind, object) else ())]
    return list(filter(_has_identity, parts))


def _values(obj: Any, links: Links) -> list[Any]:
    return [part.value for part in parts_of(obj, links)]


def _has_identity(value: Any) -> bool:
    if type(value) in (str, bytes):
        return len(value) >= LONG_TEXT
    return type(value) not in SCALARS
