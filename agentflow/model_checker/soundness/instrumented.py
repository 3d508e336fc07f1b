"""Recompiles the functions of node classes so that they report their statements and their uses of sets.

Python has no hook for iterating over a built-in set, and another hash seed takes another process, which reverses a given
pair of strings only half of the time.

Invariant: outside `Instrumented.installed`, every function has its own code.
"""

from __future__ import annotations
import __future__

import ast
import contextlib
import functools
import inspect
import linecache
import warnings
from collections.abc import Iterable, Iterator
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final

from agentflow.errors.user_code import is_users
from agentflow.introspection.bytecode import nested_code
from agentflow.introspection.reach import closure_of
from agentflow.model_checker.soundness.hash_order import HashOrder

_ORDER: Final = "<agentflow: hash order>"
_LINES: Final = "<agentflow: lines>"
"""Constants that are replaced by objects after compilation, so that the user's globals need no new names."""


class Instrumented:
    """The methods of node classes, and the user's functions that they refer to.

    Attributes
    ----------
    without_source : list of code
        The functions that could not be recompiled.
    """

    def __init__(self, kinds: Iterable[type], order: HashOrder) -> None:
        self._kinds = sorted(kinds, key=lambda kind: kind.__name__)
        self.without_source: list[CodeType] = []
        self._codes: dict[FunctionType, tuple[CodeType, CodeType]] = {}
        self._lines: dict[FunctionType, _Lines] = {}
        self._functions = list(_functions(self._kinds))
        for function in self._functions:
            code = function.__code__
            if (new := _recompiled(code)) is None:
                self.without_source.append(code)
            else:
                lines = self._lines[function] = _Lines(new)
                self._codes[function] = code, _bound(new, {_ORDER: order, _LINES: lines})

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Give the functions their instrumented code for the duration of the block."""
        try:
            for function, (_, new) in self._codes.items():
                function.__code__ = new
            yield
        finally:
            for function, (old, _) in self._codes.items():
                function.__code__ = old

    def never_ran(self, called: set[CodeType]) -> tuple[str, ...]:
        """Describe the handlers that are not among `called`, and the lines that the called functions skipped.

        Other methods that no callback called are left out, because they may be meant for properties.
        """
        found = [
            f"{kind.__name__}.{name}"
            for kind in self._kinds
            for name, handler in inspect.getmembers_static(kind, inspect.isfunction)
            if name.startswith("on_") and handler in self._functions
            if inspect.unwrap(handler).__code__ not in called
        ]
        skipped: dict[CodeType, set[int]] = {}
        for function, lines in self._lines.items():
            # Closures, such as the wrappers of one decorator, share their code.
            if lines.has_run:
                skipped[function.__code__] = skipped.get(function.__code__, lines.left) & lines.left
        for code, left in sorted(skipped.items(), key=lambda each: each[0].co_firstlineno):
            if left:
                name, numbers = code.co_qualname.rpartition("<locals>.")[2], ", ".join(map(str, sorted(left)))
                found.append(f"{'lines' if len(left) > 1 else 'line'} {numbers} of {name}")
        return tuple(dict.fromkeys(found))


class _Lines:
    """The lines of an instrumented function, without its nested functions, that have not run yet."""

    def __init__(self, code: CodeType) -> None:
        self.left = {each[1] for each in code.co_consts if type(each) is tuple and each[:1] == (_LINES,)}
        self.has_run = False

    def ran(self, mark: tuple[str, int]) -> None:
        self.has_run = True
        self.left.discard(mark[1])


def _functions(kinds: Iterable[type]) -> Iterator[FunctionType]:
    """Yield the user's functions that the classes reach through attributes, globals and closures."""
    waiting: list[Any] = list(kinds)
    modules = {base.__module__ for kind in waiting for base in kind.__mro__}
    # An installed package counts if it defines the node class; of agentflow, only the textbook does.
    modules = {each for each in modules if not each.startswith("agentflow.") or ".algorithms." in each}
    seen: dict[int, Any] = {}
    while waiting:
        value = waiting.pop()
        if id(value) in seen:
            continue
        seen[id(value)] = value
        if isinstance(value, type):
            waiting += [each for base in value.__mro__[:-1] for each in vars(base).values()]
        elif isinstance(value, staticmethod | classmethod):
            waiting.append(value.__func__)
        elif isinstance(value, property):
            waiting += [value.fget, value.fset]
        elif isinstance(value, functools.partial | functools.cached_property):
            waiting.append(value.func)
        elif type(value) in (dict, list, tuple):  # a dispatch table
            waiting += filter(inspect.isfunction, list(value.values() if type(value) is dict else value))
        elif not isinstance(value, FunctionType):
            waiting.append(type(value))
        elif value.__globals__.get("__name__") in modules or is_users(value.__code__.co_filename):
            yield value
            waiting += _referred_to(value)


