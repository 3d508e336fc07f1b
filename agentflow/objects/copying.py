"""Deep copies that skip immutable parts.

Invariant: modifying a copy affects neither the original nor any other copy. An object that occurs twice in a
value is copied once. Two kinds of objects are shared instead: immutable ones, and those that cannot be
copied, such as a lock, a socket, a connection, or any object that holds one.

This is like `copy.deepcopy`, but plain containers of immutable values are copied in C, which is about 20
times as fast. Each type has a *copier* function. This module has those for containers and ordinary objects,
and `arrays` registers those for NumPy, pandas and Arrow. When a value is stored, the copiers record *hints*,
so that later copies of it need not inspect every item again.
"""

from __future__ import annotations

import copyreg
import datetime
import decimal
import enum
import fractions
import io
import pathlib
import re
import sys
import threading
import types
import uuid
import weakref
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Collection, Iterable
from itertools import chain
from operator import is_
from typing import Any, Final, TypeAlias

from agentflow._util.forks import free_in_children
from agentflow._util.global_generators import module_of_generator
from agentflow._util.text import a_kind
from agentflow.errors import Unpicklable
from agentflow.objects.shared_memory import Pages

IMMUTABLE: Final[frozenset[type]] = frozenset(
    {
        *(
            type(None),
            type(Ellipsis),
            type(NotImplemented),
            bool,
            int,
            float,
            complex,
            str,
            bytes,
            range,
            slice,
        ),
        *(type, object, types.FunctionType, types.ModuleType, types.CodeType, types.GenericAlias),
        *(types.WrapperDescriptorType, types.MethodDescriptorType, types.ClassMethodDescriptorType),
        *(datetime.date, datetime.time, datetime.datetime, datetime.timedelta, datetime.timezone),
        *(decimal.Decimal, fractions.Fraction, uuid.UUID, re.Pattern, re.Match),
        *(pathlib.PosixPath, pathlib.WindowsPath, pathlib.PurePosixPath, pathlib.PureWindowsPath),
    }
)
"""The exact types whose values are never copied: immutable ones, and those where identity matters, such as a
sentinel `object()`.
"""


def is_flat(value: Any) -> bool:
    """Return whether a value is a built-in container of immutable values."""
    kind = type(value)
    if kind is dict:
        return IMMUTABLE.issuperset(map(type, value.values()))
    return kind in (list, tuple, set) and IMMUTABLE.issuperset(map(type, value))


LARGE: Final = 1 << 23
"""The size in bytes from which it pays to lend an array without copying it."""

DEEP: Final = 15_000
"""The recursion limit for copying; a thread's stack has room for several times as many frames.

A more deeply nested value is shared.
"""

_deep: Final = free_in_children(threading.Lock())

Way: TypeAlias = "Callable[[Copying, Any], Any]"
"""A function that copies one value within a `Copying`."""

Notes: TypeAlias = dict[int, tuple[Any, Way]]
"""The copiers for parts of a stored value, by `id`. Each entry also holds the part, so that its id is not reused."""

_resolvers: Final[list[Callable[[type], Way | None]]] = []
_BUFFERS: Final = (io.BytesIO, io.StringIO)


class Storage(enum.Enum):
    """How the large arrays of a value are stored."""

    PAGES = enum.auto()
    """Copied into `Pages`, which readers map."""
    COPY = enum.auto()
    """Copied in memory. This is four times as fast as `PAGES`, but each reader needs another copy."""
    VIEW = enum.auto()
    """Not copied. The caller must check with `are_unshared` that no other code can modify them."""


