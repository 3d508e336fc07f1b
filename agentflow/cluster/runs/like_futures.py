"""Supports code that treats a run as a `concurrent.futures.Future`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from agentflow.cluster.runs.results import ResultReader, raised_by
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.errors import Refused, TaskFailed, UpstreamFailed

WENT_TO_FUNCTION: Final = (
    "return_exceptions=True was passed to the function, whose signature accepts that keyword; "
    "to get exceptions as values, write return_exceptions=af.Option(True)"
)


class Waiters:
    """Takes the place of `Future._waiters`, where `concurrent.futures.wait` and `as_completed` register.

    They hold the run's condition while they call these methods.
    """

    def __init__(self, run: RunProgress, handle: object) -> None:
        self._run, self._handle = run, handle

    def append(self, waiter: Any) -> None:
        """Notify a waiter when the run ends. It has already counted a run that is done."""
        run, handle = self._run, self._handle
        if not run.done:
            if run.backend.moves_time:
                raise Refused(
                    "concurrent.futures cannot advance the time of a simulation; write: for run in af.as_completed(runs)"
                )
            run.caller.has_stopped_reading = False
            run.waiters[waiter] = lambda: (waiter.add_result if run.ok else waiter.add_exception)(handle)

    def remove(self, waiter: Any) -> None:
        """Stop notifying a waiter."""
        if self._run.waiters.pop(waiter, None) is None:
            return
        # Waiting for the first of several runs is also how a program limits the number that it has submitted.
        has_its_first = type(waiter).__name__ == "_FirstCompletedWaiter" and waiter.event.is_set()
        self._run.caller.has_stopped_reading = not has_its_first


def went_to_function(words: Mapping[str, Any]) -> bool:
    """Return whether `return_exceptions=True` is still among the keywords after the options were taken out."""
    return words.get("return_exceptions") is True


def exception_behind(error: TaskFailed | UpstreamFailed) -> BaseException:
    """Return the exception that a task raised, or else the earlier task whose failure kept it from running."""
    failure = error.__cause__ if isinstance(error, UpstreamFailed) else error
    if not isinstance(failure, TaskFailed):
        return error
    cause = failure.__cause__
    stands_for_other_run = failure.attempt == -1 and isinstance(cause, UpstreamFailed)
    if stands_for_other_run and cause is not None and isinstance(cause.__cause__, TaskFailed):
        failure = cause.__cause__
    return raised_by(failure.with_traceback(error.__traceback__))


def read_outcome(reader: ResultReader, at: int) -> Any:
    """Return the value of a settled task, or its exception. A cancelled task and a lost value still raise."""
    try:
        return reader.read(at)
    except (TaskFailed, UpstreamFailed) as error:
        return exception_behind(error)
