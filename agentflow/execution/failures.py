"""What is kept of an exception after the code that raised it has ended.

Law: nothing here keeps a variable of that code alive, and no exception is too large or too broken to be reported.
"""

from __future__ import annotations

from types import TracebackType
from typing import Any, Final

from agentflow import errors
from agentflow._util.tracebacks import Place, places_of, text_of, traceback_of, users
from agentflow.core.control.commands import ErrorReport
from agentflow.core.nodes.messages import sendable
from agentflow.errors import AgentflowError
from agentflow.executors.exceptions import message_of, pack_exception, unpack_exception

__all__ = ["Raised", "own_error", "report_of", "shorten", "without_frames"]

CHARACTERS_AT_MOST: Final = 20_000
"""How much of an exception's text is kept."""


def report_of(error: BaseException, *, retry: bool = True) -> ErrorReport:
    """Put an exception into text that can be sent; `retry` says whether another attempt is worth it."""
    try:
        text = text_of(error)
    except Exception as own:
        text = f"(its traceback could not be formatted: {type(own).__name__}: {own})"
    name = sendable(type(error).__qualname__)
    return ErrorReport(name, sendable(shorten(message_of(error))), sendable(shorten(text)), retry)


def own_error(report: ErrorReport) -> AgentflowError | None:
    """Give the error that ended a task if none of its code raised it: a time-out, say."""
    kind = getattr(errors, report.type, None)
    if report.traceback or not isinstance(kind, type) or not issubclass(kind, AgentflowError):
        return None
    return kind(report.message)


def shorten(text: str, limit: int = CHARACTERS_AT_MOST) -> str:
    r"""Cut the middle out of a text that is too long: a traceback says most at its ends.

    Examples
    --------
    >>> shorten("abcdefgh", limit=4)
    'ab\n... 4 characters left out ...\ngh'
    """
    if len(text) <= limit:
        return text
    half = limit // 2
    return f"{text[:half]}\n... {len(text) - 2 * half} characters left out ...\n{text[-half:]}"


class Raised:
    """The exception that ended an attempt, and the lines of the user's code that led to it."""

    def __init__(self, error: BaseException, trace: TracebackType | None) -> None:
        self.error = error
        self.trace = trace

    def __reduce__(self) -> tuple[Any, ...]:
        return _raised, (pack_exception(self.error), places_of(self.trace))


def _raised(error: bytes, places: tuple[Place, ...]) -> Raised:
    return Raised(unpack_exception(error), traceback_of(places))


def without_frames(error: BaseException) -> Raised:
    """Replace the tracebacks of an exception and its chain by ones that only name the user's lines.

    A real traceback keeps every local variable of every frame alive. The traceback of the exception itself is kept
    beside it, so that whoever reads the result of a failed task sees those lines once, and last.
    """
    places = places_of(error.__traceback__)
    seen: set[int] = set()
    waiting: list[BaseException | None] = [error]
    while waiting:
        each = waiting.pop()
        if each is None or id(each) in seen:
            continue
        seen.add(id(each))
        passed = users(places_of(each.__traceback__))
        is_users = any(not place.is_library for place in passed)
        each.__traceback__ = traceback_of(passed) if is_users and each is not error else None
        if isinstance(each, AttributeError):
            each.obj = None
        waiting += [each.__cause__, each.__context__]
        if isinstance(each, BaseExceptionGroup):
            waiting += each.exceptions
    return Raised(error, traceback_of(users(places)))
