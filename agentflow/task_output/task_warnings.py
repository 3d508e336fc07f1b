"""Recognizes the warnings that Python prints into a task's output, and shows them in the program that submitted it.

A warning travels as text: in its attempt's completion to the masters, and in the run's progress to the program.
"""

from __future__ import annotations

import logging
import re
import sys
import warnings
from collections.abc import Iterable
from types import FrameType
from typing import Any, Final

from agentflow._util.templates import fields_in
from agentflow.core.control.commands import MAX_WARNINGS, TaskWarning
from agentflow.core.nodes.messages import sendable
from agentflow.errors.suspect_results import SuspectResults, warn_at
from agentflow.errors.text_secrets import mask_urls

_log = logging.getLogger("agentflow.executors")

MAX_CHARS: Final = 2000


WRAPPERS: Final = 4
"""How many frames may lie between `warnings` and our stream. IPython wraps its `write`."""


class NotCached(UserWarning):
    """The results of a function are not stored in a cache, so it is called again next time."""


NOT_CACHED: Final = ((__name__, NotCached.__name__),)
"""The `classes` of that warning."""


class MixedResults(NotCached, SuspectResults):
    """Results are not stored because a variable changed during their run."""


MIXED: Final = ((__name__, MixedResults.__name__), *NOT_CACHED)


class UnsentWarning(SuspectResults):
    """Calls in another process lack a value that the program has given to a variable of an imported module."""


UNSENT: Final = ((__name__, UnsentWarning.__name__),)


class UnseededWarning(SuspectResults):
    """A call with `task_seed=` has made a generator that the option does not seed."""


UNSEEDED: Final = ((__name__, UnseededWarning.__name__),)


class ChangedCopy(SuspectResults):
    """Calls have changed their copies of the program's variables."""


CHANGED_COPY: Final = ((__name__, ChangedCopy.__name__),)

WRITES_TO: Final = "{function} writes to {rest}"
"""The text of a `ChangedCopy`. A `TaskWarning` has no other field for the name of its function."""


class SetUpWarning(SuspectResults):
    """Calls have copies of variables that lack what the initializer has set up."""


MISSING_SET_UP: Final = ((__name__, SetUpWarning.__name__),)


def printed_warning() -> TaskWarning | None:
    """Return the warning that is being written to the caller's stream, if any.

    A hook in `warnings` would not do: `catch_warnings`, which libraries use on all threads, swaps those in and out.
    """
    frame: FrameType | None = sys._getframe(1)
    for _ in range(WRAPPERS):
        if (frame := frame and frame.f_back) is not None and frame.f_code.co_name == "_showwarnmsg_impl":
            if (shown := frame.f_locals.get("msg")) is None:  # the warning is then only part of the output
                return None
            classes = tuple(
                (each.__module__, each.__name__)
                for each in shown.category.__mro__
                if issubclass(each, Warning)
            )
            text = sendable(mask_urls(str(shown.message))[:MAX_CHARS])
            file = sendable(str(shown.filename))
            return TaskWarning(text, classes, file, shown.lineno or 0, module_of(shown.filename))
    return None


def without_warnings(output: str, known: Iterable[TaskWarning]) -> str:
    r"""Remove from a task's output the warnings, which `ShownWarnings` shows. Those of a running task are not `known` yet.

    Examples
    --------
    >>> without_warnings("one\na.py:3: UserWarning: old\n  warn('old')\ntwo\n", [])
    'one\ntwo\n'
    """
    messages = [re.escape(f"{each.classes[0][1]}: {each.text}") for each in known]
    message = "|".join([*messages, r"\w*Warning: "])
    return re.sub(rf"(?m)^.+:\d+: (?:{message}).*\n(?:  \S.*\n)?", "", output)


def module_of(file: str) -> str:
    """Return the name of the calling module that has this file. Filters match it, but `showwarning` is not told."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code.co_filename != file:
        frame = frame.f_back
    return "<unknown>" if frame is None else str(frame.f_globals.get("__name__"))


def forget_shown() -> None:
    """Make this process show again the warnings that it has shown once, since it may serve another program."""
    warnings.simplefilter(
        "default", append=True
    )  # it changes no decision, but any change resets the registries


def show_filtered(
    message: Warning | str,
    category: type[Warning],
    file: str,
    line: int,
    module: str,
    registry: dict[Any, Any],
) -> None:
    """Show a warning from another process if this one's filters allow it."""
    try:
        warn_at(message, category, file, line, module, registry)
    except Warning:  # the filter is "error", but the call has already continued
        warnings.showwarning(message, category, file, line)


def show_as_is(warning: TaskWarning) -> None:
    """Show a task's warning if this process's filters allow it."""
    show_filtered(warning.text, _category(warning.classes), warning.file, warning.line, warning.module, {})


class ShownWarnings:
    """Shows each distinct warning of one cluster's tasks once."""

    def __init__(self) -> None:
        self._texts: dict[tuple[Any, ...], set[str]] = {}

    def show(self, warning: TaskWarning, *, is_filtered: bool) -> None:
        """Show a new warning. If it `is_filtered`, its task ran with this program's filters."""
        # Functions without a file may have the same line.
        fields = fields_in(WRITES_TO, warning.text) if warning.classes == CHANGED_COPY else None
        function = fields["function"] if fields else ""
        texts = self._texts.setdefault((warning.classes, warning.file, warning.line, function), set())
        if warning.text in texts or len(texts) == MAX_WARNINGS:
            return
        if warning.classes in (NOT_CACHED, MIXED, UNSEEDED, CHANGED_COPY, MISSING_SET_UP):
            if texts:  # one reason for each function is enough
                return
            is_filtered = False  # the worker made it without the module `warnings`
        if warning.classes == UNSENT:  # likewise, but each variable has its own
            is_filtered = False
        texts.add(text := warning.text)
        if len(texts) == MAX_WARNINGS:
            text += " (further warnings of this line are only in run.frames.attempts().stdout)"
        category = _category(warning.classes)
        try:
            # Where `catch_warnings` belongs to a context, as in free-threaded Python, the task did not see its filters.
            if is_filtered and not getattr(sys.flags, "context_aware_warnings", False):
                warnings.showwarning(category(text), category, warning.file, warning.line)
            else:
                show_filtered(text, category, warning.file, warning.line, warning.module, {})
        except Exception:  # the user's `showwarning` must not stop the updates of the run
            _log.exception("a warning of a task could not be shown")


def _category(classes: tuple[tuple[str, str], ...]) -> type[Warning]:
    """Return a class with the name of the first that matches the same filters, and takes a text. Nothing is imported."""
    found = (getattr(sys.modules.get(module), name, None) for module, name in classes)
    base = next((each for each in found if isinstance(each, type) and issubclass(each, Warning)), Warning)
    name, plain = classes[0][1], {"__init__": Warning.__init__, "__str__": Warning.__str__}
    if base.__name__ == name and not any(hasattr(getattr(base, each), "__code__") for each in plain):
        return base
    return type(name, (base,), plain)
