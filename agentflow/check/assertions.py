"""Decide whether a function that returned None has passed its assertions, or has forgotten to answer.

A call cannot show this: a loop over no nodes runs none of its assertions either. So the bytecode is read.

Law: in doubt the answer is no, and the property is refused. A new version of Python can cause a refusal, never a proof.
"""

from __future__ import annotations

import dis
import functools
import inspect
import itertools
import sys
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, Final, NamedTuple

__all__ = ["asserts_a_tuple", "is_asserting"]

_DECIDED: Final = ("CONST", "COMPARE_OP", "IS_OP", "CONTAINS_OP", "UNARY_NOT", "BUILD_TUPLE", "CALL")
"""Parts of the names of instructions that produce the result of an early exit, such as `return True`."""

_FILLERS: Final = frozenset({"EXTENDED_ARG", "NOP", "NOT_TAKEN", "TO_BOOL"})


class _Outline(NamedTuple):
    """The lines in which a function raises, uses a name, or returns a value."""

    raises: tuple[int, ...]
    names: tuple[tuple[int, str], ...]
    returns: tuple[tuple[int, bool], ...]
    """Each with whether the value could be an attribute or a variable that is None."""
    asserts_a_tuple: bool

    def ends_in(self, lines: tuple[int, ...]) -> bool:
        """Whether None can only mean that the assertions in these lines passed."""
        return bool(lines) and all(
            line in lines or (line < max(lines) and not may_be_none) for line, may_be_none in self.returns
        )


def is_asserting(claim: Any, callers: tuple[Any, ...] = ()) -> bool:
    """Whether a callable reports failure by an assertion, its own or a helper's, and returns no answer after it.

    Examples
    --------
    >>> def checks(x):
    ...     assert x
    >>> def forgets(x):
    ...     assert x
    ...     if x > 1:
    ...         return True
    >>> is_asserting(checks), is_asserting(functools.partial(checks)), is_asserting(forgets)
    (True, True, False)
    """
    function, owner = _function_of(claim)
    if function is None or function in callers or (callers and _is_library(function)):
        return False
    outline = _outline(function.__code__)
    if outline.ends_in(outline.raises):
        return True
    scope = _scope(function, outline)
    owners = [owner, *(each for each in scope.values() if isinstance(each, ModuleType))]
    calls = tuple(
        line
        for line, name in outline.names
        if (name.startswith("assert") and name not in scope)  # as in unittest and numpy.testing
        or any(
            is_asserting(each, (*callers, function))
            for each in (scope.get(name), *(inspect.getattr_static(one, name, None) for one in owners))
        )
    )
    return outline.ends_in(outline.raises + calls)


def asserts_a_tuple(claim: Any) -> bool:
    """Whether a callable has `assert (condition, "message")`, which never fails."""
    function, _ = _function_of(claim)
    return function is not None and _outline(function.__code__).asserts_a_tuple


def _function_of(claim: Any) -> tuple[FunctionType | None, Any]:
    """Return the Python function behind a callable, and the object whose method it is."""
    if isinstance(claim, FunctionType):
        return inspect.unwrap(claim, stop=lambda each: not _wraps_function(each)), None
    if isinstance(claim, functools.partial):
        return _function_of(claim.func)
    if isinstance(claim, MethodType):
        return _function_of(claim.__func__)[0], claim.__self__
    if isinstance(claim, type) or not callable(claim):
        return None, None
    inner = getattr(claim, "__wrapped__", type(claim).__call__)
    return (_function_of(inner)[0], claim) if isinstance(inner, FunctionType) else (None, None)


def _wraps_function(function: Any) -> bool:
    """Whether a function is a decorator's wrapper that leaves the verdict to the function it wraps."""
    return isinstance(function.__wrapped__, FunctionType) and not _outline(function.__code__).raises


def _is_library(function: FunctionType) -> bool:
    """Whether a function is installed code, whose errors are about its arguments and not about the state."""
    package = str(function.__module__).partition(".")[0]
    return package in sys.stdlib_module_names or "-packages" in function.__code__.co_filename


def _scope(function: FunctionType, outline: _Outline) -> dict[str, Any]:
    """Return the global and enclosed variables that a function uses."""
    scope = {name: function.__globals__[name] for _, name in outline.names if name in function.__globals__}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        try:
            scope[name] = cell.cell_contents
        except ValueError:  # not assigned yet
            scope[name] = None
    return scope


@functools.lru_cache(maxsize=1000)
def _outline(code: CodeType) -> _Outline:
    # Cached: disassembling takes a hundred times as long as most properties, which are evaluated in every state.
    steps = [each for each in dis.get_instructions(code) if each.opname not in _FILLERS]
    raises, names, returns, has_tuple = [], [], [], False
    for before, step in itertools.pairwise(steps):
        line = (step.positions and step.positions.lineno) or code.co_firstlineno
        if step.opname == "RAISE_VARARGS" and step.arg:
            raises.append(line)
        elif step.opname in ("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_ATTR", "LOAD_METHOD"):
            names.append((line, step.argval))
        elif step.opname in ("RETURN_VALUE", "RETURN_CONST"):
            source = step if step.opname == "RETURN_CONST" else before
            if "CONST" not in source.opname or source.argval is not None:
                returns.append((line, not any(part in source.opname for part in _DECIDED)))
        elif before.opname == "BUILD_TUPLE" and step.opname.endswith("IF_TRUE"):
            has_tuple = True
    return _Outline(tuple(raises), tuple(names), tuple(returns), has_tuple and bool(raises))
