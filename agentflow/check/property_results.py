"""Interpret what a property returned.

Nearly every Python object is true, so `bool(result)` would let a mistake in a property pass for a proof.

Law: a result satisfies `always` or `eventually` only if it is of a kind listed here. One that could have been meant
either way is refused.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import AsyncIterator, Awaitable, Collection, Iterable, Iterator, Mapping
from typing import Any, Final

from agentflow.check.state import Asked, InFlight, State
from agentflow.check.verdict import Verdict
from agentflow.core.value_copies import brief

__all__ = ["Ambiguous", "interpret"]

_USE_BOOL: Final = "return True or False, or a pair such as (False, 'the reason')"


class Ambiguous(Exception):
    """A result is neither true nor false; the message completes the sentence "the property returned ..."."""


def interpret(result: Any, kind: str, state: State) -> tuple[bool, str]:
    """Return the truth of a property's result, and the explanation that came with it.

    Raises
    ------
    Ambiguous
        If the result is not an answer.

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
            raise Ambiguous(f"the text {brief(result)}, which could be a complaint or a value; {_USE_BOOL}")
        return True, result if isinstance(result, str) else ""
    if hasattr(type(result), "__bool__"):
        if result != result:
            raise Ambiguous(f"{brief(result)}, which is not a number; {_USE_BOOL}")
    elif isinstance(result, Collection):
        _check_items(result, kind, state)
    elif kind != "never" and not (
        isinstance(result, re.Match | Asked | InFlight) or _is_in_state(result, state)
    ):
        raise Ambiguous(f"{brief(result)}, and every {type(result).__name__} is true in Python; {_USE_BOOL}")
    return True, ""


def _is_bool(value: Any) -> bool:
    return isinstance(value, bool) or (
        getattr(getattr(value, "dtype", None), "kind", "") == "b" and value.ndim == 0
    )


def _check_evaluated(value: Any) -> None:
    """Refuse an object that stands for a computation which has not run."""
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
    """Refuse a non-empty collection whose items could be answers, of which one is no."""
    items = list(_items(result))
    for item in items:
        if not isinstance(item, str | int | tuple):
            _check_evaluated(item)
    if isinstance(result, tuple) and len(items) > 1:
        first, last = items[0], items[-1]
        # Such a tuple may also be data, as (0, "x") is a ballot and its value.
        if _is_no(first) or (isinstance(last, str) and not first):
            raise Ambiguous(f"{brief(result)}, which is true although it begins with {first!r}; {_USE_BOOL}")
        if isinstance(last, str) and (isinstance(first, Collection) and not isinstance(first, str)):
            _check_items(first, kind, state)
    if kind == "never":
        # These may be the offenders, whatever they hold.
        is_doubtful = any(map(_is_no, items)) and all(_is_bool(each) or _pair(each) for each in items)
    else:
        is_doubtful = any(_is_no(each) or each is None or (kind == "always" and not each) for each in items)
    if is_doubtful:
        raise Ambiguous(
            f"{brief(result)}, which is true only because it is not empty; put all(...) or any(...) around "
            "the conditions, or bool(...) if that is meant"
        )
    if kind != "never" and not isinstance(result, tuple):
        for item in items:
            if isinstance(item, str) and " " in item and not _is_in_state(item, state):
                raise Ambiguous(f"{brief(result)}, which could be complaints or values; {_USE_BOOL}")


def _is_no(value: Any) -> bool:
    """Whether a value is a negative answer, and not just an empty one."""
    if pair := _pair(value):
        return not pair[0]
    return (_is_bool(value) or isinstance(value, Verdict)) and not value


def _items(collection: Collection[Any]) -> Iterable[Any]:
    return collection.values() if isinstance(collection, Mapping) else collection


def _is_in_state(value: Any, state: State) -> bool:
    """Whether a value is a node, its name or part of its data, as the result of `node.done and node.leader` is."""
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
