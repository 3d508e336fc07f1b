"""Deep copies that skip immutable parts.

Invariant: modifying a copy affects neither the original nor any other copy. An object that occurs twice in a
value is copied once. Two kinds of objects are shared instead: immutable ones, and those that cannot be
copied, such as a lock, a socket, a connection, or any object that holds one. So is a part of a parsed page,
whose copy would lose that page.

This is like `copy.deepcopy`, but plain data is copied in C, which is about 20 times as fast; see
`bulk_copies`. Each type has a *copier* function. This module has those for containers and ordinary objects,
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
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable
from itertools import chain, repeat
from operator import is_
from typing import Any, Final, TypeAlias

from agentflow._util.system.forks import free_in_children
from agentflow._util.text import a_kind
from agentflow.core.values.plain_data import PlainScan, are_immutable
from agentflow.errors import Unpicklable
from agentflow.introspection.attributes import is_library_class, lost_attributes, own_attributes
from agentflow.introspection.global_generators import module_of_generator
from agentflow.objects.bulk_copies import CopyLayout
from agentflow.objects.shared_memory import Pages
from agentflow.serialization.documents import copy_root, is_lxml_root, is_part_of_document

NEVER_COPIED: Final[frozenset[type]] = frozenset(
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


def has_immutable_items(value: Any) -> bool:
    """Return whether a value is a built-in container of immutable values."""
    kind = type(value)
    if kind is dict:
        return NEVER_COPIED.issuperset(map(type, value.values())) and are_immutable(
            list(value), NEVER_COPIED.__contains__
        )
    return kind in (list, tuple, set) and NEVER_COPIED.issuperset(map(type, value))


def is_scalar(kind: type) -> bool:
    """Return whether the instances of a type need no copy, and may therefore be part of plain data."""
    if kind in NEVER_COPIED or issubclass(kind, enum.Enum):
        return True
    return (_COPIERS.get(kind) or _find_copier(kind)) is no_copy


LARGE_ARRAY_BYTES: Final = 1 << 23
"""The size in bytes from which it pays to lend an array without copying it."""

BULK_BYTES: Final = 1 << 13
"""The size in bytes from which it pays to test whether a value is plain data."""

MAX_DEPTH: Final = 15_000
"""The recursion limit for copying; a thread's stack has room for several times as many frames.