class Copying:
    """The state of one copy operation, which may cover several values. An object that they share is copied once.

    Parameters
    ----------
    known : iterable of dict
        The hints that were recorded when the values were stored.
    notes : dict, optional
        Receives hints for copying the copies. Pass it when storing a value.

    Attributes
    ----------
    large_from, storage
        When storing: the size from which an array counts as large, and how large arrays are stored.
    large_bytes : int
        The total size of the large arrays.
    views : list
        The large arrays that were not copied.
    pinned : dict
        The mutable objects that are shared instead of copied, by `id`.
    once : list or None
        Collects one-shot iterators such as generators. If it is None, they raise `Unpicklable`.

    Examples
    --------
    >>> row = {"name": "a"}
    >>> one, other = Copying().copy([row, row])
    >>> one is other, one is row
    (True, False)
    """

    def __init__(self, known: Iterable[Notes | None] = (), notes: Notes | None = None) -> None:
        self.memo: dict[int, Any] = {}
        self.known = [each for each in known if each]
        self.notes = notes
        self.large_from = LARGE
        self.storage = Storage.PAGES
        self.large_bytes = 0
        self.pages: list[Pages] = []
        self.views: list[Any] = []
        self.pinned: dict[int, Any] = {}
        self.maps: dict[int, Any] = {}
        self.once: list[Any] | None = None
        self._alive: list[Any] = []
        self._is_inside = False
        self._is_opaque = False
        self._again: set[int] = set()
        self._tables: list[Any] = []

    def copy(self, value: Any) -> Any:
        """Copy a value."""
        kind = type(value)
        if kind in IMMUTABLE:
            return value
        made = self.memo.get(id(value), self)
        if made is not self:
            if self.notes is not None:
                self._again.add(id(made))
            return made
        for notes in self.known:
            noted = notes.get(id(value))
            if noted is not None:
                made = self.memo[id(value)] = noted[1](self, value)
                return made
        return (_WAYS.get(kind) or _way_of(kind))(self, value)

    def copy_all(self, value: Any) -> Any:
        """Copy a top-level value, raising Python's recursion limit if necessary."""
        begun = len(self.memo)
        try:
            return self.copy(value)
        except RecursionError:
            pass
        with _deep:
            limit = sys.getrecursionlimit()
            sys.setrecursionlimit(max(limit, DEEP))
            try:
                self._forget(begun)
                return self.copy(value)
            except RecursionError:
                self._forget(begun)
                return self.own(value)
            finally:
                sys.setrecursionlimit(limit)

    def _forget(self, begun: int) -> None:
        """Roll the memo back to its first `begun` entries."""
        while len(self.memo) > begun:
            self.memo.popitem()

    def own(self, value: Any) -> Any:
        """Mark a value as one that must not be copied, for example because it already belongs to the reader."""
        self.memo[id(value)] = value
        return pinned(self, value)

    def note(self, made: Any, way: Way) -> None:
        """Record the copier for later copies of `made`, if hints are being collected."""
        if self.notes is not None:
            self.notes[id(made)] = (made, way)

    def finish(self) -> None:
        """Add hints for the tables that can be copied row by row: those whose rows are not referenced elsewhere."""
        for table in self._tables:
            rows = table.values() if type(table) is dict else table
            if not self._is_opaque and self._again.isdisjoint(map(id, rows)):
                self.note(table, _rows_of_dict if type(table) is dict else _rows_of_list)
        self._tables.clear()

    def whole(self, value: Any, way: Way) -> Any:
        """Copy an object and its contents with a copier. If any part cannot be copied, share the whole object."""
        if self._is_inside:
            return way(self, value)
        self._is_inside, begun = True, len(self.memo)
        try:
            return way(self, value)
        except (MemoryError, RecursionError):
            raise
        except Exception:
            self._forget(begun)
        finally:
            self._is_inside = False
        if is_read_once(value):
            if self.once is None:
                raise read_once(value)
            self.once.append(value)
            return value
        return self.own(value)

    def keep_alive(self, value: Any) -> Any:
        """Keep a temporary object alive until the operation ends, so that its id in the memo is not reused."""
        self._alive.append(value)
        return value

    def look_away(self) -> None:
        """Record that an object's `__deepcopy__` ran, which may have referenced rows without our seeing it."""
        self._is_opaque = True

    def rows(self, rows: Collection[Any]) -> list[Any] | None:
        """Copy the rows of a table if they are distinct, flat dicts or lists. Return None otherwise."""
        kinds = set(map(type, rows))
        if kinds == {dict}:
            is_immutable = all(IMMUTABLE.issuperset(map(type, chain(row, row.values()))) for row in rows)
        else:
            is_immutable = kinds == {list} and all(IMMUTABLE.issuperset(map(type, row)) for row in rows)
        ids = list(map(id, rows))
        if not is_immutable or len(set(ids)) < len(ids) or not self.memo.keys().isdisjoint(ids):
            return None
        made = [row.copy() for row in rows]
        self.memo.update(zip(ids, made, strict=True))
        return made

    def table(self, table: Any) -> None:
        """Record a table that was copied by `rows`, for `finish`."""
        if self.notes is not None:
            self._tables.append(table)


