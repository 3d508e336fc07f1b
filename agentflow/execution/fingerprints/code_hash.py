"""Hashes code together with everything that it can reach.

The user's functions, classes and modules are hashed by content, following helpers, globals, closures,
defaults and decorators. Installed code is hashed by name and version. Code that can look up arbitrary
variables has no digest.
"""

from __future__ import annotations

import builtins
import enum
import functools
import inspect
import itertools
import os
import re
import sys
import types
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple, TypeAlias

from agentflow._util.live_handles import has_handles
from agentflow._util.text import a_kind
from agentflow.core.scheduling import TaskHandle
from agentflow.execution.fingerprints.autoreload import as_imported
from agentflow.execution.fingerprints.cache_key import ALL_GLOBALS, ignored_by
from agentflow.execution.fingerprints.code_origin import installed_name, is_installed_package, unloaded_edit
from agentflow.execution.fingerprints.configuration import cookies_given, part_used
from agentflow.execution.fingerprints.package_versions import version_of
from agentflow.execution.fingerprints.part_names import environment_variable
from agentflow.execution.fingerprints.query_variables import QUERY_VARIABLE, WORD, QueryScope, variables_named
from agentflow.execution.fingerprints.value_hash import Budget, ValueHash
from agentflow.execution.fingerprints.value_parts import Incomparable
from agentflow.execution.reach.local_code import is_local
from agentflow.introspection.cells import is_ipythons_open
from agentflow.introspection.code_reading import Use, reading_of
from agentflow.introspection.lazy_imports import resolve_lazy_imports
from agentflow.introspection.lookup import is_a
from agentflow.introspection.memoized import added_attributes, without_memoize
from agentflow.introspection.reach import ABSENT, cells_of, imported_name, members_along, value_of

_LOOKUPS: Final = {
    "builtins": {"eval", "exec", "globals", "__import__"},
    "importlib": {"import_module", "__import__", "reload"},
    "inspect": {"currentframe", "stack", "getmodule"},
    "pkgutil": {"resolve_name"},
    "pydoc": {"locate"},
    "runpy": {"run_module", "run_path"},
    "sys": {"_getframe", "modules"},
}
"""The functions and attributes that give access to variables that the code does not name, by module."""

_LOOKUP_NAMES: Final = frozenset({"__globals__", "__subclasses__", "f_globals", "f_locals", "get_ipython"})

_EXPRESSION_READERS: Final = frozenset({"duckdb", "formulaic", "numexpr", "patsy", "statsmodels"})
"""Packages that, like `pandas.eval`, look up the words of a string among their caller's variables."""


_GENERATORS: Final = {"random": "getstate", "numpy.random": "get_state"}
"""The modules with a global random generator, and their functions that return its state."""

_ENVIRONMENT_READERS: Final = {
    id(reader): reader
    for reader in (os.path.expandvars, *map(vars(os).get, ("environb", "getenv", "getenvb")))
    if reader is not None
}
"""The objects besides `os.environ` through which code can read any environment variable, by `id`."""


_RECORDS: Final = frozenset({int, list, set, dict, deque, Counter, defaultdict})
_WRITERS: Final = frozenset({"append", "appendleft", "extend", "add", "update", "clear"})
"""Methods of the `_RECORDS` types that only modify the object, so its contents cannot affect the result."""

_DATA: Final = frozenset({type(None), bool, int, float, str, bytes, list, dict, set, tuple})

_CLASS_BOOKKEEPING: Final = frozenset(
    {
        *("__dict__", "__weakref__", "__module__", "__doc__", "__firstlineno__", "__slotnames__"),
        *("__annotations__", "__annotations_cache__", "__annotate__", "__annotate_func__"),
        *("__classcell__", "__classdictcell__", "_abc_impl", "_value2member_map_"),
        # pydantic derives these from the fields and methods, and puts addresses in them.
        *("__pydantic_core_schema__", "__pydantic_validator__", "__pydantic_serializer__", "__signature__"),
        *("__pydantic_parent_namespace__", "__pydantic_setattr_handlers__", "__pydantic_decorators__"),
    }
)
_MODULE_BOOKKEEPING: Final = frozenset(
    {
        *("__name__", "__package__", "__file__", "__path__"),
        *("__cached__", "__spec__", "__loader__", "__builtins__"),
    }
)
_WRAPPER_BOOKKEEPING: Final = frozenset({"__module__", "__annotate__", "__annotations__"})

