"""The content of a task's card: its explanation, which is costly, and its output, which is requested often."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from agentflow._util.text import visible_lines
from agentflow.cluster.runs.run import Run, progress_of
from agentflow.core.control.commands import ErrorReport
from agentflow.core.control.runs import SETTLED, AttemptRow
from agentflow.errors.text_secrets import shorten
from agentflow.introspection.cells import with_cell_names
from agentflow.observe.status.output import last_lines, latest_attempt

DEPENDENCIES: Final = 20
TRACEBACK_CHARS: Final = 6000
MESSAGE_CHARS: Final = 1000
OUTPUT_LINES: Final = 200
OUTPUT_CHARS: Final = 12_000
"""With 2.5 requests a second, this is half of a view's bandwidth."""

_FRAMES: Final = re.compile(r'((?:^[ |]*File ".+", line \d+.*\n(?:(?: +\|)? {4,}.*\n){0,8})+)', re.MULTILINE)
"""Consecutive frames of a traceback, each with its lines of source."""

_ADVICE: Final = re.compile(r"(?<![\w.])run(?=\.(?:retry|rerun)\()")
"""What an explanation calls the run in a piece of Python."""


def explanation(run: Run, variable: str, task: int, needs: Sequence[int]) -> dict[str, Any]:
    """Return why a task waits or how it ended, with its stack, its dependencies and its last error.

    Advice calls the run `variable`. `earlier_attempt` is the attempt that raised the error, unless the task failed with it.
    """
    progress = progress_of(run)
    backend = progress.backend

    def last_failed_attempt() -> AttemptRow | None:
        tables = backend.plane().runs.get(run.id)
        rows = () if tables is None else reversed(tables.history)
        return next((row for row in rows if row.task == task and row.error is not None), None)

    report: ErrorReport | None = None
    earlier_attempt = None
    if (failure := progress.errors.get(task)) is not None:
        report = failure.report
    elif (row := backend.read(last_failed_attempt)) is not None:
        report, earlier_attempt = row.error, row.number
    said = run.explain(progress.ids[task])
    return {
        "task": task,
        "text": _ADVICE.sub(lambda _: variable, said),
        "stack": [visible_lines(line) for line in said.facts.get("stack", ())],
        "traceback": "" if report is None else _brief_traceback(report),
        "earlier_attempt": earlier_attempt,
        "after": list(needs[:DEPENDENCIES]),
        "more_after": max(0, len(needs) - DEPENDENCIES),
    }


def _brief_traceback(report: ErrorReport) -> str:
    """Shorten the messages first, so that a long one cannot displace the frames. Each cut is marked."""
    parts = _FRAMES.split(report.traceback or f"{report.type}: {report.message}")
    parts[::2] = [shorten(message, MESSAGE_CHARS) for message in parts[::2]]
    return shorten(with_cell_names("".join(parts)), TRACEBACK_CHARS)


def output(run: Run, task: int) -> dict[str, Any]:
    """Return the end of the output of a task's latest attempt, its progress and its peak memory."""
    progress = progress_of(run)
    # Read first: once the task has settled, the attempt that is read next is complete.
    is_open = not (progress.done or progress.states[task] in SETTLED)
    attempt = latest_attempt(progress.backend, run.id, task)
    if attempt is None:
        return {"output": {"task": task, "may_change": is_open}}
    lines, is_cut = last_lines(attempt.stdout, OUTPUT_LINES, OUTPUT_CHARS)
    return {
        "output": {
            "task": task,
            "may_change": is_open or (attempt.finished is None and not progress.backend.closed),
            "number": attempt.number,
            "text": "\n".join(lines),
            "is_cut": is_cut,
            "progress": None if attempt.state == "COMPLETED" else attempt.progress,
            "done": attempt.done,
            "total": attempt.total,
            "peak": attempt.peak_memory_bytes,
        }
    }