A more deeply nested value is shared.
"""

_recursion_lock: Final = free_in_children(threading.Lock())

Copier: TypeAlias = "Callable[[CopyContext, Any], Any]"
"""A function that copies one value within a `CopyContext`."""

CopyHints: TypeAlias = dict[int, tuple[Any, Copier]]
"""The copiers for parts of a stored value, by `id`. Each entry also holds the part, so that its id is not reused."""

_resolvers: Final[list[Callable[[type], Copier | None]]] = []
_BUFFERS: Final = (io.BytesIO, io.StringIO)


class Storage(enum.Enum):
    """How the large arrays of a value are stored."""

    PAGES = enum.auto()
    """Copied into `Pages`, which readers map."""
    COPY = enum.auto()
    """Copied in memory. This is four times as fast as `PAGES`, but each reader needs another copy."""
    VIEW = enum.auto()
    """Not copied. The caller must check with `are_unshared` that no other code can modify them."""


class CopyContext:
    """The state of one copy operation, which may cover several values. An object that they share is copied once.

    Parameters
    ----------
    known : iterable of dict
        The hints that were recorded when the values were stored.
    hints : dict, optional
        Receives hints for copying the copies. Pass it when storing a value.

    Attributes
    ----------
    large_from, storage
        When storing: the size from which an array counts as large, and how large arrays are stored.
    unmapped : LargeArrays or None
        The copier for the large arrays that are stored in ordinary memory.
    views : list
        The large arrays that were not copied.
    pinned : dict
        The mutable objects that are shared instead of copied, by `id`.
    one_shots : list or None
        Collects one-shot iterators such as generators. If it is None, they raise `Unpicklable`.
    revisited : set of int
        When storing: the ids of the copies that were reached more than once.
    has_loose_items : bool
        Whether an item of a stored value may be copied ahead of the value itself, as for a map over it.

    Examples
    --------
    >>> row = {"name": "a"}
    >>> one, other = CopyContext().copy([row, row])
    >>> one is other, one is row
    (True, False)
    """

    is_scalar = staticmethod(is_scalar)

    def __init__(self, known: Iterable[CopyHints | None] = (), hints: CopyHints | None = None) -> None:
        self.memo: dict[int, Any] = {}
        self.known = [each for each in known if each]
        self.hints = hints
        self.large_from = LARGE_ARRAY_BYTES
        self.storage = Storage.PAGES
        self.unmapped: Any = None
        self.pages: list[Pages] = []
        self.views: list[Any] = []
        self.pinned: dict[int, Any] = {}
        self.maps: dict[int, Any] = {}
        self.one_shots: list[Any] | None = None
        self._alive: list[Any] = []
        self._found: dict[type, Copier] = {}
        """The copiers of the user's classes, which a longer-lived cache would keep alive."""
        self._is_inside = False
        self._is_opaque = False
        self.revisited: set[int] = set()
        self.has_loose_items = False
        self._scan: PlainScan | None = None
        self._layouts: list[tuple[Any, CopyLayout]] = []

    def copy(self, value: Any) -> Any:
        """Copy a value."""
        kind = type(value)
        if kind in NEVER_COPIED:
            return value
        copied = self.memo.get(id(value), self)
        if copied is not self:
            if self.hints is not None:
                self.revisited.add(id(copied))
            return copied
        for hints in self.known:
            hint = hints.get(id(value))
            if hint is not None:
                copied = self.memo[id(value)] = hint[1](self, value)
                return copied
        copier = _COPIERS.get(kind) or self._found.get(kind)
        if copier is None:
            copier = self._found[kind] = _find_copier(kind)
        return copier(self, value)

    def copy_all(self, value: Any, size: int = 0) -> Any:
        """Copy a top-level value of about `size` bytes, raising Python's recursion limit if necessary."""
        memo_size = len(self.memo)
        try:
            # The copiers try a bulk copy only of long containers, but many short ones can make a large tree.
            is_tree = size >= BULK_BYTES and type(value) in (list, dict) and len(value) < HINT_FROM_ITEMS
            if is_tree and id(value) not in self.memo and (copied := self.copy_plain(value)) is not None:
                return copied
            return self.copy(value)
        except RecursionError:
            pass
        with _recursion_lock:
            limit = sys.getrecursionlimit()
            sys.setrecursionlimit(max(limit, MAX_DEPTH))
            try:
                self.roll_back(memo_size)
                return self.copy(value)
            except RecursionError:
                self.roll_back(memo_size)
                return self.own(value)
            finally:
                sys.setrecursionlimit(limit)

    def roll_back(self, memo_size: int) -> None:
        """Roll the memo back to its first `memo_size` entries."""
        while len(self.memo) > memo_size:
            self.memo.popitem()

    def own(self, value: Any) -> Any:
        """Mark a value as one that must not be copied, for example because it already belongs to the reader."""
        self.memo[id(value)] = value
        return pinned(self, value)

    def add_hint(self, copied: Any, copier: Copier) -> None:
        """Record the copier for later copies of `copied`, if hints are being collected."""
        if self.hints is not None:
            self.hints[id(copied)] = (copied, copier)

    def finish(self) -> None:
        """Add the hints for plain data, which depend on the parts that turned out to be shared."""
        for copied, layout in self._layouts:
            layout.finish(None if self._is_opaque else self.revisited)
            self.add_hint(copied, layout)
        self._layouts.clear()

    def copy_or_share(self, value: Any, copier: Copier) -> Any:
        """Copy an object and its contents with a copier. If any part cannot be copied, share the whole object."""
        if self._is_inside:
            return copier(self, value)
        self._is_inside, memo_size = True, len(self.memo)
        try:
            return copier(self, value)
        except (MemoryError, RecursionError):
            raise
        except Exception:
            self.roll_back(memo_size)
        finally:
            self._is_inside = False
        if is_one_shot(value):
            if self.one_shots is None:
                raise one_shot_error(value)
            self.one_shots.append(value)
            return value
        return self.own(value)

    def keep_alive(self, value: Any) -> Any:
        """Keep a temporary object alive until the operation ends, so that its id in the memo is not reused."""
        self._alive.append(value)
        return value

    def mark_opaque(self) -> None:
        """Record that an object's `__deepcopy__` ran, which may have referenced rows without our seeing it."""
        self._is_opaque = True

    def copy_plain(self, value: Any) -> Any:
        """Copy a built-in container that is not in the memo, in bulk. Return None if it is not plain data."""
        if self._scan is None:
            self._scan = PlainScan(is_scalar)
        if not self._scan.is_plain(value):
            return None
        layout = CopyLayout()
        copied = layout(self, value)
        # A recorded layout puts the copy into the memo before its items, which a tuple does not allow.
        if self.hints is not None and type(value) is not tuple:
            self._layouts.append((copied, layout))
        return copied

    def copy_instances(self, values: list[Any]) -> list[Any] | None:
        """Copy distinct instances of one plain class with immutable attributes, in bulk. Otherwise return None."""
        kind = type(values[0])
        if set(map(type, values)) != {kind} or (_COPIERS.get(kind) or _find_copier(kind)) is not _attributes:
            return None
        ids = set(map(id, values))
        is_any_known = not all(known.keys().isdisjoint(ids) for known in (self.memo, *self.known))
        if len(ids) < len(values) or is_any_known:
            return None
        attributes = [each.__dict__.copy() for each in values]
        kinds = map(type, chain.from_iterable(map(dict.values, attributes)))
        if not (all(attributes) and NEVER_COPIED.issuperset(kinds)):
            return None
        copies = list(map(object.__new__, repeat(kind, len(values))))
        for copied, own in zip(copies, attributes, strict=True):
            copied.__dict__.update(own)
        self.memo.update(zip(map(id, values), copies, strict=True))
        return copies

    def is_known(self, value: Any) -> bool:
        """Return whether a value has a hint, or is marked as one that must not be copied."""
        return id(value) in self.pinned or self.hint_for(value) is not None

    def hint_for(self, value: Any) -> Copier | None:
        """Return the copier that was recorded when a value was stored, if any."""
        return next((hints[id(value)][1] for hints in self.known if id(value) in hints), None)


