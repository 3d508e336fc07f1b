"""Finds the variables of the user's imported modules that some functions use, and those that they write.

The searches run none of the user's code.
"""

from __future__ import annotations

import builtins
import copy
import enum
import functools
import importlib
import inspect
import sys
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from importlib.machinery import SourceFileLoader
from types import CodeType, FunctionType, MappingProxyType, ModuleType
from typing import Any, Final, NamedTuple

from agentflow.core.scheduling.signatures import name_of
from agentflow.execution.reach.local_code import SourceLoader, is_local
from agentflow.execution.reach.search import (
    Access,
    Search,
    accesses_of,
    is_code,
    is_named,
    is_users_class,
    is_users_function,
)
from agentflow.executors.own_modules import module_attribute
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.global_names import assigned_attributes, assigned_globals, reassigned_attributes
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.parameter_writes import writes_first, writes_to
from agentflow.introspection.reach import ABSENT, SCALARS, walk
from agentflow.serialization.memo_tokens import follow_memo

FILLABLE: Final = (dict, list, set, deque)

_PLACEHOLDERS: Final = 16
"""A longer dict is not taken for a table of flags or of models that are still to be loaded."""

CONSTRUCTORS: Final = ("__init__", "__post_init__", "__setstate__")
_REFLECTION: Final = frozenset({"__dict__", "dir", "getattr", "vars"})

_DEFAULTS: Final = ("__defaults__", "__kwdefaults__")


class ModuleVariable(NamedTuple):
    """Names a global of a module, or an attribute of a class or a function in it, alike in all processes.

    Examples
    --------
    >>> ModuleVariable("string", ("Template", "delimiter")).read()
    '$'
    """

    module: str
    path: tuple[str, ...]

    def __str__(self) -> str:
        return ".".join([self.module, *self.path])

    @property
    def name(self) -> str:
        """Its name in its owner."""
        return self.path[-1]

    @property
    def owner(self) -> Any:
        """The module, class or function that has it in this process, or `ABSENT`."""
        owner: Any = sys.modules.get(self.module, ABSENT)
        for name in self.path[:-1]:
            owner = _attribute(owner, name)
        return owner

    def read(self) -> Any:
        """Return its value in this process, or `ABSENT`."""
        return _attribute(self.owner, self.name)

    def write(self, value: Any) -> None:
        """Assign it in this process. `ABSENT` deletes it."""
        if value is not ABSENT:
            setattr(self.owner, self.name, value)
        elif self.read() is not ABSENT:
            delattr(self.owner, self.name)


def _attribute(owner: Any, name: str) -> Any:
    if type(owner) is FunctionType and name in _DEFAULTS:
        return getattr(owner, name)
    has_variables = issubclass(type(owner), ModuleType | type)
    return vars(owner).get(name, ABSENT) if has_variables else ABSENT


def is_imported(module: str) -> bool:
    """Return whether another process gets the same bytecode from the file of one of the user's modules.

    Hooks such as pytest's rewrite it.
    """
    if module in ("__main__", "__mp_main__"):
        return False
    loader = module_attribute(sys.modules.get(module), "__loader__")
    return type(loader) in (SourceFileLoader, SourceLoader) and is_local(module)


def import_module(module: str) -> bool:
    """Import a module in a worker, and return whether that has worked."""
    try:
        importlib.import_module(module)
    except Exception:  # a call that does need it gets the same error, with its own traceback
        return False
    return True


def module_of(fn: FunctionType) -> str:
    """Return the name of the imported module whose globals a function uses, or "" if it has others."""
    name = fn.__globals__.get("__name__")
    is_in_module = (
        isinstance(name, str) and getattr(sys.modules.get(name), "__dict__", None) is fn.__globals__
    )
    return str(name) if is_in_module and is_imported(str(name)) else ""