def hand_on(*kinds: type) -> None:
    """Register types whose instances are shared instead of copied."""
    _WAYS.update(dict.fromkeys(kinds, pinned))


def copy_by(way: Way, kind: type) -> None:
    """Register the copier for a type."""
    _WAYS[kind] = way


def register_resolver(resolve: Callable[[type], Way | None]) -> None:
    """Register a function that finds copiers for the types of libraries that may not be imported yet."""
    _resolvers.append(resolve)


def _way_of(kind: type) -> Way:
    """Find the copier for a type that has none registered."""
    if issubclass(kind, type | enum.Enum | BaseException):
        return pinned
    if issubclass(kind, _BUFFERS):
        return copy_by_parts
    for resolve in _resolvers:
        if (way := resolve(kind)) is not None:
            return way
    return copy_object


# --- objects ------------------------------------------------------------------------------------------------

_REDUCING: Final = ("__reduce_ex__", "__reduce__", "__getstate__")
_CONTAINERS: Final = (OrderedDict, defaultdict, deque, dict, list)
_RESOURCES: Final = frozenset({type(threading.Lock()), type(threading.RLock()), weakref.finalize})


def as_it_is(copying: Copying, value: Any) -> Any:
    """Return the value itself."""
    return value


def pinned(copying: Copying, value: Any) -> Any:
    """Share a value whose identity matters. It stays in memory when the value that contains it is spilled."""
    copying.pinned[id(value)] = value
    return value


def copy_object(copying: Copying, value: Any) -> Any:
    """Copy an instance of any class by `__deepcopy__` or `__reduce_ex__`, unless it owns a resource such as a lock."""
    return pinned(copying, value) if module_of_generator(value) else copying.whole(value, _anew)


def _anew(copying: Copying, value: Any) -> Any:
    kind = type(value)
    if kind in _RESOURCES or hasattr(kind, "__del__"):
        refuse(copying, value)  # an object with a finalizer owns something that its copy would not
    is_plain = all(getattr(kind, name) is getattr(object, name) for name in _REDUCING)
    if is_plain:
        attributes = getattr(value, "__dict__", None)
        if type(attributes) is dict and not _RESOURCES.isdisjoint(map(type, list(attributes.values()))):
            refuse(copying, value)  # fail early, before the other attributes are copied
    deep = getattr(kind, "__deepcopy__", None)
    if deep is not None:
        copying.look_away()
        made = copying.memo[id(value)] = deep(value, copying.memo)
        if type(made) is kind or "__deepcopy__" in vars(kind):
            return made
        del copying.memo[id(value)]  # the inherited method knows only its own class, as that of `array.array`
    parts = parts_of(value)
    if isinstance(parts, str) or (is_plain and _is_constant(value, parts)):
        return pinned(copying, value)
    return _build(copying, value, *copying.keep_alive(parts))


def copy_by_parts(copying: Copying, value: Any) -> Any:
    """Copy an object as `pickle` would, ignoring its `__deepcopy__` and `__del__`."""
    return copying.whole(value, _by_parts)


def _by_parts(copying: Copying, value: Any) -> Any:
    return _build(copying, value, *copying.keep_alive(parts_of(value)))


def parts_of(value: Any) -> Any:
    """Return an object's reduction, as `pickle` would obtain it: a name or a tuple."""
    reduce = copyreg.dispatch_table.get(type(value))
    return value.__reduce_ex__(4) if reduce is None else reduce(value)


def reduces_as(kind: type, base: type) -> bool:
    """Return whether a class inherits all its pickling methods from `base`."""
    names = (*_REDUCING, "__setstate__")
    return all(getattr(kind, name, None) is getattr(base, name, None) for name in names)


def refuse(copying: Copying, value: Any) -> Any:
    """Raise an error for a value that cannot be copied. `Copying.whole` then shares the object that contains it."""
    raise TypeError(f"a {type(value).__name__} cannot be copied")