_DISPATCHER: Final = functools.singledispatch(repr).__code__  # type: ignore[attr-defined]

Replaced: TypeAlias = Mapping[tuple[int, str], Any]
"""Values by the `id` of a class or of a module's globals, and by a name in that."""


class CodeHash(ValueHash):
    """Hashes a value, including all the code in it.

    Attributes
    ----------
    scopes : list of Scope
        The scopes of the functions found so far that evaluate strings, as `table.query(condition)` does.
    functions, variables, natives : list
        The functions that were hashed by their code, the values of the variables that they read, and the other
        callables that they reach.
    reaches_random, is_vouched : bool
        Whether the code reaches the generator of `random`, and whether a version stands for some of it.
    replaced : Replaced
        The values that are hashed instead of those of some variables. Set it before the first value is added.
    """

    def __init__(self, budget: Budget) -> None:
        super().__init__(budget)
        self.scopes: list[QueryScope] = []
        self.functions: list[types.FunctionType] = []
        self.variables: list[Any] = []
        self.natives: list[Any] = []
        self.reaches_random = self.is_vouched = False
        self.replaced: Replaced = {}
        self._plain: list[Any] = []
        self._docstrings: set[str | None] = set()
        self._generators: set[str] = set()
        self._is_unconditional = True
        self._ignored: frozenset[str] = frozenset()
        """The names that `cache_key` leaves out, for the function being hashed and those through which it was reached."""

    def digest_of(self, value: Any) -> bytes:
        """Hash a value, and the globals that any string in it could refer to in a query."""
        digest = super().digest_of(value)
        done: set[tuple[str, str]] = set()
        while self.scopes:
            self.may_have_extras = True
            named = variables_named(self.scopes, self._evaluable_strings(), counts_extras=self.counts_extras)
            new = [key for key in named if key not in done]
            if not new:
                break
            done.update(new)
            for name, function in new:
                try:
                    digest = super().digest_of((name, named[name, function]))
                except Incomparable as error:
                    error.locate(name, a_kind(named[name, function]), function)
                    raise
        if self.scopes and any("~" in text for text in self._evaluable_strings()):
            # The terms of that formula may be among the arguments.
            self.scopes = [scope._replace(needs_formula=False) for scope in self.scopes]
        return digest

    def _evaluable_strings(self) -> Iterable[str]:
        """Return the strings so far, without the docstrings that no code reads."""
        strings = set(_strings(self._plain))
        docstring_uses = (reading_of(fn.__code__).names & {"__doc__", "getdoc"} for fn in self.functions)
        if self.counts_extras or any(docstring_uses):
            return strings
        return strings - self._docstrings

    def write_plain(self, value: Any) -> None:
        """Write plain data, and keep it so that its strings can be searched for the names of variables."""
        self._plain.append(value)
        super().write_plain(value)

    @property
    def is_partial(self) -> bool:
        """Whether `cache_key` may hide the use of a file or an agent, which only observing the call can show."""
        return self.is_vouched or (has_handles() and any(map(ignored_by, self.functions)))

    def add_other(self, value: Any) -> None:
        """Add a module, function, class or other object, following the code in it."""
        value = builtins.open if is_ipythons_open(value) else value
        kind = type(value)
        if kind is types.FunctionType and (inner := without_memoize(value)) is not value:
            self._add_memoized(value, inner)
            return
        if kind is not types.FunctionType and callable(value):
            self.natives.append(value)
        if issubclass(kind, types.ModuleType):
            self._add_module(value)
        elif callable(value) and self._add_library_function(value):
            return
        elif kind is types.FunctionType:
            if self.is_new(value):
                self.add_function(value)
        elif issubclass(kind, type):
            if self.is_new(value):
                self.add_class(value)
        elif kind is types.CodeType:
            self.write(b"code", reading_of(value).digest)
        elif kind is TaskHandle:
            # `@flow.task` binds the function's name to a handle, which can be called.
            self.add(("handle", value.id, getattr(value.flow.calls.get(value.id), "fn", None)))
        elif issubclass(kind, enum.Enum):
            if self.is_new(value):
                own = {name: member for name, member in vars(value).items() if name != "_inverted_"}
                self.add(("member", kind, own))
        elif is_a(value, "http.cookiejar", "CookieJar"):
            # Tasks share this jar, and fill it. One that is an argument by itself is a copy, and counts in full.
            self.add(["cookies", kind, cookies_given(value)])
        else:
            if kind is types.MethodType and getattr(value, "__name__", "") == "rvs":
                self._add_scipy_draw()
            self.add_object(value)

    def _add_memoized(self, memoized: types.FunctionType, inner: Any) -> None:
        """Add a function of `Cache.memoize` as the function that it decorates, so that the decorator changes no key."""
        self.add(inner)
        if (attributes := added_attributes(memoized)) and self.is_new(memoized):
            self.add(attributes)

    def _add_library_function(self, value: Any) -> bool:
        """Hash an installed function or class by its name. Return False if the value is not one."""
        if self._add_generator(value):
            self.write(b"random", value.__name__.encode())
            return True
        name = installed_name(value)
        if name:
            _refuse_lookup(value.__module__, value.__qualname__)
            self.write_installed(name)
            if id(value) in _ENVIRONMENT_READERS:
                self.add(os.environ)
        return bool(name)

    def _add_generator(self, function: Any) -> bool:
        """Hash the state of the global random generator that a function belongs to. Return False if there is none.

        The state does not count if the code's first use of the generator is to seed it, unconditionally.
        """
        owner = getattr(function, "__self__", None)
        for name, getter in _GENERATORS.items():
            module = sys.modules.get(name)
            if module is None or not (function is module.seed or owner is module.random.__self__):
                continue
            if name not in self._generators:
                self._generators.add(name)
                if function is not module.seed or not self._is_unconditional:
                    self.reaches_random |= name == "random"
                    self.add_generator_state(name, getattr(module, getter)())
            return True
        return False

    def add_generator_state(self, module: str, state: Any) -> None:
        """Add the state of a module's global random generator."""
        self.add(state)

    # --- functions ----------------------------------------------------------------------------------------------

    def add_function(self, fn: types.FunctionType) -> None:
        """Add a function that has no installed name, and what it uses."""
        self.functions.append(fn)
        outer, count = self._ignored, len(self.seen)
        self._ignored = outer.union(ignored_by(fn))
        self._add_definition(fn)
        if self._ignored != outer:
            self.forget_after(count)  # a helper counts in full where other code calls it
        self._ignored = outer

    def _add_definition(self, fn: types.FunctionType) -> None:
        code, module_name = fn.__code__, fn.__globals__.get("__name__", "__main__")
        if code is _DISPATCHER:
            self.add(("singledispatch", fn.registry))  # type: ignore[attr-defined]
            return
        is_installed = not is_local(module_name)
        code, doc = (code, fn.__doc__) if is_installed else as_imported(fn)
        self._docstrings.add(doc)
        analysis = reading_of(code)
        attributes = {name: value for name, value in vars(fn).items() if name not in _WRAPPER_BOOKKEEPING}
        if is_a(attributes.get("retry"), "tenacity", "BaseRetrying"):
            attributes.pop("statistics", None)  # those of the latest call
        self.write(b"function", analysis.digest)
        self.add((fn.__name__, doc, _annotations(fn)))
        if fn.__defaults__ or fn.__kwdefaults__ or attributes:
            self.add((*_defaults(fn), tuple(attributes.items())))
        cells = cells_of(fn)
        if is_installed:
            self.installed.add(version_of(module_name).encode())
            self.add((version_of(module_name), tuple(cells.values())))
            return
        is_vouched = ALL_GLOBALS in self._ignored
        if is_vouched:  # its helpers are not read, and a version does not vouch for what they draw
            self.reaches_random = self.is_vouched = True
            self.add_generator_state("random", None)
        elif lookups := analysis.names & _LOOKUP_NAMES:
            self.refuse(fn, _may_read_anything(min(lookups)))
        if not is_vouched:
            resolve_lazy_imports(fn)
        self._plain.append(analysis.strings)
        self.add_unloaded_edit(fn.__globals__)
        may_query = any(name in analysis.names or name in analysis.strings for name in ("query", "eval"))
        if may_query and not is_vouched:
            self.scopes.append(QueryScope(fn.__globals__, QUERY_VARIABLE, fn.__name__))
        was_unconditional, done = self._is_unconditional, set[object]()
        for use in analysis.uses:
            if use.name in self._ignored or (is_vouched and use.scope != "closure"):
                continue
            self._is_unconditional = was_unconditional and use.is_unconditional
            value = None
            try:
                value = _resolve(use, fn, cells)
                if use.scope == "global":
                    value = self.replaced.get((id(fn.__globals__), use.name), value)
                self._add_use(use, value, fn, done)
            except Incomparable as error:
                error.locate(use.name, "a module" if use.scope == "import" else a_kind(value), fn.__name__)
                self.refuse(fn, error)
        self._is_unconditional = was_unconditional
        if not is_vouched:
            if "from_formula" in analysis.names:  # a method of a model's class, wherever that comes from
                self.scopes.append(QueryScope(fn.__globals__, WORD, fn.__name__))
            for name in analysis.assigned:
                if name not in self._ignored:
                    self.note_written(name, None, "")
        if "rvs" in analysis.names and "random_state" not in analysis.strings:
            self._add_scipy_draw()

    def refuse(self, fn: types.FunctionType, error: Incomparable) -> None:
        """Give up, because a function uses something that cannot be compared."""
        raise error

    def _add_scipy_draw(self) -> None:
        """Add the generator from which `rvs` of a SciPy distribution draws by default."""
        if "scipy.stats" in sys.modules:
            self._add_generator(sys.modules["numpy.random"].random)

    def _add_use(self, use: Use, value: Any, fn: types.FunctionType, done: set[object]) -> None:
        """Hash everything that a function can read through one use of a variable.

        `done` holds the variables already hashed.
        """
        if is_environment_lookup(use, value):
            if use.literal not in self._ignored:
                self.add_environment_variable(use.literal or "")
            return
        path, module = use.path, None
        while path and type(value) is types.ModuleType and is_local(value.__name__):
            if path[0] in self._ignored:
                return
            space = vars(value)
            member = self.replaced.get((id(space), path[0]), space.get(path[0], ABSENT))
            if member is ABSENT:
                if use.scope == "import" and "__path__" in space:
                    raise _not_imported(f"{value.__name__}.{path[0]}")
                break
            self.add_unloaded_edit(space)
            module, value, path = value.__name__, member, path[1:]
        if package := _word_reader(value, path or ()):
            # `smf` is statsmodels.formula.api, and its functions are named `from_formula`.
            signs = " ".join([getattr(value, "__name__", ""), *reading_of(fn.__code__).names])
            needs_formula = package == "statsmodels" and "formula" not in signs
            is_sql = package in ("duckdb", "polars")
            self.scopes.append(QueryScope(fn.__globals__, WORD, fn.__name__, is_sql, needs_formula))
        if path != () and _is_library(value):
            self.write_installed(version_of(value.__name__))
            self._add_library_state(value, path or (), is_imported=use.scope == "import")
        elif type(value) is _NotImported:
            self.write_installed(version_of(value.name))
        elif path is None:
            self.add_unloaded_edit(vars(value))
        elif value is ABSENT:
            self.write(b"absent")
        elif type(value) in _RECORDS and (use.is_store or (path and len(path) == 1 and path[0] in _WRITERS)):
            # A log or a counter: its content does not reach the result through this use.
            self.write(b"written", type(value).__name__.encode())
            method, names = "".join(path), (use.path or ())[: -len(path) or None]
            is_certain = self._is_unconditional or method == "clear"
            read = None if is_certain else functools.partial(_current_value, use._replace(path=names), fn)
            self.note_written(names[-1] if names else use.name, read, method)
        elif (variable := (use.scope, use.name, (use.path or ())[: -len(path) or None])) not in done:
            if path:
                used = part_used(value, path[0])
            else:
                used = entries_read(value) if use.is_lookup else value
            if used is value:
                done.add(variable)
            self.variables.append(used)
            self.add_variable(variable[2][-1] if variable[2] else use.name, used, module)

    def add_variable(self, name: str, value: Any, module: str | None = None) -> None:
        """Add the value of a variable that a function reads, perhaps as an attribute of one of the user's modules."""
        self.add(value)

    def note_written(self, name: str, read: Callable[[], Any] | None, method: str) -> None:
        """Note a use that only writes a variable. `read` returns its value, and is None if every call counts as writing."""

    def add_environment_variable(self, name: str) -> None:
        """Add the value of an environment variable that a function reads."""
        self.variables.append(os.environ.get(name))
        self.add_variable(environment_variable(name), os.environ.get(name))

    def add_unloaded_edit(self, namespace: dict[str, Any]) -> None:
        """Add the stamp of a module's file if that was edited but not reloaded."""
        self.add(unloaded_edit(namespace))

    # --- classes and modules ------------------------------------------------------------------------------------

    def add_class(self, cls: type) -> None:
        """Add a class that has no installed name."""
        members = self._variables_of(cls, vars(cls))
        inside = {name: member for name, member in members.items() if name not in _CLASS_BOOKKEEPING}
        # A dataclass without a docstring gets its signature as one, which may contain object addresses.
        doc = None if str(cls.__doc__).startswith(f"{cls.__name__}(") else cls.__doc__
        was_unconditional, self._is_unconditional = self._is_unconditional, False
        self.write(b"class")
        self.add((cls.__qualname__, doc, _annotations(cls), cls.__bases__, type(cls), inside))
        self._is_unconditional = was_unconditional

    def _add_module(self, module: types.ModuleType) -> None:
        """Hash a whole module, for code that may read any of its attributes."""
        name, space = module.__name__, vars(module)
        if not is_local(name):
            if name in _LOOKUPS:
                raise _may_read_anything(name)
            self.write_installed(version_of(name))
            if name in _GENERATORS:
                self._add_generator(module.random)
            elif module is os:
                self.add(os.environ)
        elif self.is_new(module):
            inside = {
                key: version_of(value.__name__) if _is_library(value) else value
                for key, value in self._variables_of(space, space).items()
                if key not in _MODULE_BOOKKEEPING
            }
            self.add_unloaded_edit(space)
            self.add(("module", type(module), inside))

    def _variables_of(self, owner: Any, variables: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return all variables of a class or a module, with the `replaced` values."""
        others = {name: value for (key, name), value in self.replaced.items() if key == id(owner)}
        return {name: value for name, value in {**variables, **others}.items() if value is not ABSENT}

    def _add_library_state(self, module: Any, path: tuple[str, ...], *, is_imported: bool) -> None:
        """Hash the state of an installed module's attribute that the package's version does not determine.

        For most attributes this adds nothing, so it does not matter whether a lazy submodule is loaded yet.
        """
        members = members_along(module, path)
        for (owner, _), name in zip(members, path, strict=False):
            _refuse_lookup(owner.__name__, name)
        if not members:
            return
        owner, value = members[-1]
        if type(value) is types.ModuleType:
            if value.__name__ in _GENERATORS:
                self._add_generator(value.random)
        elif value is os.environ or id(value) in _ENVIRONMENT_READERS:
            self.add(os.environ)
        elif type(value) in _DATA:
            if owner is module and not is_imported:
                self.add(value)
        elif type(value) is types.FunctionType and is_local(value.__globals__.get("__name__")):
            self.add(value)  # the user has patched the library
        elif callable(value):
            self._add_generator(value)


def bound_to(use: Use, fn: types.FunctionType) -> Any:
    """Return the object that a use refers to, or only its type if the use just writes to a log or a counter."""
    try:
        value = _resolve(use, fn, cells_of(fn))
    except Incomparable:
        return ABSENT
    return type(value) if use.is_store and type(value) in _RECORDS else value


class _NotImported(NamedTuple):
    """An installed module that has not been imported yet; the task may be the first to import it."""

    name: str


def _resolve(use: Use, fn: types.FunctionType, cells: dict[str, Any]) -> Any:
    """Return the `value_of` a use, or raise `Incomparable` for an import whose code is not known."""
    value = value_of(use, fn, cells)
    if use.scope != "import":
        return value
    name = imported_name(use, fn)
    if value is ABSENT:
        if not is_installed_package(name):
            raise _not_imported(name)
        _refuse_lookup(name, use.path[0] if use.path else "")
        return _NotImported(name)
    # Modules loaded from a Git commit have their own `__import__`, which does not use the entries of
    # `sys.modules` under these names.
    importer = value_of(Use("global", "__import__", ()), fn, cells)
    is_redirected = importer is not builtins.__import__ and name == use.name
    if is_redirected and is_local(name):
        raise _not_imported(name)
    return value


def only_writes(value: Any) -> bool:
    """Return whether a value is a bound method that only modifies its log, such as `calls.append`."""
    is_method = type(value) is types.BuiltinMethodType
    return is_method and type(value.__self__) in _RECORDS and value.__name__ in _WRITERS


def _current_value(use: Use, fn: types.FunctionType) -> Any:
    value = _resolve(use, fn, cells_of(fn))
    for name in use.path or ():
        value = getattr(value, name, ABSENT)
    return value


def _defaults(fn: types.FunctionType) -> tuple[Any, Any]:
    """Return the positional and the keyword defaults of a function, without those of ignored parameters."""
    code, defaults = fn.__code__, fn.__defaults__
    own = ignored_by(fn)
    if defaults and own:
        names = itertools.chain(reversed(code.co_varnames[: code.co_argcount]), itertools.repeat(""))
        defaults = tuple(None if next(names) in own else default for default in reversed(defaults))
    return defaults, tuple(pair for pair in (fn.__kwdefaults__ or {}).items() if pair[0] not in own)


def entries_read(table: Any) -> Any:
    """Return what `table[key]` depends on. Reading a `defaultdict` inserts defaults, which change no later answer."""
    if type(table) is not defaultdict or table.default_factory not in (int, float, str, list, set, dict):
        return table
    kind, default = table.default_factory, repr(table.default_factory())
    entries = table.copy().items()
    return kind, {
        key: value for key, value in entries if type(value) is not kind or value or repr(value) != default
    }


def is_environment_lookup(use: Use, value: Any) -> bool:
    """Return whether a use only looks up or sets the environment variable that its `literal` names."""
    if use.literal is None:
        return False
    if value is os:
        return use.path in (("environ",), ("environ", "get"), ("getenv",))
    if value is os.environ:
        return use.path in ((), ("get",))
    return value is os.getenv and use.path == ()


def _is_library(value: Any) -> bool:
    return issubclass(type(value), types.ModuleType) and not is_local(value.__name__)


def _word_reader(value: Any, path: tuple[str, ...]) -> str:
    """Return the package of a module or function that looks up words among its caller's variables, or ""."""
    if type(value) is _NotImported:
        module = value.name
    elif issubclass(type(value), types.ModuleType):
        module = value.__name__
    elif type(value) in (types.FunctionType, types.MethodType, types.BuiltinFunctionType):
        module, path = value.__module__ or "", (value.__name__,)
    else:
        return ""
    package = module.partition(".")[0].lstrip("_")
    is_reader = package in _EXPRESSION_READERS or (package, *path) in (("pandas", "eval"), ("polars", "sql"))
    return package if is_reader else ""


def _refuse_lookup(module: str, name: str) -> None:
    if name in _LOOKUPS.get(module, ()):
        raise _may_read_anything(name)


def _may_read_anything(name: str) -> Incomparable:
    return Incomparable(f"code that uses {name} can read any variable", "name the variables in the code")


def _not_imported(name: str) -> Incomparable:
    return Incomparable(f"{name} was not imported yet", "import it at the top of the notebook or file")


def _annotations(owner: Any) -> str:
    """Return annotations as text. The classes that they name are not followed: the code does not call them."""
    if sys.version_info >= (3, 14):
        import annotationlib

        found = annotationlib.get_annotations(owner, format=annotationlib.Format.FORWARDREF)
        found = {name: getattr(hint, "__forward_arg__", hint) for name, hint in found.items()}
    else:
        found = inspect.get_annotations(owner) if isinstance(owner, type) else owner.__annotations__
    return re.sub(r" at 0x\w+|\bgit_\w{16}\.", "", repr(found)) if found else ""


def _strings(values: Iterable[Any]) -> Iterable[str]:
    """Yield the strings in plain data."""
    for value in values:
        if type(value) is str:
            yield value
        elif type(value) in (list, tuple, dict):
            yield from _strings([*value, *value.values()] if type(value) is dict else value)
