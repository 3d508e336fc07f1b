"""The result of an agent's method, which may take a while to arrive.

Law: a call is settled once, on the loop of its bus, and everything that waits for it is woken, in any thread or loop.
The message is sent when the method is called: awaiting the call sends nothing, and not awaiting it loses only the
answer.

On a simulation, waiting moves virtual time; inside a handler there it only waits.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import threading
from collections.abc import Callable, Coroutine, Generator
from typing import Any, Protocol, TypeVar, cast

from agentflow._util.forks import free_in_children
from agentflow.errors import Refused, TimedOut

__all__ = ["Call"]

T = TypeVar("T")

_log = logging.getLogger("agentflow")
_lock = free_in_children(threading.Lock())


class CallContext(Protocol):
    """What a call needs of the bus that it was made on."""

    loop: asyncio.AbstractEventLoop
    virtual: bool

    @property
    def here(self) -> bool:
        """Whether the caller is on that loop."""
        ...

    def check_process(self) -> None:
        """Raise in a forked child, where no answer can arrive."""
        ...

    def wait(self, call: Call[Any], timeout: float | None) -> bool:
        """Block until a call has ended; return whether it has."""
        ...


class Call(Coroutine[Any, Any, T]):
    """The result of a method of `AgentCommunication`, now or later.

    `await call` returns its value, in any event loop; `call.result(timeout)` blocks until it is there; `call.done`
    says whether it is.
    """

    __slots__ = (
        "_bus",
        "_done",
        "_error",
        "_forget",
        "_ignored",
        "_listeners",
        "_steps",
        "_unheard",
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
        self._unheard: _Unheard | None = None
        self._ignored = False
        self.message: Any = None

    @classmethod
    def ended(cls, bus: CallContext, value: T) -> Call[T]:
        """Make a call that has its value already."""
        # One is made for every message sent, so what only waiting needs is left out.
        call: Call[T] = object.__new__(cls)
        call._bus = bus
        call._done = True
        call._value = value
        call._error = call._steps = call._unheard = call.message = None
        return call

    @classmethod
    def failed(cls, bus: CallContext, error: BaseException) -> Call[T]:
        """Make a call that has failed already."""
        call = cls(bus)
        call.settle(error=error)
        return call

    # --- waiting ------------------------------------------------------------------------------------------

    @property
    def done(self) -> bool:
        """Whether it has ended."""
        return self._done

    @property
    def is_awaited(self) -> bool:
        """Whether somebody waits for it."""
        return bool(self._listeners)

    def result(self, timeout: float | None = None) -> T:
        """Block until it has ended, and return its value or raise its error.

        Parameters
        ----------
        timeout : float, optional
            Seconds to wait; on a simulation, virtual seconds, and an hour of them by default.

        Raises
        ------
        TimedOut
            If it has not ended by then. The call goes on.
        Refused
            On agentflow's own event loop, which this would block: use `await` there.
        """
        if not self._done and not self._bus.wait(self, timeout):
            raise self._late(timeout)
        return self._outcome()

    def add_done_callback(self, fn: Callable[[Call[T]], None]) -> None:
        """Call `fn(call)` when it ends, or at once if it has ended already."""
        with _lock:
            if not self._done:
                self._listeners = [*(self._listeners or ()), fn]
                return
        fn(self)

    def ignore(self) -> None:
        """Do not log a warning if it fails and nothing reads the error."""
        with _lock:
            self._ignored = True
            if self._unheard is not None:
                self._unheard.heard = True

    def cancel(self) -> None:
        """Stop waiting; a request is taken back, and its handler is stopped if it is a coroutine."""
        if self.settle(error=asyncio.CancelledError()) and self._forget is not None:
            self._forget()

    def __await__(self) -> Generator[Any, Any, T]:
        if not self._done:
            if self._bus.virtual and not self._bus.here:
                if not self._bus.wait(self, None):
                    raise self._late(None)
            else:
                self._bus.check_process()
                yield from self._wait_on(asyncio.get_running_loop())
        return self._outcome()

    def _wait_on(self, loop: asyncio.AbstractEventLoop) -> Generator[Any, Any, None]:
        future: asyncio.Future[None] = loop.create_future()
        home = loop is self._bus.loop

        def wake() -> None:
            if not future.done():
                future.set_result(None)

        def heard(call: Call[T]) -> None:
            if home and self._bus.here:
                wake()
            else:
                with contextlib.suppress(RuntimeError):  # that loop was closed in the meantime
                    loop.call_soon_threadsafe(wake)

        self.add_done_callback(heard)
        try:
            yield from future
        except BaseException:
            self.cancel()
            raise

    def _late(self, timeout: float | None) -> TimedOut:
        limit = "an hour of virtual time" if timeout is None else f"{timeout} s"
        more = "result(timeout=...) waits longer" if timeout is None else "call result() again"
        return TimedOut(f"no answer within {limit}; the call goes on, so {more}")

    def outcome(self) -> T | BaseException:
        """Return its value or its error, once it has ended."""
        return cast("T", self._value) if self._error is None else self._error

    def _outcome(self) -> T:
        if self._error is not None:
            if self._unheard is not None:
                self._unheard.heard = True
            raise self._error
        return cast("T", self._value)

    # --- settling -----------------------------------------------------------------------------------------

    def settle(self, value: Any = None, error: BaseException | None = None) -> bool:
        """Set its value or error; return False if it had ended before."""
        with _lock:
            if self._done:
                return False
            self._value, self._error = value, error
            if error is not None and not self._ignored and not isinstance(error, asyncio.CancelledError):
                self._unheard = _Unheard(error)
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
            return "<call under way>"
        if self._error is not None:
            return f"<call failed: {type(self._error).__name__}: {self._error}>"
        return f"<call done: {self._value!r}>"


class _Unheard:
    """Logs a warning if nothing ever reads the error of a failed call."""

    __slots__ = ("error", "heard")

    def __init__(self, error: BaseException) -> None:
        self.error = error
        self.heard = False

    def __del__(self) -> None:
        if not self.heard:
            _log.warning(
                "a call failed and nothing read its error: %s",
                f"{type(self.error).__name__}: {self.error}",
            )


def refuse_here() -> Refused:
    """Return the error for blocking on the loop itself, which would last for ever."""
    return Refused(
        "this would block the event loop that brings the answer; make the handler async and await the call"
    )
