"""Reads the frames of a thread that is running.

`sys._current_frames`, `f_back` and `f_locals` hold a pointer into the thread's stack while they allocate or release
objects. If a finalizer runs at that point and lets the thread go on, the pointer dangles and the interpreter crashes
(compare CPython's gh-106883). So they are used on another thread's frames only here.
"""

from __future__ import annotations

import contextlib
import inspect
import sys
from types import FrameType
from typing import Any, Final

from agentflow._util.garbage import gc_paused

__all__ = ["stack_of", "variables_in"]

_RESUMABLE: Final = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR


def _no_collection() -> contextlib.AbstractContextManager[None]:
    """Keep an allocation from starting a garbage collection. Since Python 3.12 none does."""
    return gc_paused() if sys.version_info < (3, 12) else contextlib.nullcontext()


def stack_of(thread: int) -> list[FrameType]:
    """Return the frames of another thread, the outermost first."""
    stack = []
    with _no_collection():
        frame = sys._current_frames().get(thread)
        while frame is not None:
            stack.append(frame)
            frame = frame.f_back
    return stack[::-1]


def variables_in(frame: FrameType) -> dict[str, Any]:
    """Return a copy of the variables of a function's frame. Keep it until the frame has been read again or has returned.

    Before Python 3.13 a frame holds the values of the last reading and releases them during the next; the copy keeps
    their finalizers from running then. A generator is not read, because one cannot tell when it will be seen again.
    """
    if frame.f_code.co_flags & _RESUMABLE:
        return {}
    with _no_collection():
        return dict(frame.f_locals)