def _referred_to(function: FunctionType) -> list[Any]:
    names = {name for code in nested_code(function.__code__) for name in code.co_names}
    found = [function.__globals__.get(name) for name in names]
    found += closure_of(function).values()
    return found + [vars(each).get(name) for each in found if isinstance(each, ModuleType) for name in names]


def _bound(code: CodeType, objects: dict[str, Any]) -> CodeType:
    def replaced(each: Any) -> Any:
        if isinstance(each, CodeType):
            return _bound(each, objects)
        return objects.get(each, each) if isinstance(each, str) else each

    return code.replace(co_consts=tuple(map(replaced, code.co_consts)))


def _recompiled(code: CodeType) -> CodeType | None:
    """Return the instrumented form of a function's code, or None if its source is missing or does not match."""
    source = "".join(linecache.getlines(code.co_filename))
    pairs = _compiled(source, code.co_filename, code.co_flags & __future__.annotations.compiler_flag)
    place = code.co_qualname, code.co_firstlineno, code.co_freevars
    # The bytecode may differ: IPython compiles statement by statement, and pytest rewrites assertions.
    alike = {
        plain: new
        for plain, new in pairs
        if (new.co_qualname, new.co_firstlineno, new.co_freevars) == place
        and set(plain.co_names) <= set(code.co_names)
    }
    return next(iter(alike.values())) if len(alike) == 1 else alike.get(code)


@functools.lru_cache(maxsize=32)
def _compiled(source: str, filename: str, flags: int) -> list[tuple[CodeType, CodeType]]:
    """Return the plain and the instrumented code of each function in a file."""
    flags |= ast.PyCF_ALLOW_TOP_LEVEL_AWAIT
    try:
        with warnings.catch_warnings(action="ignore"):  # the first compilation has shown them
            tree = ast.parse(source)
            plain = compile(tree, filename, "exec", flags, dont_inherit=True)
            _instrument(tree)
            new = compile(ast.fix_missing_locations(tree), filename, "exec", flags, dont_inherit=True)
        return list(zip(nested_code(plain), nested_code(new), strict=True))
    except (SyntaxError, ValueError):  # the file has been edited since, or is not plain Python
        return []


def _instrument(tree: ast.Module) -> None:
    for node in list(ast.walk(tree)):
        match node:
            case ast.Call():
                node.func = _hook(_ORDER, "callee", node.func)
            case ast.For() | ast.comprehension():
                node.iter = _hook(_ORDER, "iterable", node.iter)
            case (
                ast.Starred(ctx=ast.Load())
                | ast.Assign(targets=[ast.Tuple() | ast.List()])
                | ast.AugAssign(op=ast.Add())
                | ast.YieldFrom()
                | ast.FormattedValue()
            ):
                node.value = _hook(_ORDER, "iterable", node.value)
        for field in ("body", "orelse", "finalbody"):
            if node is not tree and isinstance(block := getattr(node, field, None), list):
                block[:] = [each for statement in block for each in (_mark(statement), statement)]


def _mark(statement: ast.stmt) -> ast.stmt:
    value: Any = (_LINES, statement.lineno)
    mark = ast.copy_location(ast.Constant(value), statement)
    return ast.copy_location(ast.Expr(_hook(_LINES, "ran", mark)), statement)


def _hook(owner: str, method: str, value: ast.expr) -> ast.expr:
    call = ast.Call(ast.Attribute(ast.Constant(owner), method, ast.Load()), [value], [])
    return ast.copy_location(call, value)
