"""How a thread waits for what another one will tell it.

Law: an interrupt ends the waiting, and nothing that was waited for.
"""

from __future__ import annotations

import os
import queue
import threading
import time
from collections.abc import Callable
from types import TracebackType
from typing import Protocol

SLICE_SECS = 0.05 if os.name == "nt" else 1.0
"""On Windows an interrupt does not end the wait for a lock: there it is noticed between two slices."""

FIRST_LOOK_SECS, LAST_LOOK_SECS = 0.001, 0.05
"""Between two looks at what nobody signals: short at first, then longer and longer."""


class Waitable(Protocol):
    """What one waits at: a `threading.Condition`, or less."""

    def __enter__(self) -> bool | None: ...

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...

    def wait(self, timeout: float) -> bool:
        """Wait to be told of a change."""
        ...


class OneTimeGate:
    """Keeps one thread waiting until another opens it, once, in three quarters of the time of a `Condition`.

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
        """Let the one who waits go on."""
        self._lock.release()

    def wait(self, timeout: float) -> bool:
        """Wait until it is open."""
        return self._lock.acquire(timeout=timeout)

    def __enter__(self) -> None:
        """Nothing needs to be held: what is waited for is there before it opens."""

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Nothing was held."""


class SignalSafeEvent:
    """An event that a signal's handler may set: that of `threading` has a lock, which what was interrupted may hold.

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
        """Let all who wait go on."""
        self._is_set = True
        self._queue.put(None)

    def is_set(self) -> bool:
        """Whether it was set."""
        return self._is_set

    def wait(self, timeout: float) -> bool:
        """Wait until it is set."""
        try:
            self._queue.get(timeout=timeout)
        except queue.Empty:
            return False
        self._queue.put(None)
        return True


def wait_until(signal: Waitable | None, done: Callable[[], bool], timeout: float | None) -> bool:
    """Block until `done()`, for at most `timeout` seconds; give whether it came true.

    Parameters
    ----------
    signal : Signal or None
        Where changes are told. Some things nobody tells, such as a worker that has drained: without a
        signal they are looked at now and then.
    """
    limit = None if timeout is None else time.monotonic() + timeout
    pause = FIRST_LOOK_SECS
    if signal is None:
        while not done():
            left = pause if limit is None else limit - time.monotonic()
            if left <= 0:
                return False
            time.sleep(min(left, pause))
            pause = min(2 * pause, LAST_LOOK_SECS)
        return True
    with signal:
        while not done():
            left = SLICE_SECS if limit is None else limit - time.monotonic()
            if left <= 0:
                return False
            signal.wait(min(left, SLICE_SECS))
    return True
