"""Primitives for blocking a thread until another thread signals it.

A keyboard interrupt ends the wait, but does not cancel the operation that was waited for.
"""

from __future__ import annotations

import operator
import os
import queue
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from types import TracebackType
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

SLICE_SECS = 0.05 if os.name == "nt" else 1.0
"""The longest single wait. On Windows, waiting for a lock cannot be interrupted, so it is kept short."""

SIGNAL_POLL_SECS = 0.1
"""How long the handler of a signal may have to wait for a `SignalSafeEvent` to let it run."""

FIRST_POLL_SECS, LONGEST_POLL_SECS = 0.001, 0.05
"""The first and the longest pause when polling without a signal."""

PATIENCE_SECS = 1.0
"""How long a display waits for the loop before it falls back to the last known status."""

_JOIN_SECS = 0.1

_T = TypeVar("_T")


class Waitable(Protocol):
    """The subset of `threading.Condition` that `wait_until` uses."""

    def __enter__(self) -> bool | None: ...

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...

    def wait(self, timeout: float) -> bool:
        """Wait for a notification."""
        ...


class OneTimeGate:
    """Blocks one thread until another opens the gate, once. It takes a quarter less time than a `Condition`.

    Examples
    --------
    >>> gate = OneTimeGate()
    >>> gate.open()
    >>> gate.wait(1.0)
    True
    """

    __slots__ = ("_lock",)

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def open(self) -> None:
        """Unblock the waiting thread."""
        self._lock.release()

    def wait(self, timeout: float) -> bool:
        """Wait until the gate is open, and return False on a timeout."""
        return self._lock.acquire(timeout=timeout)

    def __enter__(self) -> None:
        """Do nothing: no lock is needed, because the result is stored before the gate opens."""

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Do nothing."""


class InterruptSafeCondition(threading.Condition):
    """A condition whose lock a `KeyboardInterrupt` does not leave held, which would block the loop forever.

    Python handles signals between the steps of Python code, and the base class takes and releases its lock in such code.
    """

    _is_owned: Callable[[], bool]

    if not TYPE_CHECKING:
        __enter__ = property(operator.attrgetter("_lock.__enter__"))
        __exit__ = property(operator.attrgetter("_lock.__exit__"))

    def wait(self, timeout: float | None = None) -> bool:  # noqa: D102
        try:
            return super().wait(timeout)
        except KeyboardInterrupt:
            if not self._is_owned():  # the caller's `with` is about to release it
                self.acquire()
            raise


def interrupt_safe_future() -> Future[Any]:
    """Return a future that can be completed even if another thread was interrupted while it used the future."""
    future: Future[Any] = Future()
    future._condition = InterruptSafeCondition()
    return future


class SignalSafeEvent:
    """An event that a signal handler may set.

    `threading.Event` is not safe for that: the interrupted code may hold its lock.

    Examples
    --------
    >>> notice = SignalSafeEvent()
    >>> notice.wait(0.0)
    False
    >>> notice.set()
    >>> notice.wait(1.0), notice.is_set()
    (True, True)
    """

    __slots__ = ("_is_set", "_queue")

    def __init__(self) -> None:
        self._is_set = False
        self._queue: queue.SimpleQueue[None] = queue.SimpleQueue()

    def set(self) -> None:
        """Set the event and wake all waiters."""
        self._is_set = True
        self._queue.put(None)

    def is_set(self) -> bool:
        """Return whether the event is set."""
        return self._is_set

    def wait(self, timeout: float) -> bool:
        """Wait until the event is set, and return False on a timeout."""
        limit = time.monotonic() + timeout
        # A signal that another thread receives does not interrupt the wait, and only the main thread runs the handler.
        while not self._is_set and (left := limit - time.monotonic()) > 0:
            try:
                self._queue.get(timeout=min(left, SIGNAL_POLL_SECS))
            except queue.Empty:
                continue
            self._queue.put(None)  # for the other waiters
        return self._is_set


def wait_until(signal: Waitable | None, done: Callable[[], bool], timeout: float | None) -> bool:
    """Block until `done()` is true or `timeout` seconds have passed, and return whether it is true.

    Parameters
    ----------
    signal : Waitable or None
        Notified when `done()` may have changed. With None, `done` is polled; that is for conditions
        without a notification, such as a worker having drained.
    """
    limit = None if timeout is None else time.monotonic() + timeout
    pause = FIRST_POLL_SECS
    if signal is None:
        while not done():
            left = pause if limit is None else limit - time.monotonic()
            if left <= 0:
                return False
            time.sleep(min(left, pause))
            pause = min(2 * pause, LONGEST_POLL_SECS)
        return True
    with signal:
        while not done():
            left = SLICE_SECS if limit is None else limit - time.monotonic()
            if left <= 0:
                return False
            signal.wait(min(left, SLICE_SECS))
    return True


def within(seconds: float, fn: Callable[[], _T]) -> _T | None:
    """Call `fn` in a thread and return its result, or None if it times out."""
    found: list[_T] = []
    errors: list[Exception] = []

    def look() -> None:
        try:
            found.append(fn())
        except Exception as error:
            errors.append(error)

    reader = threading.Thread(target=look, name="agentflow-status", daemon=True)
    reader.start()
    # A full garbage collection stops every thread, on a busy machine for over a second. It then uses up one slice,
    # and not the whole timeout, which would make a healthy cluster look unresponsive.
    slices = max(1, round(seconds / _JOIN_SECS))
    for _ in range(slices):
        reader.join(seconds / slices)
    if errors:
        raise errors[0]
    return found[0] if found else None
