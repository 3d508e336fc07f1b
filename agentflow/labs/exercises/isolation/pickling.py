"""Pickles values between the student process and the grader.

Unpickling in the grader never runs student code. A class crosses as a number, which the grader resolves to a mirror (see
`mirrors`). Its instances cross as their attributes and items, and are rebuilt without a call of their constructor.
"""

from __future__ import annotations

import copyreg
import datetime
import decimal
import fractions
import functools
import io
import pickle
import random
import sys
import types
import uuid
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from typing import Any, Final, NoReturn, get_args

import msgspec

from agentflow.core.custom_nodes.context import Context
from agentflow.core.custom_nodes.stable import Remembered
from agentflow.core.machine import Event
from agentflow.errors.user_code import is_library_module
from agentflow.introspection.slots import slot_values

CONTAINERS: Final = (OrderedDict, dict, list, set, deque)
_IMMUTABLE: Final[dict[Any, Callable[[Any], Any]]] = {
    tuple: lambda value: tuple(tuple.__iter__(value)),
    frozenset: frozenset,
    str: str.__str__,
    bytes: bytes.__bytes__,
    int: int.__int__,
    float: float.__float__,
}
"""For each immutable base class, how to read its value without calling a method of the subclass."""

_DATA: Final = frozenset(
    {
        *(*CONTAINERS, *_IMMUTABLE, bool, bytearray, complex, object, range, slice, types.SimpleNamespace),
        *(Counter, defaultdict, decimal.Decimal, fractions.Fraction, random.Random, uuid.UUID),
        *(datetime.date, datetime.datetime, datetime.time, datetime.timedelta, datetime.timezone),
    }
)
_RECORD_MODULES: Final = ("agentflow.core.", "agentflow.model_checker.", "agentflow.errors")
"""The modules whose records, enums and exceptions are data: events, effects and the states of a search."""


@functools.lru_cache(maxsize=1024)
def is_data_class(kind: type) -> bool:
    """Return whether a class is unpickled as itself in the grader."""
    if kind.__module__ == "builtins" and issubclass(kind, BaseException):
        return getattr(sys.modules["builtins"], kind.__name__, None) is kind
    is_record = issubclass(kind, msgspec.Struct | Enum | tuple | str | BaseException)
    return kind in _DATA or (is_record and str(kind.__module__).startswith(_RECORD_MODULES))


@functools.lru_cache(maxsize=1024)
def data_class(module: str, name: str) -> type:
    """Look up a class that the student process has named, without importing anything."""
    found = getattr(sys.modules.get(module), "__dict__", {}).get(name)
    if not (isinstance(found, type) and is_data_class(found)):
        raise pickle.UnpicklingError(f"{module}.{name} is not data")
    return found


EVENTS: Final = {each.__name__: each for each in get_args(Event)}


def flat(record: msgspec.Struct) -> tuple[Any, ...]:
    """Return the class name and fields of an event or effect. A tuple is pickled ten times faster."""
    return type(record).__name__, *msgspec.structs.astuple(record)


# --- instances --------------------------------------------------------------------------------------------


def attributes_of(value: Any) -> dict[str, Any]:
    """Return the attributes of an object, including those in slots."""
    has_slots = hasattr(type(value), "__slots__") or issubclass(type(value), defaultdict)
    attributes: dict[str, Any] = vars(value) if type(value).__dictoffset__ else {}
    return slot_values(value) | attributes if has_slots else attributes


@functools.lru_cache(maxsize=1024)
def _base_of(kind: type) -> Any:
    """Return the built-in class that holds the content of an instance; None if C code keeps other state in it."""
    for base in (*CONTAINERS, *_IMMUTABLE, BaseException, msgspec.Struct, Enum)[::-1]:
        if issubclass(kind, base):
            return OrderedDict if issubclass(kind, OrderedDict) else base
    try:
        object.__new__(kind)
    except TypeError:
        return None
    return object


def is_data_base(kind: type) -> bool:
    """Return whether a mirror can derive from the class itself. It cannot if C code keeps the state, as in `Random`."""
    return is_data_class(kind) and _base_of(kind) is not None


def reduce_instance(value: Any) -> tuple[Any, ...] | None:
    """Reduce an object to its class, content and attributes; return None if these are not all of its state."""
    kind: Any = type(value)
    base = _base_of(kind)
    if base is None:
        return None
    if base is Enum:
        return kind, (value._value_,)
    if base is msgspec.Struct:
        return _blank, (kind, msgspec.structs.asdict(value))
    content = _IMMUTABLE[base](value) if base in _IMMUTABLE else None
    return _blank, (kind, content), _state_of(value), None, None, _fill


