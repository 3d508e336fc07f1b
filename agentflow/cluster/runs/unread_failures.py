"""Raises, shows or logs the failures that the program has not read.

A failure is raised when the program leaves its cluster, and shown when its cell ends, unless a variable holds its run.
Otherwise it is logged once nothing can read it any more, as asyncio does. A Python warning can be turned into an error,
which would make `close` raise.
"""

from __future__ import annotations

import functools
import gc
import logging
import weakref
from collections.abc import Iterable
from typing import Any, Final, Protocol

from agentflow._util.text import plural
from agentflow.backends.backend import Backend
from agentflow.cluster.runs.run_items import final_tasks
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.cluster.runs.task_errors import ErrorSource, TaskErrors, reason_of
from agentflow.cluster.runs.unattended import Runs, names_of, wanted_among
from agentflow.core.control.runs import StateCode
from agentflow.core.scheduling.handles import returns_exception
from agentflow.errors import TaskFailed
from agentflow.ids import RunId
from agentflow.introspection.cells import cell_events, current_shell

_CELL_END: Final = "post_run_cell"

_log = logging.getLogger("agentflow")

_reports: Final[weakref.WeakKeyDictionary[Any, _Report]] = weakref.WeakKeyDictionary()
"""For each `Run` that may still be read after its cluster was left, the report that waits for it."""


class _Manager(Runs, ErrorSource, Protocol):
    """The part of `RunManager` that this module uses."""

    @property
    def backend(self) -> Backend: ...


# --- Raising ------------------------------------------------------------------------------------------------


def unread_error(manager: _Manager, runs: Iterable[RunProgress]) -> TaskFailed | None:
    """Return the first unread error of the finished runs among these that no variable holds. They then count as read."""
    registry = manager.registry
    failed = [run for run in runs if _has_ended(run) and _must_be_raised(run)]
    if failed:
        wanted = {run.id for run in wanted_among(registry.all_progress())}
        failed = [run for run in failed if run.id in wanted]
    if any(registry.is_held(run.id) for run in failed):
        gc.collect()  # an old traceback may be all that refers to a run
        failed = [run for run in failed if not registry.is_held(run.id)]
    if not failed:
        return None
    for run in failed:
        run.note_outcome_read()
    first = failed[0]
    error = _mixed_error(first) or TaskErrors(manager, first).of_failed(_first_failure(first))
    error.add_note(_why_raised(failed))
    return error


def error_to_keep(runs: Iterable[RunProgress]) -> TaskFailed | None:
    """Return the first unread error of runs that are being forgotten. It refers to none of their data."""
    run = next((run for run in runs if _must_be_raised(run) and not run.is_given_up), None)
    if run is None:
        return None
    error = _mixed_error(run) or _detached_error(run)
    error.add_note(_why_raised([run]))
    return error


def _detached_error(run: RunProgress) -> TaskFailed:
    at = _first_failure(run)
    failure = run.errors[at]
    return TaskFailed(
        f"{run.ids[at]!r} of {run.id} failed: {reason_of(failure)}\n\n{failure.report.traceback}".rstrip(),
        task=run.ids[at],
        attempt=failure.attempt,
        worker=failure.worker,
        traceback=failure.report.traceback,
    )


def _mixed_error(run: RunProgress) -> TaskFailed | None:
    """Return the error of a run whose calls have completed with the wrong value of a variable."""
    why = run.why_mixed()
    return TaskFailed(f"{run.id} may have wrong results: {why}") if why else None


def _has_ended(run: RunProgress) -> bool:
    with run.changed:  # the last update also drops the run's reference to its own handle
        return run.done


def _must_be_raised(run: RunProgress) -> bool:
    # A run that outlives this program may be meant for another one, unless this one has waited for it.
    is_ours = run.backend.deployment.holds_nodes or run.is_followed
    if not (is_ours and _has_unread_failure(run)) or run.flow.returns_exceptions:
        return False
    failed_ends = (
        run.ids[at] for at in final_tasks(run) if run.states[run.roots.get(at, at)] == StateCode.FAILED
    )
    return bool(run.why_mixed()) or not all(returns_exception(run.flow, end) for end in failed_ends)


def _why_raised(failed: list[RunProgress]) -> str:
    return (
        f"{_count_failures(failed)} failed, and the program never read the error. To go on in spite of failures, "
        "read it with run.exception(), or pass return_exceptions=True."
    )


