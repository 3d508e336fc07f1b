"""Decorators that hide agentflow's frames in the errors of public methods.

They apply to agentflow's own errors, to `KeyboardInterrupt` and to the `TypeError` of a call that does
not match the signature. `python -X dev` keeps all frames, for debugging agentflow itself.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Generator
from types import FunctionType
from typing import Any, Final, ParamSpec, TypeVar

from agentflow.errors import AgentflowError, InvariantViolated
from agentflow.errors.tracebacks import up_to_user, without_ours
from agentflow.introspection.late_annotations import signature_of

Given = ParamSpec("Given")
Returned = TypeVar("Returned")
Class = TypeVar("Class", bound=type)

_OURS: Final = (AgentflowError, InvariantViolated, KeyboardInterrupt)


def ends_at_caller(function: Callable[Given, Returned]) -> Callable[Given, Returned]:
    """Make the traceback of agentflow's errors, and of an interrupt, end at the line that called `function`."""

    @functools.wraps(function)
    def called(*args: Given.args, **kwargs: Given.kwargs) -> Returned:
        try:
            return function(*args, **kwargs)
        except (*_OURS, TypeError) as error:
            if isinstance(error, _OURS) or not _fits(function, args, kwargs):
                _shorten(error)
            raise

    return called


def iterates_to_caller(
    function: Callable[Given, Generator[Any, Any, Any]],
) -> Callable[Given, Generator[Any, Any, Any]]:
    """Like `ends_at_caller`, for a generator function."""

    @functools.wraps(function)
    def called(*args: Given.args, **kwargs: Given.kwargs) -> Generator[Any, Any, Any]:
        try:
            return (yield from function(*args, **kwargs))
        except _OURS as error:
            _shorten(error)
            raise

    return called


def _shorten(error: BaseException) -> None:
    """Remove agentflow's frames. The caller's bare `raise` adds no frame."""
    shorter = up_to_user if isinstance(error, KeyboardInterrupt) else without_ours
    error.__traceback__ = shorter(error.__traceback__)


def _fits(function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> bool:
    """Return whether the arguments match the signature."""
    try:
        signature_of(function).bind(*args, **kwargs)
    except TypeError:
        return False
    return True


def errors_end_at_caller(cls: Class) -> Class:
    """Apply `ends_at_caller` to the public methods of a class, inherited ones included."""
    for name, found in inspect.getmembers_static(cls):
        if not name.startswith("_") and (short := _shortened(found)) is not None:
            setattr(cls, name, short)
    return cls


def _shortened(found: Any) -> Any:
    if isinstance(found, classmethod | staticmethod):
        return type(found)(ends_at_caller(found.__func__)) if _is_ours(found.__func__) else None
    if not _is_ours(found):
        return None
    return iterates_to_caller(found) if inspect.isgeneratorfunction(found) else ends_at_caller(found)


def _is_ours(function: Any) -> bool:
    """Return whether an object is a synchronous function of agentflow."""
    return (
        isinstance(function, FunctionType)
        and function.__module__.startswith("agentflow.")
        and not inspect.iscoroutinefunction(function)
    )