def _state_of(value: Any) -> tuple[dict[str, Any], Any]:
    kind: Any = type(value)
    base = _base_of(kind)
    items: Any = None
    if base is BaseException:
        items = value.args
    elif base is deque:
        items = (list(deque.__iter__(value)), value.maxlen)
    elif base in CONTAINERS:
        items = list(base.items(value) if issubclass(base, dict) else base.__iter__(value))
    return dict(attributes_of(value)), items


def _blank(kind: Any, content: Any) -> Any:
    base = _base_of(kind)
    if base is msgspec.Struct:
        return kind(**content)
    if base is BaseException:
        base = next(each for each in kind.__mro__ if each.__module__ == "builtins")
    return base.__new__(kind, content) if base in _IMMUTABLE else base.__new__(kind)


def _fill(value: Any, state: tuple[dict[str, Any], Any]) -> None:
    attributes, items = state
    kind: Any = type(value)
    base = _base_of(kind)
    if kind.__dictoffset__:
        vars(value).clear()
    for name, each in attributes.items():
        slot = getattr(kind, name, None)
        if type(slot) is types.MemberDescriptorType:
            slot.__set__(value, each)
        else:
            vars(value)[name] = each
    if base is BaseException:
        value.args = items
    elif base is deque:
        deque.__init__(value, *items)
    elif base in (list, set):
        base.__init__(value, items)
    elif base in CONTAINERS:
        base.clear(value)
        for key, each in items:
            base.__setitem__(value, key, each)


def can_refill(kind: type) -> bool:
    """Return whether `refill` changes the instances of a class in place."""
    base = _base_of(kind)
    return base in CONTAINERS or kind is random.Random or (base is object and kind not in _DATA)


def refill(old: Any, new: Any) -> Any:
    """Give a mutable object the state of another of its class, and return it; for other values, return `new`.

    Examples
    --------
    >>> log = [1]
    >>> refill(log, [1, 2]) is log, log, refill((1,), (2,))
    (True, [1, 2], (2,))
    """
    if type(old) is not type(new) or not can_refill(type(old)):
        return new
    if type(old) is random.Random:
        old.setstate(new.getstate())
    else:
        _fill(old, _state_of(new))
    return old


def _array(items: Any, dtype: str, shape: tuple[int, ...]) -> Any:
    import numpy as np

    return np.array(items, dtype).reshape(shape)[()]


def _view(items: dict[Any, Any], name: str) -> Any:
    return {"dict_keys": items.keys, "dict_values": items.values, "dict_items": items.items}[name]()


def _method(function: Any, owner: Any) -> Any:
    return types.MethodType(function, owner)


def _singleton(name: str) -> Any:
    return {"NotImplemented": NotImplemented, "Ellipsis": ...}[name]


_BUILDERS: Final = {each.__name__: each for each in (_blank, _fill, _array, _view, _method, _singleton)}
_VIEWS: Final[tuple[type, ...]] = (type({}.keys()), type({}.values()), type({}.items()))


# --- references -------------------------------------------------------------------------------------------


def by_number(number: int, *details: Any) -> NoReturn:
    """Mark a reference to one of the `Exports` in a pickle; `loads` resolves it."""
    raise pickle.UnpicklingError(f"object {number} can be read only with its student process")


def _known(position: int) -> NoReturn:
    """Mark a reference to one of the `known` objects of `dumps`; `loads` resolves it."""
    raise pickle.UnpicklingError(f"known object {position} was not given")


_BY_NAME: Final = frozenset(map(id, (*_BUILDERS.values(), by_number, _known, vars(copyreg)["__newobj__"])))


