"""Interprets the return value of a user's property.

Nearly every Python object is true, so `bool(result)` would turn a mistake in a property into a false
proof. Only the kinds of result listed here can satisfy `always` or `eventually`; an ambiguous one is
rejected.
"""

from __future__ import annotations

import functools
import inspect
import re
import sys
from collections.abc import AsyncIterator, Awaitable, Collection, Iterable, Iterator, Mapping
from types import FunctionType, MethodType, ModuleType
from typing import Any, Final

from agentflow._util.text import short_repr
from agentflow.check.state import Asked, InFlight, State
from agentflow.check.verdict import Verdict
from agentflow.introspection.outline import Outline, outline_of
from agentflow.introspection.reach import ABSENT, cells_of

_USE_BOOL: Final = "return True or False, or a pair such as (False, 'the reason')"


class Ambiguous(Exception):
    """A result is neither true nor false; the message completes the sentence "the property returned ..."."""


def interpret(result: Any, kind: str, state: State) -> tuple[bool, str]:
    """Return the truth of a property's result, and the explanation that came with it.

    Raises
    ------
    Ambiguous
        If the result is neither true nor false.

    Examples
    --------
    >>> interpret((False, "two leaders"), "always", State({})), interpret(["a", "b"], "never", State({}))
    ((False, 'two leaders'), (True, ''))
    """
    if _is_bool(result):
        return bool(result), ""
    _check_evaluated(result)
    if isinstance(result, Verdict):
        if not result and not result.is_violated:
            raise Ambiguous(f"a verdict that is unknown ({result.explanation}); test its .is_violated")
        return bool(result), result.explanation
    if pair := _pair(result):
        return pair
    if not result:  # An array of several values raises here.
        return False, ""
    if isinstance(result, str | bytes):
        if kind != "never" and not _is_in_state(result, state):
            raise Ambiguous(
                f"the text {short_repr(result)}, which could be an error message or a value; {_USE_BOOL}"
            )
        return True, result if isinstance(result, str) else ""
    if hasattr(type(result), "__bool__"):
        if result != result:
            raise Ambiguous(f"{short_repr(result)}, which is not a number; {_USE_BOOL}")
    elif isinstance(result, Collection):
        _check_items(result, kind, state)
    elif kind != "never" and not (
        isinstance(result, re.Match | Asked | InFlight) or _is_in_state(result, state)
    ):
        raise Ambiguous(
            f"{short_repr(result)}, and every {type(result).__name__} is true in Python; {_USE_BOOL}"
        )
    return True, ""


def _is_bool(value: Any) -> bool:
    return isinstance(value, bool) or (
        getattr(getattr(value, "dtype", None), "kind", "") == "b" and value.ndim == 0
    )


def _check_evaluated(value: Any) -> None:
    """Reject a coroutine, an iterator or a function: its computation has not run."""
    if isinstance(value, Awaitable | AsyncIterator):
        if inspect.iscoroutine(value):
            value.close()  # or Python warns that it was never awaited
        raise Ambiguous(f"a {type(value).__name__}, which nothing awaits; write the property without async")
    if isinstance(value, Iterator):
        raise Ambiguous(
            f"a {type(value).__name__} object, which is true whatever it yields; put all(...) or any(...) around it"
        )
    if callable(value):
        name = getattr(value, "__name__", type(value).__name__)
        raise Ambiguous(f"{name!r} without calling it; add the parentheses and its arguments")


def _pair(value: Any) -> tuple[bool, str] | None:
    """Return the parts of `ok, "reason"` or `"reason", ok`; None for anything else."""
    if not isinstance(value, tuple | list) or len(value) != 2:
        return None
    truth, reason = value
    if isinstance(truth, str) and _is_bool(reason):
        truth, reason = reason, truth
    return (bool(truth), reason) if _is_bool(truth) and isinstance(reason, str) else None


