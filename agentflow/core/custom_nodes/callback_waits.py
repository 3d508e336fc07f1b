"""What an `async def` callback can await: the results of `ctx.call`, `ctx.sleep` and `ctx.gather`.

A wait only describes what to wait for. Nothing is sent until it is awaited; see `callback_tasks`.
"""

from __future__ import annotations

from collections.abc import Coroutine, Generator, Sequence
from typing import Any, ClassVar, NoReturn

from agentflow.ids import NodeId


class Wait:
    """An awaitable that suspends a callback. Using it in place of its result reports the missing `await`."""

    __slots__ = ()

    name: ClassVar[str]

    def __await__(self) -> Generator[Wait, Any, Any]:
        return (yield self)

    def __repr__(self) -> str:
        return f"ctx.{self.name}(...)"

    @property
    def advice(self) -> str:
        """The error message for a wait that was not awaited."""
        return f"{self!r} was not awaited; in an async def callback, write await {self!r} or pass it to ctx.gather"

    def _refuse(self, *_: object) -> NoReturn:
        raise TypeError(self.advice)

    __bool__ = __getitem__ = __iter__ = __reduce_ex__ = _refuse

    def __getattr__(self, name: str) -> NoReturn:
        raise AttributeError(self.advice)


class RemoteCall(Wait):
    """Sends a message, and waits for the reply or the timeout."""

    __slots__ = ("message", "timeout", "to")
    name = "call"

    def __init__(self, to: NodeId, message: Any, timeout: float | None) -> None:
        self.to, self.message, self.timeout = to, message, timeout


class Sleep(Wait):
    """Waits for a timer."""

    __slots__ = ("seconds",)
    name = "sleep"

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds


class Gather(Wait):
    """Waits for `count` of several waits and coroutines."""

    __slots__ = ("count", "parts", "returns_exceptions")
    name = "gather"

    def __init__(
        self, parts: Sequence[Wait | Coroutine[Any, Any, Any]], count: int, returns_exceptions: bool
    ) -> None:
        self.parts, self.count, self.returns_exceptions = parts, count, returns_exceptions
