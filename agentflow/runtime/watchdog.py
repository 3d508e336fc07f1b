"""The thread that looks at running callbacks, and the way to raise an exception in another thread.

Law: there is at most one such thread in a process, and it ends when no callback has run for a moment. Where Python has no
threads, nothing is watched.
"""

from __future__ import annotations

import _thread
import ctypes
import functools
import threading
from typing import Final, Protocol

from agentflow._util.forks import in_children
from agentflow.core.callback_guard import Interrupt

__all__ = ["WATCHDOG", "Interruption", "Watched"]


class Watched(Protocol):
    """What the watchdog looks after."""

    is_idle: bool

    @property
    def interval_s(self) -> float:
        """The time between two looks."""

    def look(self) -> bool:
        """Look at the calls in progress; return whether to look again."""


class Watchdog:
    """Looks at guards from a thread of its own."""

    def __init__(self) -> None:
        self._watched: set[Watched] = set()
        self._forget()

    def _forget(self) -> None:
        """Begin without a thread, as a forked child must."""
        for each in self._watched:
            each.is_idle = True
        self._watched = set()
        self._lock = threading.Lock()
        self._is_running = False

    def watch(self, guard: Watched) -> None:
        """Look at a guard until it has nothing to look at."""
        with self._lock:
            guard.is_idle = False
            if not self._is_running:
                try:
                    # Not `threading.Thread`, whose start waits for the thread, and which debuggers suspend.
                    _thread.start_new_thread(self._run, ())
                except RuntimeError:  # in a browser
                    return
                self._is_running = True
            self._watched.add(guard)

    def _run(self) -> None:
        pause = threading.Event()  # unlike `time.sleep`, nobody replaces this in a test
        try:
            while watched := self._still_watched():
                pause.wait(min(each.interval_s for each in watched))
                done = [each for each in watched if not each.look()]
                with self._lock:
                    self._watched -= {each for each in done if each.is_idle}
        except BaseException:
            self._forget()  # the next callback starts another thread
            raise

    def _still_watched(self) -> list[Watched]:
        with self._lock:
            self._is_running = bool(self._watched)
            return list(self._watched)


class Interruption:
    """Raises `Interrupt` in a thread, and again whenever the thread catches and drops it, until `end`."""

    def __init__(self, thread: int) -> None:
        self._kind = type("Interrupt", (Interrupt,), {})
        self.send = functools.partial(
            ctypes.pythonapi.PyThreadState_SetAsyncExc, ctypes.c_ulong(thread), ctypes.py_object(self._kind)
        )
        """Raise it when the thread next runs Python code."""
        # A loop around `try: time.sleep(1)` and a bare `except:` would catch every interrupt sent from outside. This one
        # is sent from the `except` clause. It has no Python frame, in which it would be raised and ignored.
        self._kind.__del__ = staticmethod(self.send)  # type: ignore[attr-defined]

    def end(self) -> None:
        """Send no more."""
        self._kind.__del__ = staticmethod(object)  # type: ignore[attr-defined]


WATCHDOG: Final = Watchdog()
in_children(WATCHDOG._forget)