def _check_items(result: Collection[Any], kind: str, state: State) -> None:
    """Reject a non-empty collection whose items look like individual results, of which one is negative."""
    items = list(_items(result))
    for item in items:
        if not isinstance(item, str | int | tuple):
            _check_evaluated(item)
    if isinstance(result, tuple) and len(items) > 1:
        first, last = items[0], items[-1]
        # Such a tuple may also be data, as (0, "x") is a ballot and its value.
        if _is_no(first) or (isinstance(last, str) and not first):
            raise Ambiguous(
                f"{short_repr(result)}, which is true although it begins with {first!r}; {_USE_BOOL}"
            )
        if isinstance(last, str) and (isinstance(first, Collection) and not isinstance(first, str)):
            _check_items(first, kind, state)
    if kind == "never":
        # These may be the offenders, whatever they hold.
        is_doubtful = any(map(_is_no, items)) and all(_is_bool(each) or _pair(each) for each in items)
    else:
        is_doubtful = any(_is_no(each) or each is None or (kind == "always" and not each) for each in items)
    if is_doubtful:
        raise Ambiguous(
            f"{short_repr(result)}, which is true only because it is not empty; put all(...) or any(...) around "
            "the conditions, or bool(...) if that is meant"
        )
    if kind != "never" and not isinstance(result, tuple):
        for item in items:
            if isinstance(item, str) and " " in item and not _is_in_state(item, state):
                raise Ambiguous(f"{short_repr(result)}, which could be error messages or values; {_USE_BOOL}")


def _is_no(value: Any) -> bool:
    """Return whether a value is a negative result, and not merely an empty one."""
    if pair := _pair(value):
        return not pair[0]
    return (_is_bool(value) or isinstance(value, Verdict)) and not value


def _items(collection: Collection[Any]) -> Iterable[Any]:
    return collection.values() if isinstance(collection, Mapping) else collection


def _is_in_state(value: Any, state: State) -> bool:
    """Return whether a value is a node, its name or part of its data, as `node.done and node.leader` is."""
    if isinstance(value, str) and (value in state or value in state.down):
        return True
    level = [*state.values(), *state.decided.values()]
    for _ in range(4):  # Bounded, because attributes can form cycles.
        if any(each is value or (type(each) is type(value) and each == value) for each in level):
            return True
        level = [part for each in level for part in _parts(each)]
    return False


def _parts(value: Any) -> Iterable[Any]:
    if isinstance(value, dict | list | tuple | set | frozenset):
        return _items(value)
    names = [*getattr(value, "__dict__", ()), *getattr(type(value), "__slots__", ())]
    return (getattr(value, name, None) for name in names)


# --- properties that assert and return None -----------------------------------------------------------------


def is_asserting(claim: Any, callers: tuple[Any, ...] = ()) -> bool:
    """Return whether a result of None means that a callable's assertions passed, and not a missing `return`.

    That is so if it or a helper asserts, and it returns no result afterwards. Calling it cannot show
    this, because a loop over no nodes runs no assertion either, so the bytecode is inspected. If unsure,
    this returns False: a new Python version can cause a rejected property, but never a false proof.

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
    outline = outline_of(function.__code__)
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
    """Return whether a callable has `assert (condition, "message")`, which never fails."""
    function, _ = _function_of(claim)
    return function is not None and outline_of(function.__code__).asserts_a_tuple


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
    """Return whether a function is a decorator's wrapper that leaves the verdict to the function it wraps."""
    return isinstance(function.__wrapped__, FunctionType) and not outline_of(function.__code__).raises


def _is_library(function: FunctionType) -> bool:
    """Return whether a function is installed code, whose errors are about its arguments and not about the state."""
    package = str(function.__module__).partition(".")[0]
    return package in sys.stdlib_module_names or "-packages" in function.__code__.co_filename


def _scope(function: FunctionType, outline: Outline) -> dict[str, Any]:
    """Return the global and enclosed variables that a function uses."""
    scope = {name: function.__globals__[name] for _, name in outline.names if name in function.__globals__}
    for name, value in cells_of(function).items():
        scope[name] = None if value is ABSENT else value
    return scope
