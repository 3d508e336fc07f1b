"""The runs of a cluster that several programs use: each finds those of the others.

Law: a run is said not to be there only once the leader has been heard.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING, Final

from agentflow._util.text import plural
from agentflow.cluster.cluster import Cluster
from agentflow.core.control.commands import KeyGet, RetryRun
from agentflow.core.nodes.client import Watch
from agentflow.errors import NoSuchTask, ObjectLost
from agentflow.ids import CLIENT, AttemptId, RunId, TaskId
from agentflow.objects.base import is_intact
from agentflow.remote.stored_runs import read_run
from agentflow.runtime.wait import wait_until

if TYPE_CHECKING:
    from agentflow.cluster.run import Run
    from agentflow.cluster.run_progress import RunProgress

__all__ = ["SharedRuns"]

_log = logging.getLogger("agentflow")

FIRST_NEWS_SECS: Final = 2.0
"""How long attaching or listing runs waits for the state of their tasks."""


class SharedRuns(Cluster):
    """The part of a cluster of processes that knows runs, whoever submitted them."""

    _discarded: frozenset[AttemptId] = frozenset()

    def _sends_functions(self) -> bool:
        return True

    def _are_calls_stale(self, key: str) -> bool:
        """Whether the stored calls are damaged or of no run: a power cut can tear a write, or undo a deletion."""

        def is_taken() -> bool:
            return self.read(lambda: key in self.plane().run_of_key)

        if not is_taken():
            self._command(CLIENT, KeyGet(""))  # the masters that told of their runs may be behind the leader
            if not is_taken():
                return True
        return not is_intact(self._bench.objects, ("payload", key))

    def discard(self, attempt: AttemptId) -> None:
        """Let go of the value that an attempt returned; reading it does not compute it again."""
        self._discarded |= {attempt}
        super().discard(attempt)

    def recompute(self, run: RunProgress, values: Mapping[TaskId, AttemptId]) -> Collection[TaskId]:
        """Have those of the values computed again that the store has lost; return their tasks.

        Values that this program deleted are not, and none is where the caller cannot wait for the masters.

        Raises
        ------
        ObjectLost
            The run's functions and arguments are gone too.
        """
        if self._closed or self._driver.is_on_loop or run.id not in self._shelf:
            return ()
        objects = self._bench.objects
        lost = {
            task: attempt
            for task, attempt in values.items()
            if not (
                attempt in self._discarded
                or self._is_gone(run.id, attempt)
                or is_intact(objects, ("value", attempt))
            )
        }
        if not lost:
            return ()
        if not is_intact(objects, ("payload", run.key)):
            if not self.read(lambda: self._is_in_tables(run.id)):
                return ()  # another program has released it
            raise ObjectLost(
                "cannot be computed again: the run's functions and arguments are gone too; submit the work again"
            )
        try:
            version, count, _ = self._command(
                CLIENT, RetryRun(run.id, tuple(lost), lost=tuple(lost.values()))
            )
        except NoSuchTask:
            return ()
        if count:
            fact = "%s has lost %s, as after a power cut; computing again, beginning with %r"
            _log.warning(fact, run.id, plural(count, "result"), next(iter(lost)))
        with self._adopting:
            if run.done and run._heard < version:
                self._follow_again(run)
        return lost

    def _follow_again(self, run: RunProgress) -> None:
        self._ask(CLIENT, Watch(run.id, len(run), run._resume(0, ())), run._hear)

    def attach(self, run_id: RunId) -> Run:
        """Give a run that was submitted before, by whatever process.

        Raises
        ------
        NoSuchTask
            If there is no run of that id.
        NoQuorum
            If no master leads, so that nobody knows whether there is one.
        """
        if not self._closed:
            if run_id in self._shelf:
                self._catch_up(self._shelf[run_id])
            else:
                self._take_up(run_id)
                if run_id not in self._shelf:
                    # The masters that told of their runs may be behind: once the leader has answered, it tells of all.
                    self._command(CLIENT, KeyGet(""))
                    self._take_up(run_id)
        run = super().attach(run_id)
        self._await_news([run])
        return run

    def _await_news(self, runs: list[Run]) -> None:
        """Wait until runs that were just taken up know what the masters know: their news arrives a moment later."""
        if self._closed or self._driver.is_on_loop:
            return

        def count_changes() -> list[tuple[Run, float]]:
            states = ((run, self.plane().runs.get(run.id)) for run in runs if not run.done)
            return [
                (run, math.inf if state.done else len(state.changes))
                for run, state in states
                if state is not None
            ]

        due = self.read(count_changes)
        wait_until(None, lambda: all(run.done or run._heard >= count for run, count in due), FIRST_NEWS_SECS)

    def _catch_up(self, run: Run) -> None:
        """Follow a run again that had ended, if another process has tried it again since."""
        with self._adopting:
            state = self.read(lambda: self.plane().runs.get(run.id)) if run.done else None
            if state is not None and len(state.changes) > run._heard:
                self._follow_again(run)

    @property
    def runs(self) -> dict[RunId, Run]:
        """Every run that the masters know, by id, whoever submitted it."""
        if not self._closed:
            new = self.read(lambda: [each for each in self.plane().runs if each not in self._shelf])
            if new:
                self._take_up(*new)
                self._await_news([run for run_id in new if (run := self._runs.get(run_id)) is not None])
        return super().runs

    def why_no_retry(self, run: RunId) -> str:
        """Say why a run cannot be retried, which another program may have caused; empty if it can."""
        if (why := super().why_no_retry(run)) or self._closed:
            return why
        leader, state = self.read(lambda: (self._deployment.leader(), self.plane().runs.get(run)))
        if state is None:
            return "" if leader is None else "another program has released the run; submit the workflow again"
        if ("payload", state.payload) not in self._bench.objects:
            return "the run's functions and arguments are no longer in the store; submit the workflow again"
        return ""

    def _check_calls(self, run: RunProgress) -> None:
        super()._check_calls(run)
        if not self._closed and self.read(
            lambda: self._deployment.leader() and not self._is_in_tables(run.id)
        ):
            self._command(CLIENT, KeyGet(""))  # the masters that were read may be behind
            if not self.read(lambda: self._is_in_tables(run.id)):
                raise NoSuchTask(
                    f"{run.id} was released by another program; submit the work again", task=run.id
                )

    def _count_runs(self) -> int:
        return len(self._runs) if self._closed else len({*self._runs, *self.plane().runs})

    def _take_up(self, *run_ids: RunId) -> None:
        """Have runs here that other processes submitted."""
        with self._adopting:
            for state in self.read(lambda: list(map(self.plane().runs.get, run_ids))):
                if state is not None and state.id not in self._shelf:
                    self._keeper.leave_to_others(state.id)
                    self._adopt(read_run(self._bench.objects, state, self))
