"""Static analysis of a node's bytecode: the functions that it can reach, and its blocking calls.

No user code is run. The analysis is approximate: good enough for a warning, not for a proof.
"""

from __future__ import annotations

import builtins
import inspect
import sys
from collections.abc import Iterable, Iterator, Mapping
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any, Final

from agentflow.errors.user_code import is_users
from agentflow.introspection.bytecode import nested_code, string_literals
from agentflow.introspection.queries import referenced_values
from agentflow.introspection.reach import closure_of, defaults_of

_WAITS: Final = {
    ("time", "sleep"): "time.sleep",
    ("asyncio.tasks", "sleep"): "asyncio.sleep",
    ("select", "select"): "select.select",
}


class Reachable:
    """The code that some methods of a class can reach by name.

    Attributes
    ----------
    functions : list of function
        The methods, and the user's functions and methods that they refer to, directly or indirectly.
    names : set of str
        The names of all attributes and global variables that they use.
    strings : set of str
        All their string constants.

    Examples
    --------
    >>> class Node:
    ...     def on_start(self, ctx): self.greet("hello")
    ...     def greet(self, word): pass
    ...     def unused(self): pass
    >>> reached = Reachable(Node, ["on_start"])
    >>> [each.__name__ for each in reached.functions], reached.strings
    (['on_start', 'greet'], {'hello'})
    """

    def __init__(self, kind: type, roots: Iterable[str]) -> None:
        self.functions: list[FunctionType] = []
        self.names: set[str] = set()
        self.strings: set[str] = set()
        self._classes = {id(kind)}
        self._methods = list(methods_of(kind))
        roots = {*roots, "__init__", "__call__"}
        while due := [
            method
            for name, method in self._methods
            if (name in roots or name in self.names or name in self.strings) and method not in self.functions
        ]:
            for method in due:
                self._add(method)

    def _add(self, function: FunctionType) -> None:
        if function in self.functions:
            return
        self.functions.append(function)
        self.strings.update(string_literals(function.__code__))
        variables = variables_of(function)
        for code in nested_code(function.__code__):
            self.names.update(code.co_names)
            for _, value in referenced_values(code, function.__globals__, variables):
                if type(value) is FunctionType and _is_users(value):
                    self._add(value)
                elif type(value) is not ModuleType:
                    self._add_class(value if issubclass(type(value), type) else type(value))

    def _add_class(self, kind: type) -> None:
        if id(kind) not in self._classes:
            self._classes.add(id(kind))
            self._methods += [(name, method) for name, method in methods_of(kind) if _is_users(method)]


def methods_of(kind: type) -> Iterator[tuple[str, FunctionType]]:
    """Yield the name and function of each method of a class and its bases, and of what a decorator wraps."""
    for base in kind.__mro__:
        for name, value in vars(base).items():
            method = value.__func__ if type(value) in (staticmethod, classmethod) else value
            method = method.fget if type(method) is property else method
            if type(method) is FunctionType:
                yield name, method
                if type(inner := inspect.unwrap(method)) is FunctionType and inner is not method:
                    yield name, inner


def variables_of(function: FunctionType) -> dict[str, Any]:
    """Return the variables that are known before a function is called: its closure and its defaults."""
    return closure_of(function) | dict(defaults_of(function))


def waits_in(code: CodeType, module: Mapping[str, Any], variables: Mapping[str, Any]) -> dict[int, str]:
    """Return the lines of a code object that block in real time, each with the name of the blocking call.

    `module` holds its global variables, and `variables` the other ones that are known.

    Examples
    --------
    >>> import time
    >>> waits_in(compile("x = 1; nap(x)", "", "exec"), {"nap": time.sleep}, {})
    {1: 'time.sleep'}
    """
    return {
        step.line: name
        for step, value in referenced_values(code, module, variables)
        if (name := _name_of_wait(value))
    }


def _name_of_wait(value: Any) -> str:
    if value is None:
        return ""
    # Compared by identity, because Jupyter replaces these functions.
    if value is builtins.input or value is sys.stdin:
        return "input"
    if value is getattr(sys.modules.get("getpass"), "getpass", None):
        return "input"
    if type(value) in (FunctionType, BuiltinFunctionType):
        return _WAITS.get((value.__module__, value.__name__), "")
    return ""


def _is_users(function: FunctionType) -> bool:
    return is_users(function.__code__.co_filename)
