"""Coroutines that raise an error when `await` is forgotten.

A coroutine object is truthy, so without this `if lock.acquire("etl"):` would let every caller into the
critical section.
"""

from __future__ import annotations

import asyncio.coroutines
import functools
import inspect
import sys
from collections.abc import Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Any, ParamSpec, TypeVar

from agentflow.errors.user_code import module_of

P = ParamSpec("P")
T = TypeVar("T")
H = TypeVar("H", bound="AbstractAsyncContextManager[Any, Any]")


class _Awaited(Coroutine[Any, Any, T]):
    """A coroutine that raises `TypeError` when it is used as a boolean."""

    __slots__ = ("_inner", "_name")

    def __init__(self, inner: Coroutine[Any, Any, T], name: str) -> None:
        self._inner = inner
        self._name = name

    def __bool__(self) -> bool:
        # Newer Pythons test a task's coroutine when they print the task, which must not close it.
        if module_of(sys._getframe(1)) == "asyncio.base_tasks":
            return True
        self._inner.close()
        raise TypeError(
            f"nothing was done: {self._name}(...) must be awaited. In code that is not async, "
            'write `with af.BlockingLock(lock, "etl"):`'
        )

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)  # asyncio reads `cr_frame` and others to print a task

    def __await__(self) -> Generator[Any, Any, T]:
        return self._inner.__await__()

    def send(self, value: Any, /) -> Any:
        """Resume the coroutine."""
        return self._inner.send(value)

    def throw(self, *error: Any) -> Any:
        """Raise an exception inside the coroutine."""
        return self._inner.throw(*error)

    def close(self) -> None:
        """Close the coroutine."""
        self._inner.close()


class _Entered(_Awaited[H]):
    """A coroutine that `async with` can use directly: it awaits the coroutine and enters the result."""

    __slots__ = ("_held",)

    async def __aenter__(self) -> H:
        self._held = await self
        await self._held.__aenter__()
        return self._held

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> bool | None:
        is_handled: bool | None = await self._held.__aexit__(kind, error, trace)
        return is_handled


def must_await(method: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Decorate an async function so that its coroutine raises `TypeError` when it is used as a boolean.

    Examples
    --------
    >>> @must_await
    ... async def acquire():
    ...     return False
    >>> asyncio.run(acquire())
    False
    >>> bool(acquire())
    Traceback (most recent call last):
    TypeError: nothing was done: acquire(...) must be awaited. In code that is not async, ...
    """

    @functools.wraps(method)
    def call(*args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, T]:
        return _Awaited(method(*args, **kwargs), method.__name__)

    _mark(call)
    return call


def may_enter(method: Callable[P, Coroutine[Any, Any, H]]) -> Callable[P, _Entered[H]]:
    """Like `must_await`, and also allow the coroutine to be used directly in `async with`."""

    @functools.wraps(method)
    def call(*args: P.args, **kwargs: P.kwargs) -> _Entered[H]:
        return _Entered(method(*args, **kwargs), method.__name__)

    _mark(call)
    return call


def _mark(call: Any) -> None:
    """Mark a wrapper as a coroutine function, which mocks and frameworks check for."""
    if hasattr(inspect, "markcoroutinefunction"):
        inspect.markcoroutinefunction(call)
    else:  # Python 3.11
        call._is_coroutine = asyncio.coroutines._is_coroutine  # type: ignore[attr-defined]
