"""Tells which definitions of the user's functions code uses, and finds those that have replaced them.

A fingerprint tells that something has changed, data included. This tells which function has, and never reads data.
"""

from __future__ import annotations

import builtins
import sys
import traceback
from collections.abc import Iterable
from types import CodeType, FunctionType, MethodType
from typing import Any, TypeAlias

from agentflow.core.scheduling.argument_search import ATOMS
from agentflow.execution.reach.local_code import is_local
from agentflow.execution.reach.search import defined_name, functions_in
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.reach import cells_of, wrapped_by

Definitions: TypeAlias = set[tuple[str, bytes]]
"""The names of functions with the digests of their own code. An undefined global has an empty digest."""


def definitions_in(code: Iterable[Any]) -> Definitions:
    """Return the definitions that callables use at present."""
    return definitions_of(functions_in(code))


def definitions_of(functions: Iterable[FunctionType]) -> Definitions:
    """Return the `definitions_in` some code, given the `functions_in` it."""
    found: Definitions = set()
    for fn in {id(fn.__code__): fn for fn in functions}.values():
        found.add((defined_name(fn), _digest(fn)))
        for use in reading_of(fn.__code__).uses:
            if use.scope == "global" and use.name not in fn.__globals__ and not hasattr(builtins, use.name):
                found.add((use.name, b""))
    return found


def edited_names(was: Definitions, now: Definitions) -> list[str]:
    """Name the functions that have other code, or else the globals that have been defined."""
    gone = was - now
    edited = {name for name, _ in gone} & {name for name, _ in now - was}
    return sorted(edited or {name for name, digest in gone if not digest})


def _digest(fn: FunctionType) -> bytes:
    defaults = (*(fn.__defaults__ or ()), *(fn.__kwdefaults__ or {}).values())
    plain = [hex(value) if type(value) is int else value for value in defaults if type(value) in ATOMS]
    return reading_of(fn.__code__).digest + ascii(plain).encode()


def layers_of(value: Any) -> list[Any]:
    """Return the wrappers of a decorated function from the outside in, then the function; nothing for other values."""
    layers: list[Any] = []
    while value is not None and type(value) is not MethodType and not any(value is layer for layer in layers):
        layers.append(value)
        outer, value = value, wrapped_by(value)
        if value is None and type(outer) is FunctionType and _named_like(outer) is None:
            # A decorator without `functools.wraps` has the function only in its closure.
            inside = [value for value in cells_of(outer).values() if type(value) is FunctionType]
            value = inside[0] if len(inside) == 1 else None
    return layers if layers and type(layers[-1]) is FunctionType else []


def latest(value: Any, namespace: dict[str, Any] | None = None) -> Any:
    """Return the definition that has replaced a function, by default in its own globals, or else the function.

    Examples
    --------
    >>> cells = {}
    >>> exec("def rate(): return 1", cells)
    >>> first = cells["rate"]
    >>> exec("def rate(): return 2", cells)
    >>> latest(first)()
    2
    """
    old = layers_of(value)
    new = _successor(old[-1], namespace) if old else []
    # The name of a function that was wrapped by hand, as in `submit(timed(load))`, does not lead to the wrapper.
    return new[0] if new and (len(old) == 1 or _kinds(old) == _kinds(new)) else value


def _kinds(layers: list[Any]) -> list[str]:
    return [fn.__code__.co_qualname if type(fn) is FunctionType else type(fn).__name__ for fn in layers]


def _successor(fn: FunctionType, namespace: dict[str, Any] | None) -> list[Any]:
    """Return the layers of a later definition with the same name, if there is one."""
    new = layers_of(_named_like(fn, namespace)) if is_local(fn.__module__) else []
    # A `def` in a loop makes different functions from one code object, and none replaces another.
    is_later = new and new[-1].__code__ is not fn.__code__ and _kinds(new[-1:]) == _kinds([fn])
    return new if is_later else []


def _named_like(fn: FunctionType, namespace: dict[str, Any] | None = None) -> Any:
    """Return the current value of the name under which a function was defined."""
    outer, _, name = fn.__code__.co_qualname.rpartition(".<locals>.")
    scope: Any = fn.__globals__ if namespace is None else namespace
    if outer:
        frames = (frame for frame, _ in traceback.walk_stack(sys._getframe()))
        scope = next((frame.f_locals for frame in frames if _defines(frame.f_code, fn.__code__)), {})
    *classes, name = name.split(".")
    for cls in classes:
        scope = vars(scope[cls]) if isinstance(scope.get(cls), type) else {}
    found = scope.get(name)
    return found.__func__ if type(found) in (staticmethod, classmethod) else found


def _defines(outer: CodeType, inner: CodeType) -> bool:
    return any(constant is inner for constant in outer.co_consts)


def superseded(code: Iterable[Any]) -> list[str]:
    """Name the functions that callables still reach although they were edited, such as the methods of an old object."""
    functions, main = functions_in(code), vars(sys.modules["__main__"])
    names = set()
    for fn in functions:
        # The functions of an attached run have copies of the globals of the program that submitted it.
        new = _successor(fn, None) or (_successor(fn, main) if fn.__module__ == "__main__" else [])
        if new and new[-1] not in functions and _digest(new[-1]) != _digest(fn):
            names.add(defined_name(fn))
    return sorted(names)
