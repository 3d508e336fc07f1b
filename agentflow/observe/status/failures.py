"""Groups the failed tasks of a run by cause.

Tasks have the same cause if they raised the same type of exception from the same line of the user's code. If
the traceback has no such line, their messages must match, apart from numbers and quoted text.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from agentflow._util.text import shorten
from agentflow.core.control.commands import ErrorReport
from agentflow.errors.user_code import is_library
from agentflow.introspection.cells import place_in_code
from agentflow.observe.status.statuses import Cause, FailedTask

CAUSES: Final = 8
"""How many of the most frequent causes are described."""

EXAMPLES: Final = 3
MESSAGE_CHARS: Final = 240

_FRAME: Final = re.compile(r'^[ |]*File "(.+)", line (\d+), in (.+)(?:\n(?: +\|)? {4,}(\S.*))?', re.MULTILINE)
_VARIABLE: Final = re.compile(r"""'[^']*'|"[^"]*"|\d+(?:\.\d+)?""")

_Frame = tuple[str, str, str, str]
"""A file, a line number, a function and the line's source."""


def causes_of(
    reports: Mapping[int, ErrorReport], ids: Sequence[str], call_of: Callable[[int], str]
) -> tuple[Cause, ...]:
    """Return the most frequent causes, each with its first tasks as examples.

    Parameters
    ----------
    reports : mapping
        The error of each failed task, by position.
    ids : sequence of str
        The ids of the tasks.
    call_of : callable
        Formats the call of the task at a position.

    Examples
    --------
    >>> reports = {0: ErrorReport("KeyError", "'a'"), 1: ErrorReport("OSError", ""), 2: ErrorReport("KeyError", "'b'")}
    >>> [(cause.type, cause.count) for cause in causes_of(reports, "xyz", lambda task: "")]
    [('KeyError', 2), ('OSError', 1)]
    """
    frequent = sorted(_by_cause(reports).items(), key=lambda group: -len(group[1]))[:CAUSES]
    return tuple(
        Cause(
            shorten(kind, 80),
            len(tasks),
            tuple(
                FailedTask(task, ids[task], call_of(task), shorten(reports[task].message, MESSAGE_CHARS))
                for task in tasks[:EXAMPLES]
            ),
            *_place(frame),
        )
        for (kind, frame, _), tasks in frequent
    )


def tasks_failed_like(reports: Mapping[int, ErrorReport], task: int) -> list[int]:
    """Return the tasks that have the same cause as one, including that one; none if it has not failed."""
    return next((tasks for tasks in _by_cause(reports).values() if task in tasks), [])


def _by_cause(reports: Mapping[int, ErrorReport]) -> dict[tuple[str, _Frame | None, str], list[int]]:
    """Group tasks by the type of their error, and its frame or else the pattern of its message."""
    frames: dict[str, _Frame | None] = {}
    groups: dict[tuple[str, _Frame | None, str], list[int]] = {}
    for task in sorted(reports):
        report = reports[task]
        # Without its message, a traceback is usually one that was parsed before.
        stack = report.traceback.rpartition(f"{report.type}: {report.message}")[0] or report.traceback
        frame = frames[stack] if stack in frames else frames.setdefault(stack, _users_frame(stack))
        pattern = "" if frame else _VARIABLE.sub("", report.message[:MESSAGE_CHARS])
        groups.setdefault((report.type, frame, pattern), []).append(task)
    return groups


def _users_frame(stack: str) -> _Frame | None:
    """Return the innermost frame that is not in a library."""
    frames: list[_Frame] = _FRAME.findall(stack)
    return next((frame for frame in reversed(frames) if not is_library(frame[0])), None)


def _place(frame: _Frame | None) -> tuple[str, str]:
    if frame is None:
        return "", ""
    file, line, function, source = frame
    return place_in_code(file, line, function), shorten(source, 200)


def failure_lines(causes: Sequence[Cause], failed: int) -> list[str]:
    r"""Describe the causes of `failed` failures as text. A line that begins with a space belongs to the one above.

    Examples
    --------
    >>> task = FailedTask(3, "price[3]", "price('x')", "'x'")
    >>> print(*failure_lines([Cause("KeyError", 13, (task,), "Cell In[2], line 5, in price", "RATES[key]")], 14), sep="\n")
    ✗ 13 tasks: KeyError at Cell In[2], line 5, in price: RATES[key]
        price[3]: price('x') raised KeyError: 'x'
        and 12 more
    and 1 more with another cause
    """
    lines = []
    for cause in causes:
        lines.append(f"✗ {cause.title}" + (f": {cause.source}" if cause.source else ""))
        for each in cause.examples:
            error = f"{cause.type}: {each.message}" if each.message else cause.type
            call = f"{each.call} raised " if each.call else ""
            lines.append(f"    {each.id}: {call}{error}".replace("\n", " "))
        if cause.more:
            lines.append(f"    and {cause.more:,} more")
    if others := describe_other_causes(causes, failed):
        lines.append(others)
    return lines


def describe_other_causes(causes: Sequence[Cause], failed: int) -> str:
    """Count those of `failed` failures that have none of the causes. The text is empty if there are none."""
    others = failed - sum(cause.count for cause in causes)
    if others <= 0:
        return ""
    return f"and {others:,} more with {'another cause' if others == 1 else 'other causes'}"
