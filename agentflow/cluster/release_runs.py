"""How a live cluster lets go of the runs that nobody holds; `run_retention` has the rules."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from agentflow.cluster.facade import Facade
from agentflow.cluster.run import Run
from agentflow.cluster.run_progress import RunProgress
from agentflow.cluster.run_retention import Keeper, Shelf
from agentflow.core.control.commands import ForgetRun
from agentflow.core.nodes.client import Command
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.handles import RunOutput
from agentflow.deploy.checks import checked_bytes
from agentflow.errors import InvalidConfig, NoSuchTask, ObjectLost
from agentflow.ids import CLIENT, AttemptId, RunId, TaskId
from agentflow.runtime.realtime import RealtimeDriver

if TYPE_CHECKING:
    import pandas as pd

TOGETHER_SECS = 0.005
"""Runs that are dropped within this time are looked at together."""

FORGET_SECS = 30.0
"""How long the masters may take to drop the tables of runs, before they are asked again with the next ones."""


ADOPTED_SECS = 5.0
"""How long a run may take from the masters' tables to whoever submitted it."""


class Remembering(Facade):
    """The part of a cluster that knows who holds its runs."""

    _driver: RealtimeDriver

    def _remember(self, keep_bytes: Any, keep_runs: Any) -> None:
        """Begin to keep runs by these limits."""
        most_bytes, most_runs = checked_bytes("keep_bytes", keep_bytes), checked_bytes("keep_runs", keep_runs)
        if most_bytes is None or most_runs is None:
            field = "keep_bytes" if most_bytes is None else "keep_runs"
            raise InvalidConfig(f"{field}=None: give a number; a large one keeps everything", field=field)
        self._runs = self._shelf = Shelf(lambda: self._driver.call_threadsafe(self._sweep_soon))
        self._keeper = Keeper(
            self._shelf,
            self._bench.objects,
            lambda: self.plane(),
            self._forget_all,
            most_bytes=most_bytes,
            most_runs=most_runs,
        )

    def _sweep_soon(self) -> None:
        self._driver.call_later(TOGETHER_SECS, self._sweep)

    def _sweep(self) -> None:
        if not self._closed:
            self._keeper.sweep()

    def _forget_all(self, runs: list[RunId]) -> None:
        for run_id in runs:
            self._ask(CLIENT, Command(ForgetRun(run_id), FORGET_SECS), self._forgotten(run_id))

    def _forgotten(self, run_id: RunId) -> Callable[[Any, bool], None]:
        def answered(answer: Any, final: bool) -> None:
            if isinstance(answer, Exception):
                self._keeper.try_again(run_id)

        return answered

    def _note_taking(self, run: Run, reuse: Run | None) -> None:
        sources = run.flow.sources
        taken = {output.run for output in sources.values()} | ({reuse.id} if reuse is not None else set())
        self._keeper.note_taking(run.id, taken)
        # From here on the run keeps what it takes, and no longer the runs that made it: else a loop in which each
        # run takes the value of the one before would keep them all.
        for task, output in list(sources.items()):
            sources[task] = RunOutput(output.home, output.run, output.task)
        run._join().add_done_callback(lambda _: self._driver.call_threadsafe(self._sweep))

    def _release_calls(self, run: Run) -> None:
        """Drop the functions and arguments of a run that has ended, so that it cannot run again."""
        if not self._closed:
            self._keeper.release_calls(run.id)
            self._bench.forget(run.key)

    def attach(self, run_id: RunId) -> Run:
        """Give a run that was submitted before.

        Raises
        ------
        NoSuchTask
            If there is no run of that id.
        """
        if run_id not in self._shelf and not self._closed and self.read(lambda: self._is_in_tables(run_id)):
            # A task may ask for its own run before `submit` has returned.
            self.wait(None, lambda: run_id in self._shelf or not self._is_in_tables(run_id), ADOPTED_SECS)
        return super().attach(run_id)

    def _is_in_tables(self, run_id: RunId) -> bool:
        return run_id in self.plane().runs

    def _flow_of(self, run: RunId) -> Workflow | None:
        known = self._shelf.known(run)
        return None if known is None else known["flow"]

    def _is_gone(self, run: RunId, attempt: AttemptId) -> bool:
        return self._keeper.is_gone(run, attempt)

    def memory(self) -> pd.DataFrame:
        """Give the bytes of the values that are kept, a row a run, with how many there are and how many went."""
        self.read(self._sweep)
        return super().memory()

    def why_gone(self, run: RunId, task: TaskId) -> str:
        """Say why a value is not there, and how it comes back."""
        known = self._shelf.known(run)
        if self._closed or known is None or not self._keeper.has_let_go(run):
            return super().why_gone(run, task)
        again = f"run.retry(tasks=[{task!r}]) computes it again"
        if ("payload", known["key"]) not in self._bench.objects or self.why_no_retry(run):
            again = "submit the work again"
        return (
            f"no variable held the run when it had ended, and of such runs the newest {self._keeper.most_bytes:,} "
            f"bytes stay. {again}, and a run that is held keeps its values; Cluster(keep_bytes=...) keeps more"
        )

    def retry(self, run: RunProgress, tasks: tuple[TaskId, ...], everything: bool) -> int:
        """Run tasks of a run again; give how many."""
        self._check_calls(run)
        return super().retry(run, tasks, everything)

    def perform_here(self, run: RunProgress, at: int) -> Callable[[], Any]:
        """Give the call of a task, with its real inputs."""
        self._check_calls(run)
        return super().perform_here(run, at)

    def _check_calls(self, run: RunProgress) -> None:
        """Refuse to run again what has left nothing but its tables."""
        if run.id not in self._shelf:
            raise NoSuchTask(f"{run.id} was released; submit the work again", task=run.id)
        if self._keeper.has_let_go(run.id) and ("payload", run.key) not in self._bench.objects:
            raise ObjectLost(
                f"{run.id} cannot run again: no variable held it when it had ended, and its functions and arguments "
                "went with its values; submit the work again",
                key=run.id,
            )
        if run.flow.tasks and not run.flow.calls and ("payload", run.key) not in self._bench.objects:
            raise ObjectLost(
                f"{run.id} cannot run again: an executor keeps no functions and arguments of calls that succeeded; "
                "submit the call again",
                key=run.id,
            )
