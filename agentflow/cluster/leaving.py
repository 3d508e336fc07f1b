"""Finishes a cluster's work when the program leaves it: at the end of a `with` block, or of a script.

It waits for the runs that the program still wants, for those that their tasks submit meanwhile, for the latest run of
each schedule, and for the calls of `as_executor`. It does not wait for what other threads submit later, since they may
never stop.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Iterable
from typing import Final

from agentflow._util.text import plural
from agentflow.cluster.integrations.open_executors import has_calls, unfinished_runs
from agentflow.cluster.runs.run_manager import RunManager
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.cluster.runs.task_output import wait_showing
from agentflow.cluster.runs.unattended import calls_left, names_of, wanted_among
from agentflow.cluster.runs.unread_failures import unread_error
from agentflow.core.control.runs import StateCode
from agentflow.errors import TimedOut
from agentflow.execution.worker.slot_lending import order_here
from agentflow.observe.waiting import JobCounts, Watcher

STUCK_SECS: Final = 2.0
"""How long runs must be stuck before leaving gives up. An autoscaler or another thread may be about to help."""

POLL_SECS: Final = 0.005
"""The interval at which an executor is checked while it is between two runs."""


def finish_work(manager: RunManager, scheduled: Iterable[RunProgress]) -> None:
    """Wait for the unfinished work of a cluster in this process, or raise `TimedOut` if the rest of it is stuck."""
    backend = manager.backend
    is_own_code = order_here(backend.calls) is not None or backend.must_await
    # The nodes of any other cluster go on without this program, and a task or an agent would wait for itself.
    if backend.deployment.holds_nodes and not is_own_code:
        _Leaving(manager, scheduled).wait()


def raise_unread(manager: RunManager) -> None:
    """Raise the first failure that the program has not read and no longer can."""
    forgotten = None if manager.retention is None else manager.retention.unread_error
    error = forgotten or unread_error(manager, manager.registry.all_progress())
    if error is not None:
        raise error


class _Leaving:
    """One wait for a cluster's work. It belongs to the thread that leaves."""

    def __init__(self, manager: RunManager, scheduled: Iterable[RunProgress]) -> None:
        self._manager, self._backend = manager, manager.backend
        self._scheduled = set(scheduled)
        self._earlier = set(manager.registry.all_progress())
        self._stuck_since: float | None = None

    def wait(self) -> None:
        """Wait in rounds, because tasks and executors submit more runs meanwhile."""
        while not self._backend.closed:
            if runs := self._unfinished():
                self._wait_for(runs)
            elif has_calls(self._manager):
                time.sleep(POLL_SECS)
            elif not self._unfinished():  # the last calls of an executor may have submitted runs
                break
        for run in wanted_among(self._manager.registry.all_progress()):
            run.output.show()

    def _unfinished(self) -> list[RunProgress]:
        def read() -> tuple[list[RunProgress], set[RunProgress]]:
            runs = self._manager.registry.all_progress()
            return runs, {run for run in runs if not run.done}

        # On the loop, so that no task can submit a run and finish its own between the two lines.
        runs, unfinished = self._backend.read(read)
        known = {run.id for run in runs}
        wanted = [run for run in wanted_among(runs) if run in self._earlier or run.caller.parent in known]
        others = [run for run in self._scheduled if not run.is_given_up]
        return [run for run in (*wanted, *others, *unfinished_runs(self._manager)) if run in unfinished]

    def _wait_for(self, runs: list[RunProgress]) -> None:
        first, registry = runs[0], self._manager.registry
        job = None if len(runs) == 1 else functools.partial(_counts, runs)
        # The registry forgets a run of an executor when its results have been delivered.
        if (handle := registry.get(first.id)) is None:
            return
        with Watcher(first, handle, job=job) as watcher:
            for run in runs:
                watcher.turn_to(run, handle)
                wait = functools.partial(watcher.wait, run.changed, functools.partial(_is_over, run))
                wait_showing(self._backend, wait, None, lambda: [each.output for each in runs], self._check)
                run.output.show()

    def _check(self) -> None:
        """Raise if all the remaining work has been stuck for long enough."""
        from agentflow.observe.diagnosis import diagnose_stuck, snapshot_of
        from agentflow.observe.explaining.stuck_runs import are_stuck

        backend, runs = self._backend, self._unfinished()
        ids = [run.id for run in runs]
        is_stuck = bool(runs) and backend.read(lambda: are_stuck(snapshot_of(backend), ids))
        if backend.closed or not is_stuck:
            self._stuck_since = None
        elif self._stuck_since is None:
            self._stuck_since = time.monotonic()
        elif time.monotonic() - self._stuck_since >= STUCK_SECS:
            raise TimedOut(
                f"{names_of(runs)} cannot finish, so the cluster was closed with "
                f"{plural(sum(map(calls_left, runs)), 'unfinished call')}. {diagnose_stuck(backend, ids[0])}\n"
                "To leave without waiting, call cluster.close().",
                run=ids[0],
            )


def _is_over(run: RunProgress) -> bool:
    return run.done or run.is_given_up


def _counts(runs: list[RunProgress]) -> JobCounts:
    total = sum(len(run.ids) for run in runs)
    left = sum(run.left for run in runs)
    failed = sum(run.states.count(StateCode.FAILED) for run in runs)
    return JobCounts(plural(len(runs), "run"), "task", total - left, failed, total)