def register_shared(*kinds: type) -> None:
    """Register types whose instances are shared instead of copied."""
    _COPIERS.update(dict.fromkeys(kinds, pinned))


def register_copier(copier: Copier, kind: type) -> None:
    """Register the copier for a type."""
    _COPIERS[kind] = copier


def register_resolver(resolve: Callable[[type], Copier | None]) -> None:
    """Register a function that finds copiers for the types of libraries that may not be imported yet."""
    _resolvers.append(resolve)


def _find_copier(kind: type) -> Copier:
    """Find the copier for a type that has none registered."""
    if issubclass(kind, type | enum.Enum | BaseException):
        return pinned
    if issubclass(kind, _BUFFERS):
        return copy_by_parts
    for resolve in _resolvers:
        if (copier := resolve(kind)) is not None:
            return copier
    return _attributes if _has_only_attributes(kind) else copy_object


# --- objects ------------------------------------------------------------------------------------------------

_REDUCING: Final = ("__reduce_ex__", "__reduce__", "__getstate__")
_CONTAINERS: Final = (OrderedDict, defaultdict, deque, dict, list)
_RESOURCES: Final = frozenset({type(threading.Lock()), type(threading.RLock()), weakref.finalize})

HOOKS: Final = frozenset(
    {*_REDUCING, "__deepcopy__", "__del__", "__getnewargs__", "__getnewargs_ex__", "__setstate__"}
)
"""The methods by which a class takes part in copying or pickling its instances."""

_CUSTOM_STATE: Final = HOOKS | {"__getattribute__", "__new__", "__slots__"}


