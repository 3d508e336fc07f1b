"""Gives the tasks of another process the variables that an initializer has set there.

Functions of a notebook or script are pickled by value, so each pickle has its own globals, and resets the attributes of
its classes. What the initializer assigned or modified is therefore handed on from the code of one call to that of the
next. What it only read stays as each submission has it.
"""

from __future__ import annotations

import functools
import gc
import hashlib
import itertools
import sys
import threading
from collections import deque
from collections.abc import Iterator
from types import FunctionType, ModuleType
from typing import Any, Final, TypeAlias

from agentflow._util.system.forks import free_in_children
from agentflow.execution.reach.finding import ModuleVariable
from agentflow.introspection.global_names import assigned_globals
from agentflow.serialization.pickling import dumps
from agentflow.serialization.sent_classes import is_copy, keep_attributes

SEARCHED_OBJECTS: Final = 100
"""How many parts of an argument or a variable are searched for functions and classes. It may be large data."""

Definition: TypeAlias = FunctionType | type


class InitializedGlobals:
    """The variables of an unpickled initializer. Create it before that is called. `_lock` guards it."""

    def __init__(self, initializer: functools.partial[Any]) -> None:
        self._lock = free_in_children(threading.RLock())
        self._own = list(_definitions_in(initializer))
        self._latest: list[Definition] = []
        """The definitions of the latest call, which have the current values."""
        self._digests = {variable: _digest(value) for variable, value in _values_of(self._own).items()}
        self._values: dict[ModuleVariable, Any] = {}
        # An assignment counts even if it changes nothing, as in `count = 0`.
        self._changed = {
            ModuleVariable(_module_of(fn), (name,))
            for fn in self._own
            if isinstance(fn, FunctionType)
            for name in assigned_globals(fn.__code__, nested=False)
        }

    def collect(self) -> None:
        """Find what the initializer has changed, after a call of it."""
        with self._lock:
            for variable, value in _values_of(self._own).items():
                if variable not in self._changed and _digest(value) != self._digests.get(variable):
                    self._changed.add(variable)
                if variable in self._changed:
                    self._values[variable] = value
            self._latest = []

    def give_to(self, call: functools.partial[Any]) -> None:
        """Set those variables in the code of a call."""
        if not self._values:
            return
        with self._lock:
            found = _definitions_in(call)
            first = next(found, None)
            # A function is new in each pickle, so this call is from the same batch as the one before.
            if first is None or (isinstance(first, FunctionType) and self._latest[:1] == [first]):
                return
            if self._latest and isinstance(earlier := self._latest[0], FunctionType):
                current = _values_of([earlier])  # a task may have assigned a global again
                self._values.update({key: current[key] for key in self._values.keys() & current.keys()})
            self._latest = [first, *found]
            for definition in self._latest:
                self._assign(definition)

    def _assign(self, definition: Definition) -> None:
        for (module, (*owner, name)), value in self._values.items():
            if module != _module_of(definition):
                continue
            if owner == definition.__qualname__.split("."):
                setattr(definition, name, value)
            elif not owner and isinstance(definition, FunctionType):
                definition.__globals__[name] = value


def _definitions_in(call: functools.partial[Any]) -> Iterator[Definition]:
    """Yield the functions and classes that were pickled by value and that a call can reach, nearest first."""
    roots, seen = deque([call.func, *call.args, *call.keywords.values()]), set[int]()
    while roots:
        for definition in _definitions_among_parts(roots.popleft()):
            if id(definition) in seen:
                continue
            seen.add(id(definition))
            if isinstance(definition, type):
                keep_attributes(definition)  # another thread may be unpickling it again
                roots += definition.__bases__
            yield definition
            roots += vars(definition).values()
            if isinstance(definition, FunctionType):
                roots += definition.__closure__ or ()
                roots += _public(definition.__globals__).values()


def _definitions_among_parts(root: object) -> Iterator[Definition]:
    """Search a wrapper, an instance or a container."""
    waiting, room = deque([root]), SEARCHED_OBJECTS
    while waiting:
        value, parts = waiting.popleft(), list[Any]()
        if isinstance(value, type):
            if is_copy(value):
                yield value
        elif isinstance(value, FunctionType):
            if value.__globals__ is getattr(sys.modules.get(_module_of(value)), "__dict__", None):
                parts = [*(value.__closure__ or ()), *vars(value).values()]  # a library's wrapper
            else:
                yield value
        elif type(value) in (dict, list, set, tuple):
            items: Any = value.values() if type(value) is dict else value
            parts = list(itertools.islice(items, room))
        elif room and not isinstance(value, ModuleType):
            parts = gc.get_referents(value)
        waiting += parts[:room]
        room = max(0, room - len(parts))


def _values_of(definitions: list[Definition]) -> dict[ModuleVariable, Any]:
    values = {}
    for code in definitions:
        module, path = _module_of(code), code.__qualname__.split(".")
        for name, value in _public(vars(code)).items():
            values[ModuleVariable(module, (*path, name))] = value
        for name, value in _public(getattr(code, "__globals__", {})).items():
            values[ModuleVariable(module, (name,))] = value
    return values


def _public(scope: Any) -> dict[str, Any]:
    return {name: value for name, value in scope.copy().items() if not name.endswith("__")}


def _module_of(definition: Definition) -> str:
    if isinstance(definition, type):
        return definition.__module__
    return str(definition.__globals__.get("__name__"))  # `functools.wraps` changes `__module__`


def _digest(value: object) -> object:
    """Return something that changes when a variable is assigned or its value is modified."""
    if isinstance(value, ModuleType | type) or hasattr(type(value), "__get__"):
        return id(value)  # the pickle of code would also change with the globals that it reads
    try:
        return id(value), hashlib.blake2b(dumps(value)).digest()
    except Exception:
        return id(value), b""  # it holds a connection, for example