def is_blank(value: Any) -> bool:
    """Return whether a variable with this value has yet to be set up.

    Examples
    --------
    >>> list(map(is_blank, [None, False, object(), {}, {"model": None}, {"weight": 3}]))
    [True, True, True, True, True, False]
    """
    kind = type(value)
    if kind is dict and len(value) <= _PLACEHOLDERS:
        return all(entry is None or entry is False for entry in list(value.values()))
    if kind in SCALARS or issubclass(kind, FILLABLE):
        return not value
    return kind is object  # a sentinel, or `ABSENT`


def as_it_is_now(value: Any) -> Any:
    """Return a value in a form that later entries do not change."""
    return copy.copy(value) if issubclass(type(value), FILLABLE) else value


# --- What code uses ---------------------------------------------------------------------------------------------


class UsedVariables:
    """The record of the module variables that some code uses. `in_values` is further code, found in their values.

    Attributes
    ----------
    code : list
        The functions, classes and modules.
    called : list
        The user's functions, without the methods that no code names.
    variables : list
        All that the code reads or writes. A process must know its own value of a variable before a call assigns it.
    written : dict
        Those that it writes.
    modules : set of str
        The user's modules that it uses.
    """

    def __init__(self, search: Search, roots: Sequence[Any], in_values: Sequence[Any] = ()) -> None:
        self._search = search
        self.code = list(walk(search.reached([*roots, *in_values]).code, self._dispatched_by, id))
        functions = list(filter(is_users_function, self.code))
        self._names = set(map(name_of, filter(callable, roots)))
        for fn in functions:
            self._names.update(reading_of(fn.__code__).names, reading_of(fn.__code__).strings)
        self.called = functions_named(functions, self._names)
        self.written = variables_written(self.called)
        self.variables = list(dict.fromkeys([*self._variables_named(), *self.written]))
        modules = [each.__name__ for each in self.code if type(each) is ModuleType]
        self.modules = {*filter(is_imported, modules), *(variable.module for variable in self.variables)}

    def _dispatched_by(self, code: Any) -> list[Any]:
        """List what runs through a class or a library's function, although no variable leads to it."""
        kind = type(code)
        if issubclass(kind, type) and is_users_class(kind):
            return self._search.reached([kind]).code  # its metaclass, which may keep singletons
        if kind is FunctionType and type(registry := vars(code).get("registry")) is MappingProxyType:
            return self._search.reached(registry.values()).code  # those of `functools.singledispatch`
        return []

    def _variables_named(self) -> Iterator[ModuleVariable]:
        """Yield the variables that the code leads to, perhaps several times. Its names select those of classes and modules."""
        names = self._names
        for each in self.code:
            if type(each) is ModuleType:
                yield from (variable for variable in _whole_module(each, names) if variable.name in names)
            elif issubclass(type(each), type):
                yield from _class_attributes(each, names)
            elif is_users_function(each):
                yield from _defaults(each)
                for access in self._search.accesses_of(each):
                    yield from _variables_of(access, names)

    def follow_memos(self) -> None:
        """Have the program's `cache_clear()` of the memoized functions reach other processes from now on."""
        for each in self.code:
            if type(each) is MEMOIZED:
                follow_memo(each)

    def attributes_set_up(self) -> frozenset[str]:
        """Return the attributes that the code sets up or counts in, as in `if self.model is None: self.model = load()`."""
        methods = [fn for fn in self.called if fn.__name__ not in CONSTRUCTORS]
        return frozenset().union(*(reassigned_attributes(fn.__code__) for fn in methods))

    def names(self, variable: ModuleVariable) -> bool:
        """Return whether the code has the name of a variable."""
        return variable.name in self._names

    def may_assign(self, variable: ModuleVariable) -> bool:
        """Return whether the code assigns a variable, or any attribute with its name."""
        is_attribute = any(variable.name in assigned_attributes(fn.__code__) for fn in self.called)
        return is_attribute or variable in self.written


def functions_named(functions: Iterable[FunctionType], names: set[str]) -> list[FunctionType]:
    """Leave out the methods that have none of these names, and that Python does not call by itself."""
    return [fn for fn in functions if is_named(fn, names) or not _is_ordinary(fn.__name__)]