class _Empty:
    """A class that has no state of its own."""


def no_copy(context: CopyContext, value: Any) -> Any:
    """Return the value itself."""
    return value


def pinned(context: CopyContext, value: Any) -> Any:
    """Share a value whose identity matters. It stays in memory when the value that contains it is spilled."""
    context.pinned[id(value)] = value
    return value


def _has_only_attributes(kind: type) -> bool:
    """Return whether an instance is nothing but its `__dict__`, as that of an ordinary class or a dataclass is."""
    for base in kind.__mro__[:-1]:
        if not base.__dict__.keys().isdisjoint(_CUSTOM_STATE):
            return False
    is_python_class = kind.__basicsize__ == _Empty.__basicsize__ and kind.__dictoffset__ != 0
    return is_python_class and kind not in copyreg.dispatch_table


def _attributes(context: CopyContext, value: Any) -> Any:
    """Do what `copy_object` would, without building a reduction."""
    return context.copy_or_share(value, _copy_attributes)


def _copy_attributes(context: CopyContext, value: Any) -> Any:
    attributes = value.__dict__.copy()
    kinds = set(map(type, attributes.values()))
    if not attributes or not _RESOURCES.isdisjoint(kinds):
        return _copy_instance(context, value)  # it may have to be shared
    copied = context.memo[id(value)] = object.__new__(type(value))
    copied.__dict__.update(attributes if kinds <= NEVER_COPIED else context.copy(value.__dict__))
    return copied


def copy_object(context: CopyContext, value: Any) -> Any:
    """Copy an instance of any class by `__deepcopy__` or `__reduce_ex__`, unless it owns a resource such as a lock."""
    if module_of_generator(value) or is_part_of_document(value):
        return pinned(context, value)
    return context.copy_or_share(value, _copy_instance)


def _copy_instance(context: CopyContext, value: Any) -> Any:
    kind = type(value)
    if kind in _RESOURCES or hasattr(kind, "__del__"):
        refuse(context, value)  # an object with a finalizer owns something that its copy would not
    is_plain = all(getattr(kind, name) is getattr(object, name) for name in _REDUCING)
    if is_plain:
        attributes = getattr(value, "__dict__", None)
        if type(attributes) is dict and not _RESOURCES.isdisjoint(map(type, list(attributes.values()))):
            refuse(context, value)  # fail early, before the other attributes are copied
    deep = getattr(kind, "__deepcopy__", None)
    if deep is not None:
        copied = context.memo[id(value)] = _deep_copy(context, value, deep)
        if type(copied) is kind or "__deepcopy__" in vars(kind):
            return copied
        del context.memo[id(value)]  # an inherited method may return its own class, as `array.array` does
    parts = parts_of(value)
    if isinstance(parts, str) or (is_plain and _is_constant(value, parts)):
        return pinned(context, value)
    copied = _build(context, value, *context.keep_alive(parts))
    if not is_plain and kind.__dictoffset__:
        _restore_attributes(value, copied)
    return copied


def _deep_copy(context: CopyContext, value: Any, deep: Callable[[Any, dict[int, Any]], Any]) -> Any:
    """Call an object's `__deepcopy__`. If that has taken nodes out of their documents, call it again with those shared."""
    if is_lxml_root(value):
        return copy_root(value)
    context.mark_opaque()
    memo = context.memo
    # `copy.deepcopy` lists each object that it copies under this key, to keep it alive.
    originals = memo.setdefault(id(memo), [])
    memo_size, count = len(memo), len(originals)
    copied = deep(value, memo)
    if nodes := list(filter(is_part_of_document, originals[count:])):
        context.roll_back(memo_size)
        for node in nodes:
            context.own(node)
        copied = deep(value, memo)
    return copied


def is_pickled_by_library(kind: type) -> bool:
    """Return whether none of the user's classes decides what the pickle of an instance contains."""
    hooked = [base for base in kind.__mro__ if not vars(base).keys().isdisjoint(_REDUCING)]
    return all(map(is_library_class, hooked))


