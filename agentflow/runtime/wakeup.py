"""Waking a loop from another thread.

Law: whoever rings before the function is called has rung once; a bell that was taken down is silent.

Asyncio's own `call_soon_threadsafe` makes a handle, and reads its socket twice, at every call. All that is to be said
here is "look again", for which Linux has a counter with a descriptor: half the processor time.
"""

from __future__ import annotations

import contextlib
import contextvars
import os
import sys
import threading
from asyncio import AbstractEventLoop
from collections.abc import Callable

__all__ = ["LoopWaker"]


class LoopWaker:
    """Has a function called on a loop soon, whoever rings.

    Parameters
    ----------
    loop : AbstractEventLoop
        Where; it must be running, or about to.
    fn : callable
        What. It is called in an empty context, not in that of who rings.
    """

    __slots__ = ("_counter", "_fn", "_is_down", "_lock", "_loop")

    def __init__(self, loop: AbstractEventLoop, fn: Callable[[], None]) -> None:
        self._loop = loop
        self._fn = fn
        self._lock = threading.Lock()
        self._is_down = False
        self._counter = -1
        if sys.platform == "linux" and hasattr(os, "eventfd"):
            self._counter = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
            contextvars.Context().run(loop.call_soon_threadsafe, self._hang)

    def wake(self) -> None:
        """Have the function called; from any thread, at any time."""
        # The lock keeps the descriptor from being closed, and perhaps used for something else, meanwhile.
        with self._lock:
            if self._is_down:
                return
            if sys.platform == "linux" and self._counter >= 0:
                os.eventfd_write(self._counter, 1)
                return
        with contextlib.suppress(RuntimeError):  # the loop was closed in the meantime
            self._loop.call_soon_threadsafe(self._fn)

    def close(self) -> None:
        """Take it down; to be called on the loop."""
        with self._lock:
            self._is_down = True
            counter, self._counter = self._counter, -1
        if counter >= 0:
            self._loop.remove_reader(counter)
            os.close(counter)

    def _hang(self) -> None:
        if self._counter >= 0:
            self._loop.add_reader(self._counter, self._heard)

    def _heard(self) -> None:
        if sys.platform == "linux":
            with contextlib.suppress(BlockingIOError):
                os.eventfd_read(self._counter)
        self._fn()
