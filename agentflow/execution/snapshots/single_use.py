"""Divides the objects of a snapshot into those that several calls share, and those that only one call uses.

    for shard in shards:
        flow.add(shard.total)

Each call needs one shard. In a single pickle, every process would load them all. So a *single-use* object gets a pickle of
its own, which is sent with its call. If all shards refer to one table, that stays in the shared pickle, and each shard
*borrows* it: the shard's pickle has only a reference to it.

`snapshot` calls `divide`, on the submitting thread. The search does not enter long containers. It misses an object that
is shared only from inside those, and each call then has its own copy of that.
"""

from __future__ import annotations

import gc
from collections.abc import Iterable, Sequence
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

from agentflow.execution.task_context.copied_variables import is_sent_by_value
from agentflow.introspection.reach import CONTAINERS, SCALARS, Links, parts_of, walk
from agentflow.objects import copying

SEARCHED_ITEMS: Final = 32
"""A longer container is assumed to be plain data, and is not searched."""

LONG_TEXT: Final = 1000
"""A shorter string is not worth borrowing."""

_STATE_DEPTH: Final = 3
"""How deep an attribute may lie in a reduction. pydantic's is `(..., {"__dict__": {name: attribute}})`."""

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
    if not used_once:  # a search would run the pickling methods of objects for nothing
        return Division(list(objects), [], {})
    search = _Search()
    used_once_ids = set(map(id, used_once))
    shared = {id(obj): obj for obj in objects if id(obj) not in used_once_ids}
    common = search.common_objects(used_once, list(shared.values()))
    shared |= {id(obj): obj for obj in used_once if id(obj) in common}

    single_use = []
    copied_globals: dict[int, dict[str, Any]] = {}
    for obj in used_once:
        if id(obj) in common:
            continue
        borrowed = [part for part in search.walk_until(obj, common) if id(part) in common]
        if type(obj) is FunctionType:
            # It borrows its globals too, so that it sees a global that one of its helpers assigns.
            borrowed.append(copied_globals.setdefault(id(obj.__globals__), _module_attributes(obj)))
        shared |= {id(part): part for part in borrowed}
        single_use.append(SingleUse(obj, borrowed))
    return Division(list(shared.values()), single_use, copied_globals)


class _Search:
    """Follows the references within pickles. It examines each object once, since that may run its `__getstate__`."""

    def __init__(self) -> None:
        self._parts: dict[int, tuple[Any, list[Any]]] = {}
        """By `id`. Each entry keeps its object alive."""

    def common_objects(self, used_once: Sequence[Any], shared: Sequence[Any]) -> dict[int, Any]:
        """Return the objects that several calls reach, by `id`: from a shared object, or from two of `used_once`."""
        seen = {id(obj): obj for obj in walk(shared, self._parts_of, id)}
        reached_twice = list(shared)
        for root in used_once:
            for obj in list(self.walk_until(root, seen)):  # a list, because the loop changes `seen`
                if id(obj) in seen:
                    reached_twice.append(obj)
                seen[id(obj)] = obj
        return {id(obj): obj for obj in walk(reached_twice, self._parts_of, id)}

    def walk_until(self, root: Any, ends: dict[int, Any]) -> Iterable[Any]:
        """Yield an object and all its parts. Those whose `id` is in `ends` are yielded, but not entered."""
        return walk([root], lambda obj: () if id(obj) in ends else self._parts_of(obj), id)

    def _parts_of(self, obj: Any) -> list[Any]:
        if id(obj) not in self._parts:
            self._parts[id(obj)] = obj, _pickled_parts(obj)
        return self._parts[id(obj)][1]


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
        parts = [kind, *_pickled_attributes(obj)]
    return list(filter(_is_worth_borrowing, parts))


def _pickled_attributes(obj: Any) -> list[Any]:
    """Return the attributes of an object, or a partial's arguments, without those that its own pickling leaves out."""
    attributes = list(filter(_is_worth_borrowing, _values(obj, Links({"attribute", "argument"}))))
    if not attributes or copying.reduces_as(type(obj), object):
        return attributes
    try:
        level = [copying.parts_of(obj)]
    except Exception:  # the pickler raises this again, unless it has a reducer of its own for the class
        return []
    wanted = {id(attribute): attribute for attribute in attributes}
    found: list[Any] = []
    for _ in range(_STATE_DEPTH):
        holders = [each for each in level if type(each) in (tuple, list, dict) and id(each) not in wanted]
        level = gc.get_referents(*holders)
        found += [each for each in level if id(each) in wanted]
    return found


def _values(obj: Any, links: Links) -> list[Any]:
    return [part.value for part in parts_of(obj, links)]


def _is_worth_borrowing(value: Any) -> bool:
    if type(value) in (str, bytes):
        return len(value) >= LONG_TEXT
    return type(value) not in SCALARS


def _module_attributes(fn: FunctionType) -> dict[str, Any]:
    return {name: fn.__globals__[name] for name in _MODULE_ATTRIBUTES if name in fn.__globals__}
