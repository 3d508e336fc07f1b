"""Redirects the calls of a function, for as long as some `Patches` last.

A Python function keeps its identity and gets other code, so every reference to it is diverted. A native function cannot be
changed, so a `StandIn` replaces it in the variables of all modules.
"""

from __future__ import annotations

import functools
import sys
import types
from collections.abc import Callable, Mapping
from typing import Any, Final

from agentflow._util.patching import Patches

PLACEHOLDER: Final = "placeholder"


def divert(patches: Patches, fn: types.FunctionType, choose: Callable[..., Any]) -> None:
    """Give a function code that calls what `choose(a copy of the function, args, kwargs)` returns.

    Several patches may divert one function, and end in any order. The caller holds their lock.
    """
    diversion = _diversions.get(fn)
    if diversion is None or fn.__code__ is not diversion.detour:
        diversion = _diversions[fn] = _Diversion(fn)
    undo = functools.partial(diversion.remove, choose)
    patches.undo_later(undo, undo)
    diversion.add(choose)


class _Diversion:
    """The detour of a function. The lock of `Patches` guards its changes, and callers read `_choosers` once."""

    def __init__(self, fn: types.FunctionType) -> None:
        self._fn = fn
        self._code = code = fn.__code__
        self._copy = types.FunctionType(code, fn.__globals__, fn.__name__, fn.__defaults__, fn.__closure__)
        self._copy.__kwdefaults__ = fn.__kwdefaults__
        self._choosers: tuple[Callable[..., Any], ...] = ()
        # Libraries skip the frames of their own files, to warn at the user's line.
        self.detour = with_placeholder_filled(_detour(len(code.co_freevars)), self._choose).replace(
            co_filename=code.co_filename,
            co_firstlineno=code.co_firstlineno,
            co_name=code.co_name,
            co_qualname=code.co_qualname,
        )

    def add(self, choose: Callable[..., Any]) -> None:
        self._choosers += (choose,)
        vars(self._fn).setdefault("__wrapped__", self._copy)  # for `inspect.signature`
        self._fn.__code__ = self.detour

    def remove(self, choose: Callable[..., Any]) -> None:
        self._choosers = tuple(other for other in self._choosers if other is not choose)
        if self._choosers:
            return
        if self._fn.__code__ is self.detour:
            self._fn.__code__ = self._code
        if vars(self._fn).get("__wrapped__") is self._copy:
            del vars(self._fn)["__wrapped__"]
        if _diversions.get(self._fn) is self:
            del _diversions[self._fn]

    def _choose(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        chosen = self._copy
        for choose in self._choosers:
            chosen = choose(chosen, args, kwargs)
        return chosen


_diversions: Final[dict[types.FunctionType, _Diversion]] = {}


@functools.cache
def _detour(free_variables: int) -> types.CodeType:
    """Return the code for `divert`. Python requires it to have as many free variables as the code that it replaces."""
    names = ", ".join(f"_{at}" for at in range(free_variables))
    call = f"{PLACEHOLDER!r}.__call__(args, kwargs)(*args, **kwargs)"
    make = eval(f"lambda {names}: lambda *args, **kwargs: {call} if True else [{names}]")
    code: types.CodeType = make(*range(free_variables)).__code__
    return code


def with_placeholder_filled(code: types.CodeType, value: Any) -> types.CodeType:
    """Return code that has a value in place of the constant `PLACEHOLDER`."""
    return code.replace(co_consts=tuple(value if item == PLACEHOLDER else item for item in code.co_consts))


class StandIn:
    """Takes the place of a native function or class, whose code cannot be diverted."""

    __wrapped__: Any


def original_of(thing: Any) -> Any:
    """Return what a `StandIn` stands for, and anything else as it is."""
    return thing.__wrapped__ if issubclass(type(thing), StandIn) else thing


def rebind(replacements: Mapping[int, Any]) -> None:
    """Replace objects, given by their ids, in the variables of `builtins` and of all modules written in Python."""
    # The import system calls the functions of `posix`, and pickle finds native classes in their own modules.
    native = set(sys.builtin_module_names) - {"builtins"}
    for name, module in sys.modules.copy().items():
        if name in native or not issubclass(type(module), types.ModuleType):
            continue
        space = object.__getattribute__(module, "__dict__")  # `vars` would load a lazy module
        if replacements.keys().isdisjoint(map(id, list(space.values()))):
            continue
        if not is_extension(space):
            new = {key: replacements[id(old)] for key, old in space.copy().items() if id(old) in replacements}
            space.update(new)


def is_extension(namespace: Mapping[str, Any]) -> bool:
    """Return whether these are the variables of a compiled module."""
    return str(namespace.get("__file__")).endswith((".so", ".pyd"))
