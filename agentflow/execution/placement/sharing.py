"""Reads the code of a function for the state that is not among its own variables: that of classes and of imported modules.

Modules are imported, so a thread shares them with the program, and a process has its own.
"""

from __future__ import annotations

import enum
import inspect
import logging
from collections.abc import Iterator, Sequence
from types import FunctionType, ModuleType
from typing import Any, Final

from agentflow.execution.cache.fingerprints.code_origin import is_local
from agentflow.execution.placement.contents import is_sent_by_value
from agentflow.execution.submission.definitions import functions_in, uses_in
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.parameter_writes import WRITES
from agentflow.introspection.reach import ABSENT, CONTAINERS, imported_name, members_along
from agentflow.objects.sizes import is_pandas

_PLAIN_MODULES: Final = ("abc", "builtins", "enum", "typing")
"""Their metaclasses and base classes keep no registry of classes by name."""

_PICKLERS: Final = ("joblib.dump", "pickle.dump", "pickle.dumps", "torch.save")


class SharedState:
    """What some functions and classes use. The submitting thread owns it."""

    def __init__(self, code: Sequence[Any]) -> None:
        self._code = [
            obj for obj in code if isinstance(obj, FunctionType | type) and is_local(obj.__module__)
        ]
        self._copied = list(filter(is_sent_by_value, self._code))
        self._copied_classes = [obj for obj in self._copied if isinstance(obj, type)]
        functions = functions_in(code)
        self._uses = list(uses_in(functions))
        self._names = {name for fn in functions for name in reading_of(fn.__code__).names}

    def of_classes(self) -> str:
        """Describe a variable or a data attribute of a class that the calls may use, or return ""."""
        for cls in self._copied_classes:
            if names := [*self._attributes_of(cls), *_variables_of(cls)]:
                return f"`{names[0]}` of the class {cls.__name__}"
        return ""

    def beyond_copies(self, class_state: str) -> str:
        """Describe something of the program of which a thread cannot have a copy, or return "".

        `class_state` is the result of `of_classes`. If there is any, a thread needs copies of the classes.
        """
        if class_state and not all(map(_can_be_defined_again, self._copied_classes)):
            return class_state
        # Pickle refuses a function or a class that is not the one which its module has under that name.
        if class_state or sum(type(code) is FunctionType for code in self._copied) > 1:
            for _, use, value in self._uses:
                if type(value) is ModuleType and f"{value.__name__}.{'.'.join(use.path or ())}" in _PICKLERS:
                    return f"the code that {value.__name__} saves"
        return ""

    def _attributes_of(self, cls: type) -> Iterator[str]:
        """Yield the data attributes of a class that the calls may read."""
        if issubclass(cls, enum.Enum):
            return
        on_class = {use.path[0] for _, use, value in self._uses if value is cls and use.path}
        # Every instance has its own value of a field, and a library's base class adds attributes for itself.
        fields = getattr(cls, "__dataclass_fields__", ())
        is_plain = cls.__bases__ == (object,)
        for name, value in vars(cls).items():
            may_be_read = name in on_class or (name not in fields and (is_plain or name in self._names))
            if may_be_read and not name.endswith("__") and _is_data(value):
                yield name

    def of_modules(self) -> list[tuple[str, str]]:
        """List what the calls use of the user's imported modules, as the names of a module and of its variable."""
        found = [
            (code.__module__, code.__qualname__.partition(".")[0])
            for code in self._code
            if not is_sent_by_value(code)
        ]
        for _, use, value in self._uses:
            members = zip(members_along(value, use.path or ()), use.path or (), strict=False)
            found += [(module.__name__, name) for (module, _), name in members if is_local(module.__name__)]
        return list(dict.fromkeys(found))

    def imports(self) -> list[str]:
        """List the modules that the functions import themselves, if the program has them too."""
        return [
            imported_name(use, fn)
            for fn, use, value in self._uses
            if use.path is None and value is not ABSENT
        ]

    def log_in_module(self) -> str:
        """Name a container or a counter of an imported module that the calls only write, or return ""."""
        writes: list[str] = []
        reads = set()
        for fn, use, variable in self._uses:
            members = members_along(variable, use.path or ())
            path = use.path or ()
            name, value = (path[len(members) - 1], members[-1][1]) if members else (use.name, variable)
            is_write = use.is_store or not WRITES.isdisjoint(path[len(members) :][:1])
            is_array_store = use.is_store and _is_array(value)
            if not (is_array_store or (is_write and isinstance(value, (*CONTAINERS, int, float)))):
                reads.add(name)
            elif members or not is_sent_by_value(fn):
                writes.append(name)
        return next((name for name in writes if name not in reads), "")


def namespaces_in(code: Sequence[Any]) -> set[type]:
    """Return the classes that only hold settings, and that some code uses only as in `Config.rate`."""
    uses = [(value, use.path) for _, use, value in uses_in(functions_in(code)) if type(value) is type]
    found = {cls for cls, path in uses if path} - {cls for cls, path in uses if not path}
    return set(filter(_is_namespace, found))


def _can_be_defined_again(cls: type) -> bool:
    """Return whether copying a class leaves the program as it is. A metaclass or an imported base may register the copy."""
    imported_bases = [base for base in cls.__mro__ if not is_sent_by_value(base)]
    has_hook = any(
        "__init_subclass__" in vars(base) and base.__module__ not in _PLAIN_MODULES for base in imported_bases
    )
    return not has_hook and (type(cls).__module__ in _PLAIN_MODULES or is_sent_by_value(type(cls)))


def _variables_of(cls: type) -> Iterator[str]:
    """Yield the program's variables that the methods of a class use, also through helpers."""
    for fn, use, value in uses_in(filter(is_sent_by_value, functions_in([cls]))):
        # A dataclass keeps its defaults in the closures of the methods that it generates.
        is_generated = fn.__code__.co_qualname.startswith("__create_fn__")
        is_variable = use.scope == "closure" or use.name in fn.__globals__
        is_users_variable = is_variable and not is_generated and not use.name.endswith("__")
        if is_users_variable and (_is_data(value) or _is_namespace(value)):
            yield use.name


def _is_namespace(value: Any) -> bool:
    """Return whether a value is a class of the program that has data, and no methods, bases or subclasses."""
    if type(value) is not type or value.__bases__ != (object,) or value.__subclasses__():
        return False
    own = [member for name, member in vars(value).items() if not name.endswith("__")]
    return bool(own) and all(map(_is_data, own)) and "__init__" not in vars(value) and is_sent_by_value(value)


def _is_data(value: Any) -> bool:
    is_code = (
        inspect.isroutine(value) or hasattr(type(value), "__get__") or isinstance(value, ModuleType | type)
    )
    return not (is_code or value is ABSENT or isinstance(value, logging.Logger))


def _is_array(value: Any) -> bool:
    return is_pandas(value) or type(value).__name__ == "ndarray"