def _restore_attributes(value: Any, copied: Any) -> None:
    """Give a copy the attributes that a library's pickling knows nothing of, as those of a subclass of its class."""
    if type(copied) is not type(value) or not lost_attributes(value, kept := own_attributes(copied)):
        return
    if not is_pickled_by_library(type(value)):
        return  # the user's own class leaves them out on purpose
    # In a context of its own, an attribute that cannot be copied is shared without the rest of the object.
    context = CopyContext()
    context.one_shots = []
    context.memo[id(value)] = copied
    for name, attribute in own_attributes(value).items():
        if name not in kept:
            vars(copied)[name] = context.copy(attribute)


def copy_by_parts(context: CopyContext, value: Any) -> Any:
    """Copy an object as `pickle` would, ignoring its `__deepcopy__` and `__del__`."""
    return context.copy_or_share(value, _by_parts)


def _by_parts(context: CopyContext, value: Any) -> Any:
    return _build(context, value, *context.keep_alive(parts_of(value)))


def parts_of(value: Any) -> Any:
    """Return an object's reduction, as `pickle` would obtain it: a name or a tuple."""
    reduce = copyreg.dispatch_table.get(type(value))
    return value.__reduce_ex__(4) if reduce is None else reduce(value)


def reduces_as(kind: type, base: type) -> bool:
    """Return whether a class inherits all its pickling methods from `base`."""
    names = (*_REDUCING, "__setstate__")
    return all(getattr(kind, name, None) is getattr(base, name, None) for name in names)


def refuse(context: CopyContext, value: Any) -> Any:
    """Raise an error for a value that cannot be copied. `CopyContext.copy_or_share` then shares the object that contains it."""
    raise TypeError(f"a {type(value).__name__} cannot be copied")


def _build(
    context: CopyContext,
    value: Any,
    make: Callable[..., Any],
    args: tuple[Any, ...],
    state: Any = None,
    items: Iterable[Any] | None = None,
    pairs: Iterable[tuple[Any, Any]] | None = None,
    setter: Callable[[Any, Any], Any] | None = None,
) -> Any:
    """Rebuild an object from its reduction. As in `pickle`, the items are added before the state is set."""
    copy = context.copy
    given = [copy(each) for each in args]
    if id(value) in context.memo:  # one of the arguments contains it
        return copy(value)
    copied = context.memo[id(value)] = make(*given)
    if items is not None or pairs is not None:
        _fill(context, value, copied, items, pairs)
    if state is not None:
        _set_state(copied, copy(state), setter)
    return copied


def _fill(
    context: CopyContext,
    value: Any,
    copied: Any,
    items: Iterable[Any] | None,
    pairs: Iterable[tuple[Any, Any]] | None,
) -> None:
    """Fill a rebuilt container with copies of the original's items.

    A subclass's methods are bypassed where possible: they may need attributes that are not set yet, or
    convert an item a second time.
    """
    copy, kind = context.copy, type(copied)
    base: Any = next((each for each in _CONTAINERS if issubclass(kind, each)), None)
    if base is None or kind is not type(value) or not reduces_as(kind, base):
        base = kind
    elif pairs is None:
        items = base.__iter__(value)
    else:
        pairs = base.items(value)
    if items is not None and (copies := [copy(each) for each in context.keep_alive(list(items))]):
        if hasattr(base, "extend"):
            base.extend(copied, copies)
        else:
            for each in copies:
                copied.append(each)
    for key, item in context.keep_alive(list(() if pairs is None else pairs)):
        base.__setitem__(copied, copy(key), copy(item))


def _set_state(copied: Any, state: Any, setter: Callable[[Any, Any], Any] | None) -> None:
    if setter is not None:
        setter(copied, state)
    elif hasattr(
        type(copied), "__setstate__"
    ):  # on the type: an instance's `__getattr__` may accept any name
        copied.__setstate__(state)
    else:
        attributes, slots = state if type(state) is tuple and len(state) == 2 else (state, None)
        if attributes:
            copied.__dict__.update(attributes)
        for name, item in (slots or {}).items():
            setattr(copied, name, item)


