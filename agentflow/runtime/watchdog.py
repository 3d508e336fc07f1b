"""The watchdog thread, and its operations on other threads: reading their frames and interrupting them.

A process has at most one watchdog thread, which exits shortly after the last callback has run. Where Python has no threads,
nothing is watched.

`sys._current_frames`, `f_back` and `f_locals` hold a pointer into the other thread's stack while they allocate or release
objects. If a finalizer runs at that point and lets the thread continue, the pointer dangles and the interpreter crashes
(compare CPython's gh-106883). Read another thread's frames only through the functions here.
"""

from __future__ import annotations

import _thread
import contextlib
import ctypes
import functools
import gc
import inspect
import sys
import threading
from collections.abc import Coroutine, Iterator
from types import AsyncGeneratorType, CoroutineType, FrameType, GeneratorType
from typing import Any, Final, Protocol

from agentflow._util.system.forks import in_children
from agentflow._util.system.garbage import gc_kept_paused

_RESUMABLE: Final = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


class Watched(Protocol):
    """The interface of a guard that the watchdog polls."""

    is_idle: bool

    @property
    def interval_s(self) -> float:
        """Seconds between two polls."""

    def poll(self) -> bool:
        """Check the calls in progress, and return whether to keep polling."""


class Watchdog:
    """Polls guards from a background thread."""

    def __init__(self) -> None:
        self._watched: set[Watched] = set()
        self._forget()

    def _forget(self) -> None:
        """Reset to a state without a thread, as a forked child must."""
        for each in self._watched:
            each.is_idle = True
        self._watched = set()
        self._lock = threading.Lock()
        self._is_running = False

    def watch(self, guard: Watched) -> None:
        """Poll a guard until it has no calls in progress."""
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
        pause = threading.Event()  # tests may patch `time.sleep`
        try:
            while watched := self._still_watched():
                pause.wait(min(each.interval_s for each in watched))
                done = [each for each in watched if not each.poll()]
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
    """Raises `Interrupt` in a thread, and again whenever the thread swallows it, until `end` is called."""

    def __init__(self, thread: int) -> None:
        from agentflow.core.custom_nodes.callback_guard import Interrupt

        self._kind = type("Interrupt", (Interrupt,), {})
        self.send = functools.partial(
            ctypes.pythonapi.PyThreadState_SetAsyncExc, ctypes.c_ulong(thread), ctypes.py_object(self._kind)
        )
        """Raise the exception when the thread next runs Python code."""
        # A loop with a bare `except:` around `time.sleep(1)` would catch every interrupt from another thread.
        # The exception's finalizer therefore sends the next one, from inside the `except` clause. The
        # finalizer must not be Python code, or the interrupt would be raised and ignored in its frame.
        self._kind.__del__ = staticmethod(self.send)  # type: ignore[attr-defined]

    def end(self) -> None:
        """Stop resending the interrupt."""
        self._kind.__del__ = staticmethod(object)  # type: ignore[attr-defined]


WATCHDOG: Final = Watchdog()
in_children(WATCHDOG._forget)


def _no_collection() -> contextlib.AbstractContextManager[None]:
    """Keep allocations from triggering a garbage collection, which they do before Python 3.12."""
    return gc_kept_paused() if sys.version_info < (3, 12) else contextlib.nullcontext()


def thread_ids() -> set[int]:
    """Return the threads that are running Python code, including those that `threading` has not started."""
    with _no_collection():
        return set(sys._current_frames())


def innermost_frame(thread: int) -> FrameType | None:
    """Return the frame that another thread is executing, or None if the thread has ended."""
    with _no_collection():
        return sys._current_frames().get(thread)


def stack_of(thread: int) -> list[FrameType]:
    """Return the frames of a thread, the outermost first.

    Do not put the frames of the calling thread into a local variable. That cycle would keep all their variables alive.
    """
    with _no_collection():
        return _stack_from(sys._current_frames().get(thread))


def all_stacks() -> dict[int, list[FrameType]]:
    """Return `stack_of` each thread."""
    with _no_collection():
        return {thread: _stack_from(frame) for thread, frame in sys._current_frames().items()}


def _stack_from(frame: FrameType | None) -> list[FrameType]:
    stack = []
    while frame is not None:
        stack.append(frame)
        frame = frame.f_back
    return stack[::-1]


def stack_of_coroutine(coroutine: Coroutine[Any, Any, Any]) -> list[FrameType]:
    """Return the frames of a coroutine and of what it awaits, up to a future. Another thread may be running it."""
    with _no_collection():
        return list(_awaiting(coroutine))


def _awaiting(awaited: Any) -> Iterator[FrameType]:
    while True:
        if type(awaited).__name__ in ("async_generator_asend", "async_generator_athrow", "coroutine_wrapper"):
            awaited = gc.get_referents(awaited)[0]  # these have no attribute for what they wrap
        if isinstance(awaited, CoroutineType):
            frame, awaited = awaited.cr_frame, awaited.cr_await
        elif isinstance(awaited, AsyncGeneratorType):
            frame, awaited = awaited.ag_frame, awaited.ag_await
        elif isinstance(awaited, GeneratorType):
            frame, awaited = awaited.gi_frame, awaited.gi_yieldfrom
        else:
            return
        if frame is not None:
            yield frame


def variables_in(frame: FrameType) -> dict[str, Any]:
    """Return a copy of a frame's local variables. Keep it until the frame has been read again or has returned.

    Before Python 3.13 a frame keeps the values of the previous read and releases them during the next
    one; the copy keeps their finalizers from running then. Generator frames are not read, because there
    is no telling when they are next seen.
    """
    if frame.f_code.co_flags & _RESUMABLE:
        return {}
    with _no_collection():
        return dict(frame.f_locals)
