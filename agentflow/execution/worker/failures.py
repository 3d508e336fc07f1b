"""Converts a task's exception into a report for the masters and a form that can be stored.

The masters get an `ErrorReport`, which is only text. Any exception can be reported, however large or broken it is.
The store gets a `Raised`, which has the exception itself, so that `result()` can raise it again.

A real traceback keeps the local variables of its frames alive, and a map may fail thousands of times. So a `Raised` has a
synthetic traceback, and only the `LatestFailure` keeps its variables, for a debugger.
"""

from __future__ import annotations

import gc
import threading
import weakref
from traceback import walk_tb
from types import TracebackType
from typing import Any, Final

from agentflow import errors
from agentflow._util.system.forks import free_in_children
from agentflow.core.control.commands import ErrorReport
from agentflow.core.nodes.messages import Order, sendable
from agentflow.errors import AgentflowError
from agentflow.errors.http_replies import reply_of
from agentflow.errors.text_secrets import MAX_ERROR_CHARS, shorten
from agentflow.errors.tracebacks import (
    Place,
    Scope,
    places_of,
    scopes_of,
    text_of,
    traceback_of,
    traceback_with,
    users,
)
from agentflow.objects.sizes import measure
from agentflow.serialization.exceptions import chain_of, message_of, pack_exception, unpack_exception

_MAX_REPORT_CHARS: Final = 2 * MAX_ERROR_CHARS

FRAME_CHARS: Final = 1000
"""Ample for one frame of a formatted traceback."""

_NO_DATA: Final = (TracebackType, BaseException, type)
"""What an exception refers to besides its data."""


def report_of(error: BaseException, *, retry: bool = True) -> ErrorReport:
    """Return the report for an exception. `retry` is whether the task should be retried."""
    try:
        text = text_of(error)
    except Exception as own:
        text = f"(its traceback could not be formatted: {type(own).__name__}: {own})"
    name = sendable(type(error).__qualname__)
    message = sendable(shorten(message_of(error)))
    reply = reply_of(error)
    return ErrorReport(name, message, sendable(shorten(text)), retry, reply.status, reply.retry_after_secs)


def report_chars(error: BaseException) -> int:
    """Return a high estimate of the length of `report_of(error)`, which takes much longer to compute."""
    chars = 0
    for cause in chain_of(error):
        if "__notes__" in vars(cause):  # notes may have any length
            return _MAX_REPORT_CHARS
        frame_count = len(list(walk_tb(cause.__traceback__)))
        chars += 2 * len(message_of(cause))  # the traceback repeats the message
        chars += FRAME_CHARS * (frame_count + 1)  # one more for the heading and the type
    return min(chars, _MAX_REPORT_CHARS)


def error_bytes(error: BaseException) -> int:
    """Estimate the memory that an exception and its chain hold, apart from their frames.

    An error that wraps another often holds the same document, which counts once.
    """
    parts: dict[int, Any] = {}
    # Besides `args` and `__dict__`, this finds the members of built-in classes, such as a `UnicodeDecodeError`'s bytes.
    for field in gc.get_referents(*chain_of(error)):
        held = gc.get_referents(field) if type(field) in (tuple, dict) else [field]
        parts.update((id(part), part) for part in held)
    return sum(measure(part).bytes for part in parts.values() if not isinstance(part, _NO_DATA))


def error_from_report(report: ErrorReport) -> AgentflowError | None:
    """Rebuild an error that agentflow itself reported, such as a timeout.

    Return None if the task's code raised it.
    """
    kind = getattr(errors, report.type, None)
    if report.traceback or not isinstance(kind, type) or not issubclass(kind, AgentflowError):
        return None
    return kind(report.message)


class Raised:
    """The exception that ended an attempt, with a traceback of the user's frames.

    `scopes` has the variables of those frames. Only `LatestFailure` sets it, and it is not pickled.
    """

    def __init__(self, error: BaseException, trace: TracebackType | None) -> None:
        self.error = error
        self.trace = trace
        self.scopes: tuple[Scope, ...] = ()

    def trace_with_variables(self) -> TracebackType | None:
        """Return the traceback with the task's variables, or None if they were not kept."""
        return traceback_with(self.scopes)

    def __reduce__(self) -> tuple[Any, ...]:
        return _raised, (pack_exception(self.error, with_outline=True), places_of(self.trace))


def _raised(error: bytes, frames: tuple[Place, ...]) -> Raised:
    """Unpickle a `Raised`. Stored pickles have this name."""
    return Raised(unpack_exception(error), traceback_of(frames))


class LatestFailure:
    """Keeps the variables of one failed call for a debugger, while its exception is stored. `_lock` guards it.

    It should be the call whose error `result()` raises. So a failure replaces the kept one if it belongs to another run,
    or is a later attempt, or has the same number and an earlier task. If items 5, 2 and 7 of a map fail in that order, the
    variables of item 2 are kept, until a retry of any item fails.
    """

    def __init__(self) -> None:
        self._lock = free_in_children(threading.Lock())
        self._kept: weakref.ref[Raised] | None = None
        self._run = ""
        self._rank = (0, 0)
        """Within a run, the failure with the highest rank is kept."""

    def record(self, order: Order, error: BaseException) -> Raised:
        """Return `without_frames(error)`, with its variables if they replace those that were kept."""
        scopes = scopes_of(error.__traceback__)
        raised = without_frames(error)
        rank = (order.number, -order.task)
        with self._lock:
            older = None if self._kept is None else self._kept()
            if older is not None and order.run == self._run and rank < self._rank:
                return raised
            raised.scopes = scopes
            self._kept = weakref.ref(raised)
            self._run = order.run
            self._rank = rank
        if older is not None and older.scopes:  # outside the lock, since the user's finalizers may run
            older.scopes = ()
            # The future of an executor has the exception itself, with the variables in its traceback.
            older.error.with_traceback(traceback_of(places_of(older.error.__traceback__)))
        return raised


def without_frames(error: BaseException) -> Raised:
    """Replace the tracebacks of an exception and its chain by synthetic ones that show only the user's lines.

    A real traceback keeps the local variables of all its frames alive. The exception's own traceback is
    stored separately, so that those lines appear once, and last, when the error is raised again for a reader
    of the result.
    """
    frames = places_of(error.__traceback__)
    for cause in chain_of(error):
        shown = users(places_of(cause.__traceback__))
        has_user_code = any(not frame.is_library for frame in shown)
        cause.with_traceback(traceback_of(shown) if has_user_code and cause is not error else None)
        if isinstance(cause, AttributeError):
            cause.obj = None  # the object that lacked the attribute may be large
    return Raised(error, traceback_of(users(frames)))