# --- Showing ------------------------------------------------------------------------------------------------


def show_after_cells(manager: _Manager) -> None:
    """In IPython, show the unread failures of each cell's runs when it ends, until the cluster closes."""
    if (events := cell_events()) is not None:
        events.register(_CELL_END, _CellWatch(manager, current_shell()))


class _CellWatch:
    """IPython's callback at the end of a cell. The shell's thread owns it."""

    def __init__(self, manager: _Manager, shell: Any) -> None:
        self._manager, self._shell = manager, shell
        self._known: set[RunId] = set()

    def __call__(self, _: object = None) -> None:
        if self._manager.backend.closed:
            self._shell.events.unregister(_CELL_END, self)
            return
        runs = self._manager.registry.all_progress()
        # An older run was in a variable. If that is overwritten, the cell that does so has probably corrected it.
        new = [run for run in runs if run.id not in self._known and run.caller.is_owner]
        self._known = {run.id for run in runs}
        for run in new:
            with run.changed:
                if not run.done:
                    run.waiters[self] = functools.partial(self._on_late_end, run)
        if (error := unread_error(self._manager, new)) is not None:
            self._shell.showtraceback((type(error), error, error.__traceback__), tb_offset=0)

    def _on_late_end(self, run: RunProgress) -> None:
        """On the loop, log the failures of a run that has outlasted its cell. The message appears under that cell."""
        is_unread = _must_be_raised(run) and not self._manager.registry.is_held(run.id)
        if is_unread and not run.is_given_up:
            run.context.copy().run(report_unread, [run])


# --- Logging ------------------------------------------------------------------------------------------------


def report_unread(runs: Iterable[RunProgress]) -> None:
    """Warn of the failures in these runs, which nobody will read any more."""
    failed = [run for run in runs if _has_unread_failure(run) and not _is_left_behind(run)]
    if failed:
        _log.warning(
            "agentflow: %s failed, and the program never read the error; run.result() raises it. The first was %s",
            _count_failures(failed),
            failed[0].why_mixed() or reason_of(failed[0].errors.get(_first_failure(failed[0]))),
        )


def report_unread_later(manager: _Manager, runs: Iterable[RunProgress]) -> None:
    """Warn of the failures that are still unread when their runs are deleted, or when the cell or the program ends."""
    failed = [run for run in runs if _has_unread_failure(run)]
    if not failed:
        return
    report = _Report()
    send = weakref.finalize(report, report_unread, failed)
    for run in failed:
        if manager.registry.is_held(run.id):
            _reports[manager.registry[run.id]] = report
    if (events := cell_events()) is not None:

        def after_cell(_: object = None) -> None:
            events.unregister(_CELL_END, after_cell)
            send()

        events.register(_CELL_END, after_cell)


def report_at_end(run: RunProgress, submitter: str) -> None:
    """Warn when a run ends with a failure. This is for the runs of a schedule, for which no program waits."""

    def report() -> None:
        if run.errors and (at := _first_failure(run)) >= 0:
            reason = reason_of(run.errors.get(at))
            _log.warning("%s: %s failed. The first was %s", submitter, _count_failures([run]), reason)

    with run.changed:
        if run.done:
            report()
        else:
            run.waiters[submitter] = report


class _Report:
    """Lives for as long as one of the runs that it will report."""


def _has_unread_failure(run: RunProgress) -> bool:
    caller = run.caller
    is_handled = caller.has_seen_failure or caller.has_cancelled or caller.has_passed_on
    if is_handled or not caller.is_owner:
        return False
    return bool(run.why_mixed()) or (bool(run.errors) and _first_failure(run) >= 0)


def _is_left_behind(run: RunProgress) -> bool:
    """Return whether the program stopped reading a run, and went on to submit its function with another variable."""
    watch = run.watch
    return run.is_given_up and watch is not None and watch.variables.has_failed_call


def _first_failure(run: RunProgress) -> int:
    """Return the position of the first failure that reaches a final task, or -1.

    The workflow has handled any other, as with `when="all_done"`.
    """
    roots = (run.roots.get(at, at) for at in final_tasks(run))
    return next((at for at in roots if run.states[at] == StateCode.FAILED), -1)


def _count_failures(runs: list[RunProgress]) -> str:
    count = sum(run.states.count(StateCode.FAILED) for run in runs)
    return f"{plural(count, 'task')} of {names_of(runs)}" if count else names_of(runs)
