"""How built-in containers are copied, and what refers to parts of them: views, methods, weak references.

Law: a container that holds only immutable values is copied by C code, in one step.
"""

from __future__ import annotations

import types
import weakref
from collections import OrderedDict, deque
from operator import is_
from typing import TYPE_CHECKING, Any, Final

from agentflow.objects.copy_objects import as_it_is, pinned, refuse
from agentflow.objects.immutable import IMMUTABLE

if TYPE_CHECKING:
    from agentflow.objects.copying import Copying, Way

MANY: Final = 32
"""From how many items on it is noted how a container is copied."""


def _list(copying: Copying, value: list[Any]) -> Any:
    made: Any
    if IMMUTABLE.issuperset(map(type, value)):
        made = copying.memo[id(value)] = value.copy()
        if len(made) >= MANY:
            copying.note(made, _shallow)
        return made
    if len(value) >= MANY and (made := copying.rows(value)) is not None:
        copying.memo[id(value)] = made
        copying.table(made)
        return made
    made = copying.memo[id(value)] = []  # before its items: one of them may contain it
    copy = copying.copy
    made.extend([copy(each) for each in value])
    if len(made) >= MANY and all(map(is_, made, value)):
        copying.note(made, _shallow)
    return made


def _dict(copying: Copying, value: dict[Any, Any]) -> Any:
    memo, copy, at = copying.memo, copying.copy, id(value)
    value = value.copy()  # another thread may add to it meanwhile
    has_immutable_keys = IMMUTABLE.issuperset(map(type, value))
    if has_immutable_keys and IMMUTABLE.issuperset(map(type, value.values())):
        memo[at] = value
        if len(value) >= MANY:
            copying.note(value, _shallow)
        return value
    if has_immutable_keys and len(value) >= MANY and (rows := copying.rows(value.values())) is not None:
        made = memo[at] = dict(zip(value, rows, strict=True))
        copying.table(made)
        return made
    made = memo[at] = {}
    for key, item in value.items():
        made[key if has_immutable_keys else copy(key)] = copy(item)
    return made


def _tuple(copying: Copying, value: tuple[Any, ...]) -> Any:
    if IMMUTABLE.issuperset(map(type, value)):
        is_immutable = True
    else:
        copy = copying.copy
        parts = [copy(each) for each in value]
        is_immutable = all(map(is_, parts, value))
    if is_immutable:
        return _unchanging(copying, value)
    # It may have been made meanwhile, by a part that contains it.
    return copying.memo.setdefault(id(value), tuple(parts))


def _set(copying: Copying, value: set[Any]) -> Any:
    made: set[Any]
    items = list(value)
    if IMMUTABLE.issuperset(map(type, items)):
        made = copying.memo[id(value)] = set(items)
        if len(made) >= MANY:
            copying.note(made, _shallow)
        return made
    made = copying.memo[id(value)] = set()
    made.update([copying.copy(each) for each in items])
    return made


def _frozenset(copying: Copying, value: frozenset[Any]) -> Any:
    items = list(value)
    parts = items if IMMUTABLE.issuperset(map(type, items)) else [copying.copy(each) for each in items]
    if all(map(is_, parts, items)):
        return _unchanging(copying, value)
    return copying.memo.setdefault(id(value), frozenset(parts))


def _unchanging(copying: Copying, value: tuple[Any, ...] | frozenset[Any]) -> Any:
    """Hand on a container that cannot change; a long one is looked through only once."""
    if len(value) >= MANY:
        copying.memo[id(value)] = value
        copying.note(value, as_it_is)
    return value


def _deque(copying: Copying, value: deque[Any]) -> Any:
    made = copying.memo[id(value)] = deque(maxlen=value.maxlen)
    made.extend([copying.copy(each) for each in list(value)])
    return made


def _shallow(copying: Copying, value: Any) -> Any:
    return value.copy()


def _remembered(copying: Copying, value: Any) -> Any:
    made = copying.memo[id(value)] = value.copy()
    return made


def rows_of_list(copying: Copying, value: list[Any]) -> Any:
    """Copy a list of rows, each of which holds only immutable values."""
    return [row.copy() for row in value]


def rows_of_dict(copying: Copying, value: dict[Any, Any]) -> Any:
    """Copy a dict of such rows."""
    return {key: row.copy() for key, row in value.items()}


# --- views, methods and references --------------------------------------------------------------------------------


def _keys(copying: Copying, value: Any) -> Any:
    return copying.copy(copying.keep_alive(dict(value.mapping))).keys()


def _values(copying: Copying, value: Any) -> Any:
    return copying.copy(copying.keep_alive(dict(value.mapping))).values()


def _items(copying: Copying, value: Any) -> Any:
    return copying.copy(copying.keep_alive(dict(value.mapping))).items()


def _proxy(copying: Copying, value: Any) -> Any:
    return types.MappingProxyType(copying.copy(copying.keep_alive(dict(value))))


def _memoryview(copying: Copying, value: memoryview) -> Any:
    return copying.whole(value, _bytes_anew)


def _bytes_anew(copying: Copying, value: memoryview) -> Any:
    data = value.tobytes()
    made = memoryview(data if value.readonly else bytearray(data))
    if value.format != "B" or value.ndim != 1:
        made = made.cast(value.format, value.shape)  # type: ignore[call-overload]
    copying.memo[id(value)] = made
    return made


def _method(copying: Copying, value: types.MethodType) -> Any:
    owner = copying.copy(value.__self__)
    return value if owner is value.__self__ else types.MethodType(value.__func__, owner)


def _built_in(copying: Copying, value: Any) -> Any:
    """Copy the object of a method written in C, but not a container: `found.append` is called for its effect."""
    owner = value.__self__
    if isinstance(owner, types.ModuleType | type | list | dict | set | deque | bytearray):
        return pinned(copying, value)
    mine = copying.copy(owner)
    return value if mine is owner else getattr(mine, value.__name__)


def _reference(copying: Copying, value: weakref.ref[Any]) -> Any:
    """Let a weak reference to a part of the value refer to the part's copy, as that of a node to its parent."""
    target = value()
    if target is None:
        return value
    if id(target) not in copying.memo or value.__callback__ is not None:
        return copying.whole(value, refuse)
    return weakref.ref(copying.memo[id(target)])


CONTAINER_WAYS: Final[dict[type, Way]] = {
    list: _list,
    dict: _dict,
    tuple: _tuple,
    set: _set,
    frozenset: _frozenset,
    deque: _deque,
    bytearray: _remembered,
    type({}.keys()): _keys,
    type({}.values()): _values,
    type({}.items()): _items,
    type(OrderedDict().keys()): _keys,
    type(OrderedDict().values()): _values,
    type(OrderedDict().items()): _items,
    types.MappingProxyType: _proxy,
    memoryview: _memoryview,
    types.MethodType: _method,
    types.BuiltinMethodType: _built_in,
    weakref.ref: _reference,
}
