"""Lets a coroutine on any event loop wait for another thread.

Setting an event never blocks, even if a waiter's loop is closed.

`asyncio.wrap_future` is not used: cancelling it cancels the work itself, which may already hold a lock,
and it logs an error if its loop has been closed.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, TypeVar

T = TypeVar("T")


class AwaitableEvent:
    """A `threading.Event` that can also be awaited, from any event loop.

    Attributes
    ----------
    event : threading.Event
        The same event, for code that blocks.

    Examples
    --------
    >>> event = AwaitableEvent()
    >>> event.set()
    >>> event.is_set(), asyncio.run(event.wait())
    (True, True)
    """

    def __init__(self) -> None:
        self.event = threading.Event()
        self._guard = threading.Lock()
        self._wakes: list[Callable[[], None]] = []

    def set(self) -> None:
        """Set the event and wake all waiters."""
        with self._guard:
            self.event.set()
            wakes, self._wakes = self._wakes, []
        for wake in wakes:
            wake()

    def clear(self) -> None:
        """Reset the event."""
        self.event.clear()

    def is_set(self) -> bool:
        """Return whether the event is set."""
        return self.event.is_set()

    async def wait(self, timeout_s: float | None = None) -> bool:
        """Wait until the event is set or the timeout passes, and return whether it is set."""
        loop = asyncio.get_running_loop()
        woken = asyncio.Event()

        def wake() -> None:
            call_soon(loop, woken.set)

        with self._guard:
            if self.event.is_set():
                return True
            self._wakes.append(wake)
        timer = None if timeout_s is None else loop.call_later(timeout_s, woken.set)
        try:
            await woken.wait()
        finally:
            if timer is not None:
                timer.cancel()
            with self._guard, suppress(ValueError):
                self._wakes.remove(wake)
        return self.event.is_set()

    def __bool__(self) -> bool:
        return self.is_set()

    def __repr__(self) -> str:
        return f"<AwaitableEvent {'set' if self.is_set() else 'not set'}>"


def call_soon(loop: asyncio.AbstractEventLoop, fn: Callable[..., object], *args: Any) -> None:
    """Call `fn` on the loop of another thread, unless the loop is closed."""
    with suppress(RuntimeError):  # the loop is closed, and nothing waits on it any more
        loop.call_soon_threadsafe(fn, *args)


async def finished(future: Future[T]) -> T:
    """Await a concurrent future on any loop. Cancelling the wait does not cancel the future."""
    ended = AwaitableEvent()
    future.add_done_callback(lambda _: ended.set())
    await ended.wait()
    return future.result()


def in_thread(work: Callable[[], T], name: str = "agentflow-lock-close") -> Future[T]:
    """Run `work` in a new thread that, unlike those of `asyncio.to_thread`, does not keep the interpreter from exiting."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, name=name, daemon=True).start()
    return future