def called_among(functions: Iterable[FunctionType], names: Iterable[str] = ()) -> list[FunctionType]:
    """Return the user's functions among those that a call reaches, without the methods that none of them names.

    The first is the call's own. `names` are further methods that may be called.
    """
    own = list(filter(is_users_function, functions))
    named = {fn.__name__ for fn in own[:1]}.union(names, *(reading_of(fn.__code__).names for fn in own))
    return functions_named(own, named)


def _variables_of(access: Access, names: Collection[str]) -> Iterator[ModuleVariable]:
    fn, use = access.fn, access.use
    if use.path is None:  # an import statement; what it binds has uses of its own
        return
    is_built_in = use.name not in fn.__globals__ and hasattr(builtins, use.name)
    if use.scope == "global" and not is_built_in and _is_ordinary(use.name) and (module := module_of(fn)):
        yield ModuleVariable(module, (use.name,))
    if access.value is globals and (module := module_of(fn)):
        yield from _whole_module(sys.modules[module], names)
    for owner, name in access.members:
        if is_imported(owner.__name__) and _is_ordinary(name):
            yield ModuleVariable(owner.__name__, (name,))
    if type(access.target) is ModuleType:  # as in `getattr(config, name)`
        yield from _whole_module(access.target, names)


def _whole_module(module: ModuleType, names: Collection[str]) -> Iterator[ModuleVariable]:
    """Yield all data of a module, and the functions and classes that are named."""
    if is_imported(module.__name__):
        for name, value in vars(module).copy().items():
            if _is_ordinary(name) and (name in names or not is_code(value)):
                yield ModuleVariable(module.__name__, (name,))


def _class_attributes(cls: type, names: Collection[str]) -> Iterator[ModuleVariable]:
    if issubclass(cls, enum.Enum) or (variable := variable_of(cls)) is None:
        return
    # A library's base class keeps attributes of its own there.
    may_read_any = not _REFLECTION.isdisjoint(names) and all(
        is_local(base.__module__) for base in cls.__mro__[:-1]
    )
    for name, value in vars(cls).copy().items():
        is_descriptor = hasattr(type(value), "__get__") and type(value) is not FunctionType
        if (name in names or may_read_any) and _is_ordinary(name) and not is_descriptor:
            yield ModuleVariable(variable.module, (*variable.path, name))


def _defaults(fn: FunctionType) -> Iterator[ModuleVariable]:
    """Yield the defaults that can be edited, as after `def price(x, settings=SETTINGS)`."""
    groups = fn.__defaults__ or (), (fn.__kwdefaults__ or {}).values()
    for name, defaults in zip(_DEFAULTS, groups, strict=True):
        if not SCALARS.issuperset(map(type, defaults)) and (variable := variable_of(fn)):
            yield ModuleVariable(variable.module, (*variable.path, name))


def variable_of(code: Any) -> ModuleVariable | None:
    """Return the variable under which an imported module has defined a function or a class, if it still has it."""
    module, qualname = getattr(code, "__module__", None), getattr(code, "__qualname__", "")
    if not (isinstance(module, str) and is_imported(module)):
        return None
    variable = ModuleVariable(module, tuple(qualname.split(".")))
    return variable if variable.read() is code else None


def _is_ordinary(name: str) -> bool:
    """Return False for the names that Python sets, such as `__file__`."""
    return not (name.startswith("__") and name.endswith("__"))


# --- What code writes -------------------------------------------------------------------------------------------


class Written(NamedTuple):
    """The functions that assign a variable, and those that fill it."""

    assigners: list[FunctionType]
    fillers: list[FunctionType]

    @property
    def writers(self) -> list[FunctionType]:
        """Both kinds."""
        return [*self.assigners, *self.fillers]


