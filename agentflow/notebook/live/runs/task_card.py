"""The content of a task's card: its explanation, which is costly, and its output, which is requested often."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from agentflow._util.text import visible_lines
from agentflow.cluster.runs.run import Run, progress_of
from agentflow.core.control.commands import ErrorReport
from agentflow.core.control.runs import SETTLED
from agentflow.introspection.cells import with_cell_names
from agentflow.observe.status.output import last_lines, latest_attempt

DEPENDENCIES: Final = 20
TRACEBACK_CHARS: Final = 6000
OUTPUT_LINES: Final = 200
OUTPUT_CHARS: Final = 12_000
"""With 2.5 requests a second, this is half of a view's bandwidth."""


def explanation(run: Run, task: int, needs: Sequence[int]) -> dict[str, Any]:
    """Return why a task waits or how it ended, with its stack, its dependencies and its last error."""
    progress = progress_of(run)
    backend = progress.backend

    def last_error() -> ErrorReport | None:
        tables = backend.plane().runs.get(run.id)
        rows = () if tables is None else reversed(tables.history)
        return next((row.error for row in rows if row.task == task and row.error is not None), None)

    failure = progress.errors.get(task)
    report = failure.report if failure is not None else backend.read(last_error)
    error = "" if report is None else with_cell_names(report.traceback) or f"{report.type}: {report.message}"
    said = run.explain(progress.ids[task])
    return {
        "task": task,
        "text": str(said),
        "stack": [visible_lines(line) for line in said.facts.get("stack", ())],
        "traceback": error[-TRACEBACK_CHARS:],
        "after": list(needs[:DEPENDENCIES]),
        "more_after": max(0, len(needs) - DEPENDENCIES),
    }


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
