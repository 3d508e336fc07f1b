"""Lists the variables of a function that are copies, so that a write to one does not reach the program."""

from __future__ import annotations

import enum
import functools
import sys
from collections.abc import Callable, Iterator, Sequence
from types import FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow.execution.reach.finding import module_of
from agentflow.execution.reach.local_code import is_local
from agentflow.execution.reach.search import Search, is_users_function
from agentflow.execution.reach.wrappers import shared_part
from agentflow.execution.task_context.once_per_process import OncePerProcess
from agentflow.introspection.attributes import own_attributes
from agentflow.introspection.global_names import assigned_globals, attribute_names, global_names
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.reach import (
    ABSENT,
    CALLED,
    CONTAINERS,
    Links,
    content_of,
    defaults_of,
    parts_of,
    walk,
)
from agentflow.objects.copying import NEVER_COPIED
from agentflow.serialization.pickling import is_found_by_name
from agentflow.serialization.sent_classes import is_copy
from agentflow.task_output import captured_output

SEARCHED_ITEMS: Final = 32
"""A longer container is not searched for functions."""

_OF_FUNCTION: Final = Links({"closure", "default", "global", "wrapped"})


VariableKey: TypeAlias = tuple[int, str]


class Copied(enum.Enum):
    """How much of the program a call has copies of."""

    NOTHING = enum.auto()
    FUNCTIONS = enum.auto()
    """Those that were pickled by value, with their variables. Modules are the program's own."""
    MODULES = enum.auto()
    """The user's modules too, because the call runs in another process."""


def copied_when_unpickled() -> Copied:
    """Return what a call has copies of that was unpickled here. An engine may have workers in the program's process."""
    capture = captured_output.current()
    is_remote = captured_output.is_worker_process() or (capture is not None and capture.is_remote)
    return Copied.MODULES if is_remote else Copied.FUNCTIONS


class Variable(NamedTuple):
    """A global, a variable of a closure, a default, an attribute of a class or a module, or the object of a method.

    `key` stays the same for one copy. `name` is that in the code, if it has one.
    `is_imported` says that it belongs to an imported module, and not to the notebook or script.
    """

    key: VariableKey
    name: str
    read: Callable[[], Any]
    is_imported: bool = False

    @property
    def is_self(self) -> bool:
        """Whether it is the object of the method that is called. Only that has no name."""
        return not self.name