def _build(
    copying: Copying,
    value: Any,
    make: Callable[..., Any],
    args: tuple[Any, ...],
    state: Any = None,
    items: Iterable[Any] | None = None,
    pairs: Iterable[tuple[Any, Any]] | None = None,
    setter: Callable[[Any, Any], Any] | None = None,
) -> Any:
    """Rebuild an object from its reduction. As in `pickle`, the items are added before the state is set."""
    copy = copying.copy
    given = [copy(each) for each in args]
    if id(value) in copying.memo:  # one of the arguments contains it
        return copy(value)
    made = copying.memo[id(value)] = make(*given)
    if items is not None or pairs is not None:
        _fill(copying, value, made, items, pairs)
    if state is not None:
        _set_state(made, copy(state), setter)
    return made


def _fill(
    copying: Copying,
    value: Any,
    made: Any,
    items: Iterable[Any] | None,
    pairs: Iterable[tuple[Any, Any]] | None,
) -> None:
    """Fill a rebuilt container with copies of the original's items.

    A subclass's methods are bypassed where possible: they may need attributes that are not set yet, or
    convert an item a second time.
    """
    copy, kind = copying.copy, type(made)
    base: Any = next((each for each in _CONTAINERS if issubclass(kind, each)), None)
    if base is None or kind is not type(value) or not reduces_as(kind, base):
        base = kind
    elif pairs is None:
        items = base.__iter__(value)
    else:
        pairs = base.items(value)
    if items is not None and (copies := [copy(each) for each in copying.keep_alive(list(items))]):
        if hasattr(base, "extend"):
            base.extend(made, copies)
        else:
            for each in copies:
                made.append(each)
    for key, item in copying.keep_alive(list(() if pairs is None else pairs)):
        base.__setitem__(made, copy(key), copy(item))


def _set_state(made: Any, state: Any, setter: Callable[[Any, Any], Any] | None) -> None:
    if setter is not None:
        setter(made, state)
    elif hasattr(type(made), "__setstate__"):  # on the type: an instance's `__getattr__` may accept any name
        made.__setstate__(state)
    else:
        attributes, slots = state if type(state) is tuple and len(state) == 2 else (state, None)
        if attributes:
            made.__dict__.update(attributes)
        for name, item in (slots or {}).items():
            setattr(made, name, item)


def _is_constant(value: Any, parts: tuple[Any, ...]) -> bool:
    """Return whether an object is a module's sentinel, such as `MISSING = Missing()`, which is compared with `is`."""
    if any(part is not None for part in parts[2:]):
        return False
    module = sys.modules.get(type(value).__module__)
    return any(
        each is value and name.isupper() for name, each in list(getattr(module, "__dict__", {}).items())
    )


def is_read_once(value: Any) -> bool:
    """Return whether a value is an iterator that reading exhausts. A write-only or closed file is not."""
    if not hasattr(type(value), "__next__") and not hasattr(type(value), "__anext__"):
        return False
    readable = getattr(value, "readable", None)
    try:
        return not callable(readable) or bool(readable())
    except ValueError:  # it is closed
        return False


def read_once(value: Any) -> Unpicklable:
    """Return the error for a one-shot iterator that would have several readers."""
    kind = a_kind(value)
    return Unpicklable(
        f"{kind} can be read only once, and the next reader would get nothing; return a list of its items",
        culprit=kind,
    )


# --- built-in containers ------------------------------------------------------------------------------------

MANY: Final = 32
"""The length from which a container gets a hint."""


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
    # If the tuple contains itself, copying its parts has already created the copy.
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
    """Share a deeply immutable container. A long one gets a hint, so that it is scanned only once."""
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


def _rows_of_list(copying: Copying, value: list[Any]) -> Any:
    """Copy a list of flat rows."""
    return [row.copy() for row in value]


def _rows_of_dict(copying: Copying, value: dict[Any, Any]) -> Any:
    """Copy a dict of flat rows."""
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
    """Copy a built-in method with its object.

    A container's method is shared: `found.append` is passed for its side effect.
    """
    owner = value.__self__
    if isinstance(owner, types.ModuleType | type | list | dict | set | deque | bytearray):
        return pinned(copying, value)
    mine = copying.copy(owner)
    return value if mine is owner else getattr(mine, value.__name__)


def _reference(copying: Copying, value: weakref.ref[Any]) -> Any:
    """Redirect a weak reference within the value, such as a node's parent link, to the copy of its target."""
    target = value()
    if target is None:
        return value
    if id(target) not in copying.memo or value.__callback__ is not None:
        return copying.whole(value, refuse)
    return weakref.ref(copying.memo[id(target)])


_WAYS: Final[dict[type, Way]] = {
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
