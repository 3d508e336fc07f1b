"""Divides the objects of a snapshot into those that several calls share, and those that only one call uses.

    for shard in shards:
        flow.add(shard.total)

Each call needs one shard. In a single pickle, every process would load them all. So a *single-use* object gets a pickle of
its own, which is sent with its call. If all shards refer to one table, that stays in the shared pickle, and each shard
*borrows* it: the shard's pickle has only a reference to it.

`snapshot` calls `divide`, on the submitting thread. The search does not enter long containers, or objects with their own
pickling. It misses an object that is shared only from inside those, and each call then has its own copy of that.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

from agentflow.execution.placement.contents import is_sent_by_value
from agentflow.introspection.reach import CONTAINERS, SCALARS, Links, parts_of, walk
from agentflow.objects.copying import reduces_as

SEARCHED_ITEMS: Final = 32
"""A longer container is assumed to be plain data, and is not searched."""

LONG_TEXT: Final = 1000
"""A shorter string is not worth borrowing."""

_MODULE_ATTRIBUTES: Final[tuple[str, ...]] = ("__package__", "__name__", "__path__", "__file__")
"""What cloudpickle puts into the globals of a function's copy before it adds the function's variables."""


class SingleUse(NamedTuple):
    """An object that only one call uses, and the shared objects that it refers to."""

    obj: Any
    borrowed: list[Any]


class Division(NamedTuple):
    """The result of `divide`."""

    shared: list[Any]
    """It includes all borrowed objects."""
    single_use: list[SingleUse]
    copied_globals: dict[int, dict[str, Any]]
    """For a pickler's `globals_ref`: by the `id` of a module's globals, the dict that copies of its functions get."""


def divide(objects: Sequence[Any], used_once: Sequence[Any]) -> Division:
    """Divide some objects. One of those in `used_once` is still shared if another object refers to it.

    Examples
    --------
    >>> table = ["table"]
    >>> shards = [{"rows": [1], "table": table}, {"rows": [2], "table": table}]
    >>> division = divide(shards, used_once=shards)
    >>> division.shared
    [['table']]
    >>> division.single_use[0]
    SingleUse(obj={'rows': [1], 'table': ['table']}, borrowed=[['table']])
    """
    used_once_ids = set(map(id, used_once))
    shared = {id(obj): obj for obj in objects if id(obj) not in used_once_ids}
    common = _common_objects(used_once, list(shared.values()))
    shared |= {id(obj): obj for obj in used_once if id(obj) in common}

    single_use = []
    copied_globals: dict[int, dict[str, Any]] = {}
    for obj in used_once:
        if id(obj) in common:
            continue
        borrowed = [part for part in _walk_until(obj, common) if id(part) in common]
        if type(obj) is FunctionType:
            # It borrows its globals too, so that it sees a global that one of its helpers assigns.
            borrowed.append(copied_globals.setdefault(id(obj.__globals__), _module_attributes(obj)))
        shared |= {id(part): part for part in borrowed}
        single_use.append(SingleUse(obj, borrowed))
    return Division(list(shared.values()), single_use, copied_globals)


def _common_objects(used_once: Sequence[Any], shared: Sequence[Any]) -> dict[int, Any]:
    """Return the objects that several calls reach, by `id`: from a shared object, or from two of `used_once`."""
    seen = {id(obj): obj for obj in walk(shared, _pickled_parts, id)}
    reached_twice = list(shared)
    for root in used_once:
        for obj in list(_walk_until(root, seen)):  # a list, because the loop changes `seen`
            if id(obj) in seen:
                reached_twice.append(obj)
            seen[id(obj)] = obj
    return {id(obj): obj for obj in walk(reached_twice, _pickled_parts, id)}


def _walk_until(root: Any, ends: dict[int, Any]) -> Iterable[Any]:
    """Yield an object and all its parts. Those whose `id` is in `ends` are yielded, but not entered."""
    return walk([root], lambda obj: () if id(obj) in ends else _pickled_parts(obj), id)


def _pickled_parts(obj: Any) -> list[Any]:
    """Return those direct parts of an object that its pickle certainly contains, and that are worth borrowing."""
    kind = type(obj)
    parts: list[Any] = []
    if kind is FunctionType:
        if is_sent_by_value(obj):
            parts = [obj.__code__, *_values(obj, Links({"closure", "default", "global"}))]
    elif kind is MethodType:
        parts = [obj.__self__, obj.__func__]
    elif kind in CONTAINERS:
        if len(obj) <= SEARCHED_ITEMS:
            parts = _values(obj, Links({"item"}))
    elif issubclass(kind, type):
        if is_sent_by_value(obj):
            parts = [member for member in vars(obj).values() if type(member) is FunctionType]
    elif kind not in SCALARS and kind is not CodeType and not issubclass(kind, ModuleType):
        parts = [kind]
        if reduces_as(kind, object):  # a class with its own pickling may leave attributes out
            parts += _values(obj, Links({"attribute"}))
    return list(filter(_is_worth_borrowing, parts))


def _values(obj: Any, links: Links) -> list[Any]:
    return [part.value for part in parts_of(obj, links)]


def _is_worth_borrowing(value: Any) -> bool:
    if type(value) in (str, bytes):
        return len(value) >= LONG_TEXT
    return type(value) not in SCALARS


def _module_attributes(fn: FunctionType) -> dict[str, Any]:
    return {name: fn.__globals__[name] for name in _MODULE_ATTRIBUTES if name in fn.__globals__}