def variables_written(functions: Iterable[FunctionType]) -> dict[ModuleVariable, Written]:
    """Return the variables that some of the user's functions write."""
    found: dict[ModuleVariable, Written] = {}
    for fn in functions:
        for variable in _assigned_by(fn):
            found.setdefault(variable, Written([], [])).assigners.append(fn)
        for variable in _filled_by(fn):
            found.setdefault(variable, Written([], [])).fillers.append(fn)
    return found


def _assigned_by(fn: FunctionType) -> set[ModuleVariable]:
    found = set()
    if (names := assigned_globals(fn.__code__)) and (module := module_of(fn)):
        found = {ModuleVariable(module, (name,)) for name in names}
    # Only a function that tests an attribute first can be setting it up.
    if attributes := reassigned_attributes(fn.__code__):
        for owner in _owners_in(fn):
            found |= {ModuleVariable(owner.module, (*owner.path, name)) for name in attributes}
    return found


def _filled_by(fn: FunctionType) -> set[ModuleVariable]:
    names = _names_filled(fn.__code__)
    if not names:
        return set()
    used = {variable for access in accesses_of(fn) for variable in _variables_of(access, names)}
    for owner in _owners_in(fn, is_assigned_to=False):
        used |= {ModuleVariable(owner.module, (*owner.path, name)) for name in names}
    return {each for each in used if each.name in names and issubclass(type(each.read()), FILLABLE)}


@functools.lru_cache(1024)
def _names_filled(code: CodeType) -> frozenset[str]:
    return frozenset(name for name in reading_of(code).names if writes_to(code, name))


def _owners_in(fn: FunctionType, *, is_assigned_to: bool = True) -> Iterator[ModuleVariable]:
    """Yield the modules and classes whose attributes a function may use. A module has an empty path.

    For `state.model = load()`, the use of `state` has no attribute after it.
    """
    if fn.__code__.co_varnames[:1] == ("cls",) and (module := module_of(fn)):
        yield ModuleVariable(module, tuple(fn.__qualname__.split(".")[:-1]))
    for access in accesses_of(fn):
        if access.use.path is None or (is_assigned_to and access.attributes):
            continue
        owner = access.target
        if type(owner) is ModuleType and is_imported(owner.__name__):
            yield ModuleVariable(owner.__name__, ())
        elif issubclass(type(owner), type) and (variable := variable_of(owner)):
            yield variable


def setters_of(variable: ModuleVariable, written: Written) -> list[FunctionType]:
    """Return the functions by which the program may have chosen the value of a variable that the calls also write.

    Such a variable has a default that is applied on first use::

        def load(path):           # a setter: the program can call it with another path
            global _settings
            _settings = read(path)

        def get(key):
            if _settings is None:
                load("default.json")
            return _settings[key]
    """
    candidates = filter(has_parameters, members_of(variable.owner))
    mentioning = [fn for fn in candidates if variable.name in reading_of(fn.__code__).names]
    return [fn for fn in mentioning if _is_setter(fn, variable, written)]


def members_of(owner: Any) -> list[FunctionType]:
    """List the user's functions in a module or a class."""
    members = list(getattr(owner, "__dict__", {}).values())
    functions = (each.__func__ if type(each) in (classmethod, staticmethod) else each for each in members)
    return list(filter(is_users_function, functions))


def _is_setter(fn: FunctionType, variable: ModuleVariable, written: Written) -> bool:
    """Return whether a function writes a variable, and is either not the calls' own or tests nothing that it writes."""
    own = variables_written([fn])
    if fn not in written.writers:
        return variable in own or variable.name in assigned_attributes(fn.__code__)
    return all(writes_first(fn.__code__, each.name) for each in own)


def has_parameters(fn: FunctionType) -> bool:
    """Return whether a function takes anything but the class of a class method."""
    code = fn.__code__
    takes_any = code.co_flags & (inspect.CO_VARARGS | inspect.CO_VARKEYWORDS)
    takes_class = code.co_varnames[:1] == ("cls",)
    return bool(takes_any) or code.co_argcount + code.co_kwonlyargcount > takes_class
