"""An answer that is read while it is being given.

Law: the parts are read in order, each once. Nobody is asked for parts that have no room here.
"""

from __future__ import annotations

import contextlib
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from agentflow._util.forks import free_in_children
from agentflow.agents.bus import Bus
from agentflow.agents.call import Call
from agentflow.core.agents.messages import AgentMessage

__all__ = ["Parts", "Stream"]

_END: Final = object()


class Parts:
    """The parts that have come and were not read, and those who wait for the next one.

    Parameters
    ----------
    bus : Bus
        The bus that brings them.
    read_on : callable
        Called with the number of parts read, when somebody begins to wait for the next one.
    cancel : callable
        Called when nobody wants the rest.
    """

    def __init__(self, bus: Bus, read_on: Callable[[int], None], cancel: Callable[[], None]) -> None:
        self.bus = bus
        self._read_on = read_on
        self._cancel = cancel
        self._guard = free_in_children(threading.Lock())
        self._come: deque[tuple[Any, BaseException | None]] = deque()
        self._readers: deque[Call[Any]] = deque()
        self._read = 0
        self._ended = False

    @property
    def ended(self) -> bool:
        """Whether nothing more comes."""
        return self._ended

    def take(self, came: AgentMessage | BaseException) -> None:
        """Take the next message of the answer, or what came instead."""
        with self._guard:
            if self._ended:
                return  # nobody reads it any more
            if isinstance(came, BaseException):
                self._come.append((None, came))
                self._ended = True
            else:
                if came.more or not came.part:
                    self._come.append((came.content, None))
                self._ended = not came.more
        self._hand_out()

    def next(self) -> Call[Any]:
        """Return the next part, when it is there; `_END` after the last one."""
        call: Call[Any] = Call(self.bus, forget=self.close)
        with self._guard:
            self._readers.append(call)
            waits = not self._come and not self._ended
        if waits:
            self._read_on(self._read)
        self._hand_out()
        return call

    def close(self) -> None:
        """Read no more; what is still to come is not wanted."""
        with self._guard:
            ended, self._ended = self._ended, True
            self._come.clear()
        if not ended:
            self._cancel()
        self._hand_out()

    def _hand_out(self) -> None:
        while True:
            with self._guard:
                if not self._readers or not (self._come or self._ended):
                    return
                call = self._readers.popleft()
                value, error = self._come.popleft() if self._come else (_END, None)
                self._read += value is not _END
            call.settle(value, error)


class Stream:
    """The answer to a request, part by part: an iterator for `async for` and for `for`; `id` is the request's.

    When it is closed, or let go before its end, the handler that gives the answer is stopped.
    """

    def __init__(self, parts: Parts, question: str) -> None:
        self._parts = parts
        self.id = question

    def __iter__(self) -> Stream:
        return self

    def __next__(self) -> Any:
        part = self._parts.next().result()
        if part is _END:
            raise StopIteration
        return part

    def __aiter__(self) -> Stream:
        return self

    async def __anext__(self) -> Any:
        part = await self._parts.next()
        if part is _END:
            raise StopAsyncIteration
        return part

    def close(self) -> None:
        """Read no more, and stop the handler."""
        self._parts.close()

    async def aclose(self) -> None:
        """Do as `close`."""
        self._parts.close()

    def __del__(self) -> None:
        parts = self._parts
        if not parts.ended and parts.bus.heeds_drops:
            # Not here: Python may collect garbage while this very thread takes a part or settles a call.
            with contextlib.suppress(RuntimeError):  # the loop has ended
                parts.bus.loop.call_soon_threadsafe(parts.close)

    def __repr__(self) -> str:
        return f"<stream of the answer to {self.id}>"
