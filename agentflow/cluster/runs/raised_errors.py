"""Reads what the function of a failed task has raised, as opposed to the errors that agentflow reports for it."""

from __future__ import annotations

from typing import Final

from agentflow import errors
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.commands import ErrorReport

_FROM_OUTSIDE: Final = frozenset({"BrokenExecutor", "KeyboardInterrupt", "MemoryError"})
"""The exceptions that say more about the initializer, a signal or the machine than about the call."""


def is_functions_own(report: ErrorReport) -> bool:
    """Return whether a failure is an exception of the task's function, unlike a timeout or the death of its process."""
    is_from_agentflow = report.type in errors.__all__ and report.type != errors.CommandFailed.__name__
    return bool(report.traceback) and not is_from_agentflow and report.type not in _FROM_OUTSIDE


def stored_error(run: RunProgress, at: int) -> BaseException | None:
    """Return the exception of a failed task, if the store still has it."""
    if (failure := run.errors.get(at)) is None:
        return None
    try:
        error: BaseException = run.backend.calls.objects.get(("error", failure.stored_under)).error
    except errors.ObjectLost:
        return None
    return error
