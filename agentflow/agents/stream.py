"""`Stream`: a reply that is read in parts while the handler is still producing it.

Invariant: parts are read in order, each once. The handler is never asked for more parts than fit into the window.
"""

from __future__ import annotations

import contextlib
import threading
from collections import deque
from collections.abc import Callable
from typing import Any, Final, Protocol

from agentflow._util.system.forks import free_in_children
from agentflow.agents.bus import Bus
from agentflow.agents.call import Call, CallContext
from agentflow.core.agents.messages import AgentMessage

END: Final = Ellipsis
"""Follows the last part. It is not plain data, and keeps its identity when it is pickled."""


class Parts(Protocol):
    """The source of a stream: a `PartBuffer`, or its proxy in another process."""

    @property
    def bus(self) -> CallContext:
        """The bus that the stream's calls run on."""

    @property
    def ended(self) -> bool:
        """Whether the stream has ended."""

    def next(self) -> Call[Any]:
        """Request the next part."""

    def close(self) -> None:
        """Stop the stream."""


class PartBuffer:
    """The unread parts of a reply, and the readers that wait for the next one.

    Parameters
    ----------
    bus : Bus
        The bus that delivers the parts.
    read_on : callable
        Called with the number of parts read so far, whenever a reader has to wait.
    cancel : callable
        Called if the buffer is closed before the reply is complete.
    """

    def __init__(self, bus: Bus, read_on: Callable[[int], None], cancel: Callable[[], None]) -> None:
        self.bus = bus
        self._read_on = read_on
        self._cancel = cancel
        self._guard = free_in_children(threading.Lock())
        self._unread: deque[tuple[Any, BaseException | None]] = deque()
        self._readers: deque[Call[Any]] = deque()
        self._read = 0
        self.ended = False
        """Whether no more parts will arrive."""

    def put(self, reply: AgentMessage | BaseException) -> None:
        """Add the next message of the reply, or the error that ends it."""
        with self._guard:
            if self.ended:
                return  # the reader has closed the stream
            if isinstance(reply, BaseException):
                self._unread.append((None, reply))
                self.ended = True
            else:
                if reply.more or not reply.part:
                    self._unread.append((reply.content, None))
                self.ended = not reply.more
        self._wake_readers()

    def next(self) -> Call[Any]:
        """Return a call for the next part; after the last part its result is `END`."""
        call: Call[Any] = Call(self.bus, forget=self.close)
        with self._guard:
            self._readers.append(call)
            waits = not self._unread and not self.ended
        if waits:
            self._read_on(self._read)
        self._wake_readers()
        return call

    def close(self) -> None:
        """Discard the unread parts and cancel the request."""
        with self._guard:
            ended, self.ended = self.ended, True
            self._unread.clear()
        if not ended:
            self._cancel()
        self._wake_readers()

    def _wake_readers(self) -> None:
        while True:
            with self._guard:
                if not self._readers or not (self._unread or self.ended):
                    return
                call = self._readers.popleft()
                value, error = self._unread.popleft() if self._unread else (END, None)
                self._read += value is not END
            call.settle(value, error)


class Stream:
    """An iterator over the parts of a reply, for both `async for` and `for`. `id` is the request's id.

    Closing the stream, or dropping it before its end, cancels the handler that produces the reply.
    """

    def __init__(self, parts: Parts, question: str) -> None:
        self._parts = parts
        self.id = question

    def __iter__(self) -> Stream:
        return self

    def __next__(self) -> Any:
        part = self._parts.next().result()
        if part is END:
            raise StopIteration
        return part

    def __aiter__(self) -> Stream:
        return self

    async def __anext__(self) -> Any:
        part = await self._parts.next()
        if part is END:
            raise StopAsyncIteration
        return part

    def close(self) -> None:
        """Stop reading, and cancel the handler."""
        self._parts.close()

    async def aclose(self) -> None:
        """Close the stream; the same as `close`."""
        self._parts.close()

    def __del__(self) -> None:
        parts = self._parts
        if not parts.ended and parts.bus.cancels_on_gc:
            # Deferred: the garbage collector may run while this thread holds the buffer's or a call's lock.
            with contextlib.suppress(RuntimeError):  # the loop has ended
                parts.bus.loop.call_soon_threadsafe(parts.close)

    def __repr__(self) -> str:
        return f"<stream of the answer to {self.id}>"


def parts_of(stream: Stream) -> Parts:
    """Return the source of a stream, which can be read without blocking."""
    return stream._parts
