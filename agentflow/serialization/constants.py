"""Keeps the identity of a program's sentinels, strings and tuples in pickles, so that `value is MISSING` holds.

A pickler has no hook for these types. But it writes a reference for any object that is in its memo, so the objects are put
there beforehand, and the unpickler's memo is filled with their counterparts.

Invariant: while a `Constant` is alive in a process, every pickle that is read there has that one object in its place.
"""

from __future__ import annotations

import functools
import importlib
import io
import itertools
import os
import pickle
import threading
import weakref
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from agentflow._util import stored_names
from agentflow._util.system.forks import free_in_children
from agentflow.serialization.numpy_nan import BufferCallback, NewPickler, dump_all, plain_dumps, plain_pickler

MEMOIZE_BUFFER: Final = pickle.NEXT_BUFFER + pickle.MEMOIZE
"""Puts the next out-of-band buffer into an unpickler's memo. It takes any object as it is, whatever its type."""

_MEMOIZE_NEXT: Final = pickle.DUP + pickle.EMPTY_TUPLE + pickle.REDUCE + pickle.MEMOIZE + pickle.POP
"""Calls the function on top of the stack, and puts its result into the memo."""

_lock: Final = free_in_children(threading.RLock())
_by_id: Final[weakref.WeakValueDictionary[int, Constant]] = weakref.WeakValueDictionary()
_by_key: Final[weakref.WeakValueDictionary[bytes, Constant]] = weakref.WeakValueDictionary()


def memo_of(objects: Iterable[Any]) -> dict[int, tuple[int, Any]]:
    """Return the memo of a pickler that refers to these objects by their positions."""
    memo: dict[int, tuple[int, Any]] = {}
    for position, obj in enumerate(objects):
        # A pickler numbers new objects from the size of its memo, so a repeated one still needs an entry.
        entry = object() if id(obj) in memo else obj
        memo[id(entry)] = position, entry
    return memo


def knowing(objects: Sequence[Any], new_pickler: NewPickler) -> NewPickler:
    """Return a maker of picklers that refer to some objects instead of pickling them."""

    def new_knowing_pickler(file: io.BytesIO, buffer_callback: BufferCallback | None) -> Any:
        pickler = new_pickler(file, buffer_callback)
        pickler.memo = memo_of(objects)
        return pickler

    return new_knowing_pickler


def load_all(objects: Sequence[Any], pickles: Sequence[Any], buffers: Iterable[Any]) -> Any:
    """Return the last value of a `knowing` pickler, with these objects in place of those that it knew.

    Examples
    --------
    >>> load_all(["new"], dump_all(knowing([old := "old"], plain_pickler), [[old, 1]]), ())
    ['new', 1]
    """
    file = io.BytesIO(b"".join([MEMOIZE_BUFFER * len(objects), *pickles]))
    unpickler = pickle.Unpickler(file, buffers=itertools.chain(objects, buffers))
    return [unpickler.load() for _ in pickles][-1]


class Constant:
    """An immutable object under a key that is the same in all processes. Create it with `constant_for`."""

    __slots__ = ("__weakref__", "key", "value", "variable")

    def __init__(self, key: bytes, value: Any, variable: tuple[str, str] | None) -> None:
        self.key = key
        self.value = value
        self.variable = variable

    def __reduce__(self) -> tuple[Any, ...]:
        return _received, (self.key, self.value, self.variable)


def constant_for(value: Any, variable: tuple[str, str] | None = None) -> Constant:
    """Return the `Constant` of an object. `variable` names a module and its variable, if an import creates the object."""
    with _lock:
        constant = _by_id.get(id(value))
        if constant is None:
            constant = Constant(os.urandom(12), value, variable)
            _by_id[id(value)] = constant
            _by_key[constant.key] = constant
        constant.variable = variable or constant.variable
        return constant


def _received(key: bytes, value: Any, variable: tuple[str, str] | None) -> Constant:
    if (known := _by_key.get(key)) is not None:
        return known
    if variable is not None:
        module, name = variable
        imported = vars(importlib.import_module(module)).get(name)
        # The program may have assigned another value to the variable.
        if type(imported) is type(value) and (type(value) is object or imported == value):
            value = imported
    with _lock:
        return _by_key.setdefault(key, Constant(key, value, variable))


class Constants:
    """Some constants, which stay alive with it. It never changes, so any thread may use it.

    Examples
    --------
    >>> constants = Constants([constant_for(missing := "<no value>")])
    >>> pickle.loads(constants.dumps([missing]))[0] is missing
    True
    """

    def __init__(self, constants: Iterable[Constant] = ()) -> None:
        self._constants = list(dict.fromkeys(constants))
        self.values = [constant.value for constant in self._constants]

    def __reduce__(self) -> tuple[Any, ...]:
        return Constants, (self._constants,)

    def __bool__(self) -> bool:
        return bool(self.values)

    def __contains__(self, value: object) -> bool:
        return id(value) in map(id, self.values)

    @classmethod
    def union(cls, groups: Iterable[Constants]) -> Constants:
        """Return the constants of all groups."""
        return cls(constant for group in groups for constant in group._constants)

    def dumps(
        self,
        value: Any,
        buffer_callback: BufferCallback | None = None,
        new_pickler: NewPickler = plain_pickler,
    ) -> bytes:
        """Return an ordinary pickle of a value. A reader that lacks one of the constants gets an equal object."""
        if not self.values:
            return dump_all(new_pickler, [value], buffer_callback)[0]
        return self._filling_memo + dump_all(knowing(self.values, new_pickler), [value], buffer_callback)[0]

    @functools.cached_property
    def _filling_memo(self) -> bytes:
        """The instructions that put the reader's counterparts of the constants into its memo."""
        pickled = plain_dumps(self)
        function = pickle.GLOBAL + f"{__name__}\n{_value_getter.__name__}\n".encode()
        arguments = pickle.BINBYTES + len(pickled).to_bytes(4, "little") + pickled + pickle.TUPLE1
        return function + arguments + pickle.REDUCE + _MEMOIZE_NEXT * len(self.values) + pickle.POP


NO_CONSTANTS: Final = Constants()


def _value_getter(pickled: bytes) -> Callable[[], Any]:
    """Return a function that gives the next value of some pickled `Constants` at each call."""
    constants: Constants = stored_names.loads(pickled)
    return iter(constants.values).__next__
