"""Measures a call's timeout from its real start, wherever it runs.

A call marks its start and its end, and the worker's `Stopwatch` reads the latest mark only when a timeout could have
passed. A call in another process writes its marks to a file. That wakes nobody, needs no channel through an engine,
and stays readable while the call holds the GIL.
"""

from __future__ import annotations

import contextlib
import functools
import logging
import math
import os
import socket
import struct
import threading
import time
from collections.abc import Callable, Mapping
from typing import Final, TypeAlias

import msgspec

log = logging.getLogger("agentflow.executors")

Mark: TypeAlias = Callable[[int], None]
"""Receives a call's key when the call begins, and 0 when it ends."""

RESOLUTION_SECS: Final = 0.005
"""The least time between two searches for alarms that are due. Thousands of coroutines may each have one."""

POLL_SECS: Final = 1.0
"""The longest time between two readings of a stopwatch, since the cluster's speed can change."""

_MARK: Final = struct.Struct("=qq")


class CallTimedOut(Exception):
    """A call has exceeded its timeout. Unlike `TimedOut`, no task raises it."""


class Alarms:
    """Calls functions after a delay, on one thread that exists while alarms are pending.

    Most alarms are cancelled, which with `threading.Timer` would cost a thread each.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition(threading.Lock())
        self._due: dict[Callable[[], object], float] = {}
        self._wake_at = math.inf
        """When the thread wakes; infinite if there is none."""
        self._thread: threading.Thread | None = None
        self._is_closed = False

    def set(self, ring: Callable[[], object], delay_secs: float) -> None:
        """Call `ring()` once after a delay. It must not block; see `aside`."""
        with self._changed:
            due = self._due[ring] = time.monotonic() + delay_secs
            if self._wake_at == math.inf and not self._is_closed:
                self._thread = self.aside(self._serve)
            if due < self._wake_at:
                self._wake_at = due
                self._changed.notify()

    def cancel(self, ring: Callable[[], object]) -> None:
        """Cancel an alarm, unless it is ringing already."""
        with self._changed:
            self._due.pop(ring, None)

    def close(self) -> None:
        """Cancel all alarms, and wait for the thread to exit."""
        with self._changed:
            self._is_closed = True
            self._due.clear()
            self._changed.notify()
        if self._thread is not None:
            self._thread.join()

    @staticmethod
    def aside(action: Callable[..., object], *args: object) -> threading.Thread:
        """Start a thread for an action that would delay other alarms."""
        thread = threading.Thread(target=action, args=args, name="agentflow-alarm", daemon=True)
        thread.start()
        return thread

    def _serve(self) -> None:
        while (rings := self._wait()) is not None:
            while rings:
                try:
                    rings.pop()()
                except Exception:
                    log.exception("a timeout could not be checked")

    def _wait(self) -> list[Callable[[], object]] | None:
        """Wait for alarms that are due, and return them. Return None if the thread should exit."""
        with self._changed:
            while not self._is_closed and (left := self._wake_at - time.monotonic()) > 0:
                self._changed.wait(left)
            if self._is_closed or not self._due:
                self._wake_at = math.inf
                return None
            now = time.monotonic()
            rings = [ring for ring, due in self._due.items() if due <= now]
            self._due = {ring: due for ring, due in self._due.items() if due > now}
            self._wake_at = max(min(self._due.values(), default=now), now + RESOLUTION_SECS)
            return rings


class MarkFile(msgspec.Struct, frozen=True, dict=True):
    """The `Mark` of calls in another process."""

    path: str
    host: str

    @property
    def is_usable(self) -> bool:
        """Whether this process shares the file and the monotonic clock with the worker."""
        return self.host == socket.gethostname() and os.access(self.path, os.W_OK)

    def __call__(self, key: int) -> None:
        """Write a mark, unless this is another machine or the worker has given the call up."""
        if (memory := self._memory) is not None:
            # The time first, so that a reader never sees a call with the start of the one before it.
            memory[1] = time.monotonic_ns()
            memory[0] = key

    @functools.cached_property
    def _memory(self) -> memoryview | None:
        """The mapped file. Opening it for each mark would add 0.1 ms to a call."""
        import mmap

        if self.is_usable:
            with contextlib.suppress(FileNotFoundError), open(self.path, "r+b") as file:
                return memoryview(mmap.mmap(file.fileno(), _MARK.size)).cast("q")
        return None


class Stopwatch:
    """Watches calls that run one after another, until it is stopped.

    Parameters
    ----------
    timeouts : mapping
        The timeouts in cluster seconds, by the keys of the calls that have one.
    alarms : Alarms
        Schedules the readings.
    speed : callable
        Returns cluster seconds per real second.
    expire : callable
        `expire(key, cluster_secs)` is called on a new thread, with the time that the call has taken.
    """

    def __init__(
        self,
        timeouts: Mapping[int, float],
        alarms: Alarms,
        speed: Callable[[], float],
        expire: Callable[[int, float], None],
    ) -> None:
        self._timeouts = timeouts
        self._shortest = min(timeouts.values())
        self._alarms = alarms
        self._speed = speed
        self._expire = expire
        self._path = ""
        self._mark = self._seen = (0, 0.0)
        self._read_at = self._taken = 0.0
        self._is_stopped = False
        self._created_at = time.monotonic()
        self._check()

    @property
    def has_begun(self) -> bool:
        """Whether a call has begun. After `stop` that is unknown, and assumed."""
        return self._read() != (0, 0.0) or self._is_stopped

    @property
    def is_held_up(self) -> bool:
        """Whether the first call has been waiting to begin for longer than a timeout."""
        return (time.monotonic() - self._created_at) * self._speed() > self._shortest and not self.has_begun

    def mark(self, key: int) -> None:
        """Take a `Mark` in this process."""
        self._mark = key, time.monotonic()

    def reset(self) -> None:
        """Forget the mark of a call whose process has died, and which waits to begin again."""
        self._mark = 0, 0.0
        if self._path:
            with contextlib.suppress(OSError), open(self._path, "r+b") as file:  # it was stopped meanwhile
                file.write(bytes(_MARK.size))

    def in_file(self, new_path: Callable[[], str]) -> MarkFile:
        """Return a `Mark` for another process."""
        with contextlib.suppress(OSError):  # the result is then not usable
            with open(path := new_path(), "xb") as file:
                file.write(bytes(_MARK.size))
            self._path = path
        if self._is_stopped:  # the calls were withdrawn while they were packed
            self.stop()
        return MarkFile(self._path, socket.gethostname())

    def stop(self) -> None:
        """Stop watching, and delete the file."""
        self._is_stopped = True
        self._alarms.cancel(self._check)
        if self._path:
            with contextlib.suppress(OSError):  # it is deleted with its folder
                os.unlink(self._path)

    def _check(self) -> None:
        if self._is_stopped:
            return
        now = time.monotonic()  # before the mark is read, so that the call is known to have run until then
        key, began = mark = self._read()
        if mark != self._seen:
            self._seen, self._read_at, self._taken = mark, began, 0.0
        self._taken += (now - self._read_at) * (speed := self._speed())
        self._read_at = now
        left = self._timeouts.get(key, math.inf) - self._taken
        if left <= 0:
            self._alarms.aside(self._expire, key, self._taken)
            # If it has ended this very moment, the calls after it must still be watched.
            self._taken, left = -math.inf, math.inf
        # A call that begins right after this reading cannot expire sooner than the shortest timeout.
        self._alarms.set(
            self._check, min(left / speed, self._shortest / speed, POLL_SECS) if speed else POLL_SECS
        )

    def _read(self) -> tuple[int, float]:
        if self._path and self._mark == (
            0,
            0.0,
        ):  # a call that cannot see the file may send its marks instead
            with contextlib.suppress(OSError), open(self._path, "rb") as file:  # it was stopped meanwhile
                key, at_ns = _MARK.unpack(file.read())
                return key, at_ns / 1e9
        return self._mark