class Exports:
    """The classes of the student process, and its objects that are not data, which the grader refers to by number.

    Attributes
    ----------
    reducers : dict
        Other ways to reduce the instances of some classes.
    """

    def __init__(self) -> None:
        self.objects: list[Any] = []
        self.reducers: dict[type, Callable[[Any], tuple[Any, ...]]] = {
            Remembered: lambda value: (dict, (), None, None, iter(dict.items(value))),
            Context: self._reference,
            **dict.fromkeys(_VIEWS, lambda value: (_view, (dict(value.mapping), type(value).__name__))),
        }
        self._numbers: dict[int, int] = {}

    def number(self, value: Any) -> int:
        """Return the number of an object, assigning one if it is new."""
        if id(value) not in self._numbers:
            self._numbers[id(value)] = len(self.objects)
            self.objects.append(value)
        return self._numbers[id(value)]

    def dumps(self, value: Any, known: Sequence[Any] = ()) -> bytes:
        """Pickle a value for the grader."""
        return dumps(value, self._reduce, known)

    def dumps_attributes(self, attributes: dict[str, Any], known: Sequence[Any]) -> bytes:
        """Pickle a node's attributes. One that is nested too deeply, as a long linked list is, crosses as a text."""
        try:
            return self.dumps(attributes, known)
        except RecursionError:
            return self.dumps({name: self._shallow(each, known) for name, each in attributes.items()}, known)

    def _shallow(self, value: Any, known: Sequence[Any]) -> Any:
        try:
            self.dumps([[[value]]], known)  # deeper than it will be
        except RecursionError:
            return f"<a {type(value).__name__} that is nested too deeply to copy>"
        return value

    def loads(self, data: bytes, known: Sequence[Any] = ()) -> Any:
        """Unpickle a value from the grader."""
        return loads(data, self.objects.__getitem__, known, is_trusted=True)

    def _reduce(self, value: Any) -> tuple[Any, ...]:
        # Not `isinstance`, which would count as a use of a symbolic draw.
        kind: Any = type(value)
        if issubclass(kind, type):
            return by_number, (self.number(value),)
        for base in kind.__mro__:
            if base in self.reducers:
                return self.reducers[base](value)
        if kind.__module__ == "numpy" and hasattr(kind, "tolist") and value.dtype.kind in "biufcU":
            return _array, (value.tolist(), value.dtype.str, value.shape)
        reduced = None if kind is object or _is_library_handle(kind) else reduce_instance(value)
        return reduced or self._reference(value)

    def _reference(self, value: Any) -> tuple[Any, ...]:
        return by_number, (self.number(value), self.number(type(value)), str(getattr(value, "__name__", "")))


@functools.lru_cache(maxsize=1024)
def _is_library_handle(kind: Any) -> bool:
    """Return whether a library does not copy its objects by their attributes. Those of a logger lead to all others."""
    has_own_pickle = kind.__reduce__ is not object.__reduce__
    return has_own_pickle and _base_of(kind) is object and is_library_module(str(kind.__module__))


# --- pickles ----------------------------------------------------------------------------------------------


class _Pickler(pickle.Pickler):
    reduce: Callable[[Any], Any]
    known: Mapping[int, int]

    def reducer_override(self, value: Any) -> Any:
        kind: Any = type(value)
        if id(value) in self.known:
            return _known, (self.known[id(value)],)
        if kind is object:  # a sentinel, of which only the identity matters
            return self.reduce(value)
        if id(value) in _BY_NAME or is_data_class(value if issubclass(kind, type) else kind):
            # The constructor of an exception may take other arguments than its `args`.
            return reduce_instance(value) if issubclass(kind, BaseException) else NotImplemented
        if value is NotImplemented or value is ...:
            return _singleton, (repr(value),)
        if kind is types.MethodType:
            return _method, (value.__func__, value.__self__)
        return self.reduce(value)


def dumps(value: Any, reduce: Callable[[Any], Any], known: Sequence[Any] = ()) -> bytes:
    """Pickle a value, with `reduce` for what is not plain data. `loads` takes replacements for the `known` objects."""
    buffer = io.BytesIO()
    pickler = _Pickler(buffer, protocol=5)
    pickler.reduce, pickler.known = reduce, {id(each): at for at, each in enumerate(known)}
    pickler.dump(value)
    return buffer.getvalue()


class _Unpickler(pickle.Unpickler):
    resolve: Callable[..., Any]
    known: Sequence[Any]
    is_trusted: bool

    def find_class(self, module: str, name: str) -> Any:
        if module != __name__:
            return super().find_class(module, name) if self.is_trusted else data_class(module, name)
        if name == by_number.__name__:
            return self.resolve
        return self.known.__getitem__ if name == _known.__name__ else _BUILDERS[name]

    def persistent_load(self, number: Any) -> Any:
        return self.resolve(number)


def loads(
    data: bytes, resolve: Callable[..., Any], known: Sequence[Any] = (), *, is_trusted: bool = False
) -> Any:
    """Unpickle a value, with `resolve` for the references in it. Unless it is trusted, it can name no other code.

    Examples
    --------
    >>> import os
    >>> loads(Exports().dumps({"votes": {"a"}, "later": os.getcwd}), lambda number, kind, name: name)
    {'votes': {'a'}, 'later': 'getcwd'}
    >>> loads(pickle.dumps(os.getcwd), str)
    Traceback (most recent call last):
    ...
    _pickle.UnpicklingError: posix.getcwd is not data
    """
    unpickler = _Unpickler(io.BytesIO(data))
    unpickler.resolve, unpickler.known, unpickler.is_trusted = resolve, known, is_trusted
    return unpickler.load()
