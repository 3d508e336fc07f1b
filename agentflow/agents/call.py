"""`Call`: the awaitable result of an agent's method.

Invariant: a call is settled once, and that wakes all its waiters, in any thread or event loop. The
message is sent when the method is called, not when the call is awaited; a call that is never awaited
loses only its reply.

In a simulation, waiting for a call advances virtual time, except inside a handler, where it only suspends
the handler.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
from collections.abc import Callable, Coroutine, Generator
from typing import Any, Protocol, TypeVar, cast

from agentflow._util.masked_logs import masked_logger
from agentflow._util.system.forks import free_in_children
from agentflow.errors import Refused, TimedOut

T = TypeVar("T")

_log = masked_logger("agentflow")
_lock = free_in_children(threading.Lock())


class CallContext(Protocol):
    """The interface that a call needs from its bus."""

    loop: asyncio.AbstractEventLoop
    virtual: bool

    @property
    def here(self) -> bool:
        """Whether the caller is running on the bus's loop."""
        ...

    @property
    def cancels_on_gc(self) -> bool:
        """Whether a stream that is garbage-collected at this moment may cancel its request."""
        ...

    def check_process(self) -> None:
        """Raise in a forked child, where no reply can arrive."""
        ...

    def wait(self, call: Call[Any], timeout: float | None) -> bool:
        """Block until a call is done or the timeout expires; return whether it is done."""
        ...


