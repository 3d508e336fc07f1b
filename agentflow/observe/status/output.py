"""Reads the latest attempt at one task, and prepares the end of its output for display."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from agentflow._util.text import visible_lines
from agentflow.backends.backend import BackendView
from agentflow.backends.started import Started
from agentflow.ids import RunId
from agentflow.observe.status.runs import finished_attempt, running_attempts
from agentflow.observe.status.statuses import AttemptStatus

_STYLE: Final = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")
"""The escape sequences with which a program colours a terminal and moves its cursor."""


def latest_attempt(backend: BackendView, run: RunId, task: int) -> AttemptStatus | None:
    """Return a task's running attempt, or else its last one, with its current output."""
    telemetry = backend.telemetry()
    telemetry.refresh_output()

    def look() -> AttemptStatus | None:
        plane = backend.plane()
        tables = plane.runs.get(run)
        if tables is None or task >= len(tables.ready_at) or tables.ready_at[task] < 0:
            return None
        started = Started(plane, telemetry.unstarted())
        running = (each for each in running_attempts(started, tables, telemetry) if task in each.tasks)
        ended = (finished_attempt(row, (), telemetry) for row in reversed(tables.history) if row.task == task)
        return next(running, None) or next(ended, None)

    return backend.read(look)


def last_lines(output: str, lines: int, chars: int) -> tuple[Sequence[str], bool]:
    r"""Return the end of some output as plain lines, and whether anything before them was left out.

    Examples
    --------
    >>> last_lines("one\n\x1b[31mtwo\x1b[0m\nthree\a\n", 2, 100)
    (['two', 'three\\x07'], True)
    """
    found = visible_lines(_STYLE.sub("", output[-chars:].replace("\r\n", "\n"))).splitlines()
    if len(output) > chars and len(found) > 1:
        del found[0]  # it has lost its beginning
    return found[-lines:], len(output) > chars or len(found) > lines