def _is_constant(value: Any, parts: tuple[Any, ...]) -> bool:
    """Return whether an object is a module's sentinel, such as `MISSING = Missing()`, which is compared with `is`."""
    if any(part is not None for part in parts[2:]):
        return False
    module = sys.modules.get(type(value).__module__)
    return any(
        each is value and name.isupper() for name, each in list(getattr(module, "__dict__", {}).items())
    )


def is_one_shot(value: Any) -> bool:
    """Return whether a value is an iterator that reading exhausts. A write-only or closed file is not."""
    if not hasattr(type(value), "__next__") and not hasattr(type(value), "__anext__"):
        return False
    readable = getattr(value, "readable", None)
    try:
        return not callable(readable) or bool(readable())
    except ValueError:  # it is closed
        return False


def one_shot_error(value: Any) -> Unpicklable:
    """Return the error for a one-shot iterator that would have several readers."""
    kind = a_kind(value)
    return Unpicklable(
        f"{kind} can be read only once, and the next reader would get nothing; return a list of its items",
        culprit=kind,
    )


# --- built-in containers ------------------------------------------------------------------------------------

HINT_FROM_ITEMS: Final = 32
"""The length from which a container gets a hint."""


def _list(context: CopyContext, value: list[Any]) -> Any:
    copied: Any
    if NEVER_COPIED.issuperset(map(type, value)):
        copied = context.memo[id(value)] = value.copy()
        if len(copied) >= HINT_FROM_ITEMS:
            context.add_hint(copied, _shallow)
        return copied
    # A list of stored values, such as the results of a map, is copied faster by their own hints.
    if (
        len(value) >= HINT_FROM_ITEMS
        and not context.is_known(value[0])
        and (copied := context.copy_plain(value))
    ):
        return copied
    if len(value) >= HINT_FROM_ITEMS and (copied := context.copy_instances(value.copy())):
        context.memo[id(value)] = copied
        return copied
    copied = context.memo[id(value)] = []  # before copying the items, which may refer back to the list
    copy = context.copy
    copied.extend([copy(each) for each in value])
    if len(copied) >= HINT_FROM_ITEMS and all(map(is_, copied, value)):
        context.add_hint(copied, _shallow)
    return copied


def _dict(context: CopyContext, value: dict[Any, Any]) -> Any:
    if len(value) >= HINT_FROM_ITEMS and (copied := context.copy_plain(value)):
        return copied
    memo, copy, at = context.memo, context.copy, id(value)
    value = value.copy()  # another thread may add to it meanwhile
    has_immutable_keys = NEVER_COPIED.issuperset(map(type, value))
    if has_immutable_keys and NEVER_COPIED.issuperset(map(type, value.values())):
        memo[at] = value
        return value
    copied = memo[at] = {}
    for key, item in value.items():
        copied[key if has_immutable_keys else copy(key)] = copy(item)
    return copied


def _defaultdict(context: CopyContext, value: defaultdict[Any, Any]) -> Any:
    return (len(value) >= HINT_FROM_ITEMS and context.copy_plain(value)) or copy_object(context, value)


def _counter(context: CopyContext, value: Counter[Any]) -> Any:
    counts = dict(value)
    if vars(value) or not has_immutable_items(counts):
        return copy_object(context, value)
    copied = context.memo[id(value)] = Counter(counts)
    context.add_hint(copied, _shallow)
    return copied


def _tuple(context: CopyContext, value: tuple[Any, ...]) -> Any:
    is_long = len(value) >= HINT_FROM_ITEMS
    if NEVER_COPIED.issuperset(map(type, value)) or (is_long and are_immutable([value], is_scalar)):
        is_immutable = True
    elif is_long and not context.is_known(value[0]) and (copied := context.copy_plain(value)):
        return copied
    else:
        copy = context.copy
        parts = [copy(each) for each in value]
        is_immutable = all(map(is_, parts, value))
    if is_immutable:
        return _share_immutable(context, value)
    # If the tuple contains itself, copying its parts has already created the copy.
    return copy(value) if id(value) in context.memo else context.memo.setdefault(id(value), tuple(parts))