class Call(Coroutine[Any, Any, T]):
    """The result of a method of `AgentCommunication`, which may not be available yet.

    `await call` returns the value, in any event loop. `call.result(timeout)` blocks until the value is
    available, and `call.done` says whether it is.
    """

    __slots__ = (
        "_bus",
        "_done",
        "_error",
        "_forget",
        "_ignored",
        "_listeners",
        "_steps",
        "_unread",
        "_value",
        "message",
    )

    def __init__(self, bus: CallContext, forget: Callable[[], None] | None = None) -> None:
        self._bus = bus
        self._done = False
        self._value: T | None = None
        self._error: BaseException | None = None
        self._forget = forget
        self._listeners: list[Callable[[Call[T]], None]] | None = None
        self._steps: Generator[Any, Any, T] | None = None
        self._unread: _UnreadError | None = None
        self._ignored = False
        self.message: Any = None

    @classmethod
    def ended(cls, bus: CallContext, value: T) -> Call[T]:
        """Return a call that already has its value."""
        # Hot path: one is created for every message sent, so the fields for waiting are skipped.
        call: Call[T] = object.__new__(cls)
        call._bus = bus
        call._done = True
        call._value = value
        call._error = call._steps = call._unread = call.message = None
        return call

    @classmethod
    def failed(cls, bus: CallContext, error: BaseException) -> Call[T]:
        """Return a call that has already failed."""
        call = cls(bus)
        call.settle(error=error)
        return call

    # --- waiting ------------------------------------------------------------------------------------------

    @property
    def done(self) -> bool:
        """Whether the call has a value or an error."""
        return self._done

    @property
    def is_awaited(self) -> bool:
        """Whether any waiter or callback is registered."""
        return bool(self._listeners)

    def result(self, timeout: float | None = None) -> T:
        """Block until the call is done, and return its value or raise its error.

        Parameters
        ----------
        timeout : float, optional
            Seconds to wait. In a simulation these are virtual seconds, and the default is one hour.

        Raises
        ------
        TimedOut
            If the call is not done in time. It is not cancelled.
        Refused
            If called on agentflow's own event loop, which it would block; use `await` there.
        """
        if not self._done and not self._bus.wait(self, timeout):
            raise self._timeout_error(timeout)
        return self._outcome()

    def add_done_callback(self, fn: Callable[[Call[T]], None]) -> None:
        """Call `fn(call)` when the call is done, or immediately if it already is."""
        with _lock:
            if not self._done:
                self._listeners = [*(self._listeners or ()), fn]
                return
        fn(self)

    def ignore(self) -> None:
        """Suppress the warning that is logged if the call fails and its error is never read."""
        with _lock:
            self._ignored = True
            if self._unread is not None:
                self._unread.was_read = True

    def cancel(self) -> None:
        """Cancel the call. A request is withdrawn, and its handler is cancelled if it is a coroutine."""
        if self.settle(error=asyncio.CancelledError()) and self._forget is not None:
            self._forget()

    def __await__(self) -> Generator[Any, Any, T]:
        if not self._done:
            if self._bus.virtual and not self._bus.here:
                if not self._bus.wait(self, None):
                    raise self._timeout_error(None)
            else:
                self._bus.check_process()
                yield from self._wait_on(asyncio.get_running_loop())
        return self._outcome()

    def _wait_on(self, loop: asyncio.AbstractEventLoop) -> Generator[Any, Any, None]:
        future: asyncio.Future[None] = loop.create_future()
        same_loop = loop is self._bus.loop

        def wake() -> None:
            if not future.done():
                future.set_result(None)

        def on_done(call: Call[T]) -> None:
            if same_loop and self._bus.here:
                wake()
            else:
                with contextlib.suppress(RuntimeError):  # that loop was closed in the meantime
                    loop.call_soon_threadsafe(wake)

        self.add_done_callback(on_done)
        try:
            yield from future
        except BaseException:
            self.cancel()
            raise

    def _timeout_error(self, timeout: float | None) -> TimedOut:
        limit = "an hour of virtual time" if timeout is None else f"{timeout} s"
        more = "result(timeout=...) waits longer" if timeout is None else "call result() again"
        return TimedOut(f"no answer within {limit}; the call is still pending, so {more}")

    def outcome(self) -> T | BaseException:
        """Return the value or the error of a call that is done, without raising."""
        return cast("T", self._value) if self._error is None else self._error

    def _outcome(self) -> T:
        if self._error is not None:
            if self._unread is not None:
                self._unread.was_read = True
            raise self._error
        return cast("T", self._value)

    # --- settling -----------------------------------------------------------------------------------------

    def settle(self, value: Any = None, error: BaseException | None = None) -> bool:
        """Set the value or the error; return False if the call was already done."""
        with _lock:
            if self._done:
                return False
            self._value, self._error = value, error
            if error is not None and not self._ignored and not isinstance(error, asyncio.CancelledError):
                self._unread = _UnreadError(error)
            self._done = True
            listeners, self._listeners = self._listeners, None
        for fn in listeners or ():
            fn(self)
        return True

    # --- the methods of a coroutine, for `asyncio.run` and `asyncio.create_task` --------------------------

    def send(self, value: Any) -> Any:
        """Continue the coroutine; used by event loops."""
        if self._steps is None:
            self._steps = self.__await__()
        return self._steps.send(value)

    def throw(self, *error: Any) -> Any:
        """Raise inside the coroutine; used by event loops."""
        if self._steps is None:
            self._steps = self.__await__()
        return self._steps.throw(*error)

    def close(self) -> None:
        """End the coroutine; used by event loops."""
        if self._steps is not None:
            self._steps.close()

    def __repr__(self) -> str:
        if not self._done:
            return "<call pending>"
        if self._error is not None:
            return f"<call failed: {type(self._error).__name__}: {self._error}>"
        return f"<call done: {self._value!r}>"


class _UnreadError:
    """Logs a warning when it is garbage-collected, unless the error was read."""

    __slots__ = ("error", "was_read")

    def __init__(self, error: BaseException) -> None:
        self.error = error
        self.was_read = False

    def __del__(self) -> None:
        if not self.was_read:
            _log.warning(
                "a call failed and nothing read its error: %s",
                f"{type(self.error).__name__}: {self.error}",
            )


def block_on(bus: CallContext, call: Call[Any], timeout: float | None) -> bool:
    """Wait for a call in real time; return whether it is done."""
    if bus.here:
        raise would_block()
    bus.check_process()
    ended = threading.Event()
    call.add_done_callback(lambda _: ended.set())
    return ended.wait(timeout)


def would_block() -> Refused:
    """Return the error for a blocking wait on the bus's own loop, which would deadlock."""
    return Refused(
        "this would block the event loop that delivers the answer; make the handler async and await the call. "
        "In a simulation, a task runs on that loop too and cannot wait: use af.Cluster()"
    )