class CopiedVariables:
    """What a copy of a callable reaches. The thread that makes it owns it.

    Unlike a `Search`, it enters short containers and the user's objects, and stops at code that is not copied. A
    submission passes its own `search`, which has examined the functions already.

    Attributes
    ----------
    functions : list
        The user's functions among that.
    variables : list of Variable
        Those that a call could change.
    """

    def __init__(
        self, callee: Any, arguments: Sequence[Any], copied: Copied, search: Search | None = None
    ) -> None:
        self.callee = callee
        self.copied = copied
        self._parts_of = search.parts_of if search else parts_of
        self._has_modules = copied is Copied.MODULES
        self._names: set[str] = set()
        """The names in the code so far, which select the members of modules."""
        functions = [value for value in arguments if type(value) is FunctionType]
        reached = list(walk([callee, *functions], self._following, id))
        self.functions = [value for value in reached if is_users_function(value) and self._is_copy(value)]
        found = [variable for value in reached for variable in self._variables_of(value)]
        owner = getattr(callee, "__self__", callee)
        is_variable = any(variable.read() is owner for variable in found)
        if shared_part(callee) is not None and _is_data(owner) and not is_variable:
            found.append(Variable((id(owner), ""), "", lambda: owner))
        self.variables = list({variable.key: variable for variable in found}.values())

    def _is_copy(self, code: Any) -> bool:
        if isinstance(code, type):
            return is_copy(code) or (self._has_modules and is_local(code.__module__))
        if self._has_modules:
            return True
        if type(code) is FunctionType:
            module = sys.modules.get(str(code.__globals__.get("__name__")))
            if code.__globals__ is getattr(module, "__dict__", None):
                return False
        return is_sent_by_value(code)

    def _following(self, value: Any) -> list[Any]:
        kind, links = type(value), Links()
        if kind is ModuleType:
            return [vars(value).get(name) for name in self._members_of(value)]
        if kind is FunctionType:
            if self._is_copy(value):
                self._names.update(attribute_names(value.__code__))
                links = _OF_FUNCTION if is_users_function(value) else _OF_FUNCTION - {"global"}
        elif kind is MEMOIZED:
            links = Links({"wrapped"} if self._is_copy(value) else ())
        elif kind is MethodType:  # its function is a copy only if its class is
            links = Links({"owner"})
        elif issubclass(kind, type):
            links = Links({"attribute", "class"} if self._is_copy(value) else ())
        elif kind in CONTAINERS:
            links = Links({"item"} if len(value) <= SEARCHED_ITEMS else ())
        # A loader is meant to set up its process.
        elif kind not in NEVER_COPIED and kind is not OncePerProcess:
            links = CALLED | {"class", "attribute"} if is_local(kind.__module__) else CALLED
        return [part.value for part in self._parts_of(value, links)] if links else []

    def _members_of(self, module: ModuleType) -> list[str]:
        if not (self._has_modules and is_local(module.__name__)):
            return []
        return sorted(self._names & vars(module).keys())

    def _variables_of(self, value: Any) -> Iterator[Variable]:
        if type(value) is ModuleType:
            yield from _entries(value, vars(value), self._members_of(value), is_imported=True)
        elif isinstance(value, type):
            # An enum remembers the combinations of its flags.
            if self._is_copy(value) and not issubclass(value, enum.Enum):
                yield from _entries(value, vars(value), list(vars(value)), is_imported=not is_copy(value))
        elif is_users_function(value) and self._is_copy(value):
            yield from _variables_of_function(value)


def _variables_of_function(fn: FunctionType) -> Iterator[Variable]:
    space, code = fn.__globals__, fn.__code__
    is_imported = bool(module_of(fn))
    entries = functools.partial(_entries, is_imported=is_imported)
    mutable = [name for name in global_names(code) if type(space.get(name)) not in NEVER_COPIED]
    yield from entries(space, space, [*mutable, *assigned_globals(code)])
    yield from entries(fn, vars(fn), list(own_attributes(fn)))
    for name, cell in zip(code.co_freevars, fn.__closure__ or (), strict=True):
        if _is_data(content_of(cell)):
            yield Variable((id(cell), name), name, functools.partial(content_of, cell), is_imported)
    defaults = dict(defaults_of(fn)) | (fn.__kwdefaults__ or {})
    yield from entries(fn, defaults, [name for name in defaults if type(defaults[name]) not in NEVER_COPIED])


def _entries(owner: Any, space: Any, names: Sequence[str], *, is_imported: bool) -> Iterator[Variable]:
    """Yield the variables with these names in a mapping, unless they are code or Python's own."""
    for name in names:
        if not name.startswith(("__", "_abc_")) and _is_data(space.get(name)):
            yield Variable((id(owner), name), name, functools.partial(space.get, name, ABSENT), is_imported)


def _is_data(value: Any) -> bool:
    """Return False for modules, classes, functions and descriptors. A method and a partial hold data."""
    kind = type(value)
    is_code = issubclass(kind, type | ModuleType) or hasattr(kind, "__get__")
    return not is_code or kind in (MethodType, functools.partial)


CODE_TYPES: Final = (FunctionType, MEMOIZED, OncePerProcess, type)


def is_sent_by_value(code: Any) -> bool:
    """Return whether a function or a class is copied to another process, instead of being imported there."""
    if isinstance(code, type) and not is_local(code.__module__):
        return False
    return isinstance(code, CODE_TYPES) and not is_found_by_name(code)