def _set(context: CopyContext, value: set[Any]) -> Any:
    copied: set[Any]
    if len(value) >= HINT_FROM_ITEMS and (copied := context.copy_plain(value)):
        return copied
    items = list(value)
    if NEVER_COPIED.issuperset(map(type, items)):
        copied = context.memo[id(value)] = set(items)
        return copied
    copied = context.memo[id(value)] = set()
    copied.update([context.copy(each) for each in items])
    return copied


def _frozenset(context: CopyContext, value: frozenset[Any]) -> Any:
    items = list(value)
    parts = items if NEVER_COPIED.issuperset(map(type, items)) else [context.copy(each) for each in items]
    if all(map(is_, parts, items)):
        return _share_immutable(context, value)
    return context.memo.setdefault(id(value), frozenset(parts))


def _share_immutable(context: CopyContext, value: tuple[Any, ...] | frozenset[Any]) -> Any:
    """Share a deeply immutable container. A long one gets a hint, so that it is scanned only once."""
    if len(value) >= HINT_FROM_ITEMS:
        context.memo[id(value)] = value
        context.add_hint(value, no_copy)
    return value


def _deque(context: CopyContext, value: deque[Any]) -> Any:
    copied = context.memo[id(value)] = deque(maxlen=value.maxlen)
    copied.extend([context.copy(each) for each in list(value)])
    return copied


def _shallow(context: CopyContext, value: Any) -> Any:
    return value.copy()


def _bytearray(context: CopyContext, value: Any) -> Any:
    copied = context.memo[id(value)] = value.copy()
    return copied


# --- views, methods and references --------------------------------------------------------------------------------


def _keys(context: CopyContext, value: Any) -> Any:
    return context.copy(context.keep_alive(dict(value.mapping))).keys()


def _values(context: CopyContext, value: Any) -> Any:
    return context.copy(context.keep_alive(dict(value.mapping))).values()


def _items(context: CopyContext, value: Any) -> Any:
    return context.copy(context.keep_alive(dict(value.mapping))).items()


def _proxy(context: CopyContext, value: Any) -> Any:
    return types.MappingProxyType(context.copy(context.keep_alive(dict(value))))


def _memoryview(context: CopyContext, value: memoryview) -> Any:
    return context.copy_or_share(value, _copy_buffer)


def _copy_buffer(context: CopyContext, value: memoryview) -> Any:
    data = value.tobytes()
    copied = memoryview(data if value.readonly else bytearray(data))
    if value.format != "B" or value.ndim != 1:
        copied = copied.cast(value.format, value.shape)  # type: ignore[call-overload]
    context.memo[id(value)] = copied
    return copied


def _method(context: CopyContext, value: types.MethodType) -> Any:
    owner = context.copy(value.__self__)
    return value if owner is value.__self__ else types.MethodType(value.__func__, owner)


def _built_in(context: CopyContext, value: Any) -> Any:
    """Copy a built-in method with its object.

    A container's method is shared: `found.append` is passed for its side effect.
    """
    owner = value.__self__
    if isinstance(owner, types.ModuleType | type | list | dict | set | deque | bytearray):
        return pinned(context, value)
    copied_owner = context.copy(owner)
    return value if copied_owner is owner else getattr(copied_owner, value.__name__)


def _reference(context: CopyContext, value: weakref.ref[Any]) -> Any:
    """Redirect a weak reference within the value, such as a node's parent link, to the copy of its target."""
    target = value()
    if target is None:
        return value
    if id(target) not in context.memo or value.__callback__ is not None:
        return context.copy_or_share(value, refuse)
    return weakref.ref(context.memo[id(target)])


_COPIERS: Final[dict[type, Copier]] = {
    list: _list,
    dict: _dict,
    defaultdict: _defaultdict,
    Counter: _counter,
    tuple: _tuple,
    set: _set,
    frozenset: _frozenset,
    deque: _deque,
    bytearray: _bytearray,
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
