"""What a run asks of the cluster it runs on: its values, its errors, its end, another try."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any

from agentflow.cluster.diagnosis import Diagnosis
from agentflow.cluster.run_progress import Cancelled, RunProgress
from agentflow.cluster.table_source import TableSource
from agentflow.core.control.commands import CancelRun, ForgetRun, RetryRun
from agentflow.core.nodes.client import Watch
from agentflow.core.nodes.messages import Order, growth_of
from agentflow.core.nodes.orders import order_again
from agentflow.errors import ObjectLost
from agentflow.execution.call_runner import InputsLost
from agentflow.execution.failures import Raised
from agentflow.ids import CLIENT, AttemptId, RunId, TaskId
from agentflow.observe.tables.frames import RunFrames


class RunHome(Diagnosis, TableSource):
    """The part of a cluster that its runs ask; `run_progress.Home` lists what they need."""

    def cancel(self, run: RunId) -> Cancelled:
        """Cancel what has not settled of a run; give how many tasks that were, and which run on."""
        count = int(self._command(CLIENT, CancelRun(run)))
        return Cancelled(count, self._overdue_of(run))

    def _overdue_of(self, run: RunId) -> list[str]:
        """Name the tasks of a run that were given up and whose functions go on."""
        return []

    def retry(self, run: RunProgress, tasks: tuple[TaskId, ...], everything: bool) -> int:
        """Run tasks of a run again; give how many."""
        payload, objects = ("payload", run.key), self._bench.objects
        if self._deployment.holds_nodes and payload in objects:
            objects.get(payload).shipped = None  # a helper or a global may have been corrected since
        version, count, tasks_back = self._command(CLIENT, RetryRun(run.id, tasks, everything))
        if count:
            was_done = run.done
            have = run._resume(version, tasks_back)
            if was_done:
                self._ask(CLIENT, Watch(run.id, len(run), have), run._hear)
        return int(count)

    def recompute(self, run: RunProgress, values: Mapping[TaskId, AttemptId]) -> Collection[TaskId]:
        """Have those of the values computed again that the store has lost; only a cluster of processes does."""
        return ()

    def forget(self, run: RunId) -> None:
        """Drop a finished run's values and tables."""
        attempts, known = self.read(lambda: (self._attempts_of(run), self.plane().runs.get(run)))
        self._command(CLIENT, ForgetRun(run))
        self._runs.pop(run, None)
        objects = self._bench.objects
        for attempt in attempts:
            objects.delete(("value", attempt))
            objects.delete(("error", attempt))
            objects.delete(("payload", growth_of(attempt)))
        if known is not None:  # whoever submitted it
            objects.delete(("payload", known.payload))

    def _attempts_of(self, run: RunId) -> set[AttemptId]:
        """The attempts whose values go with a run: its own, but for those that another run took over."""
        runs = self.plane().runs
        if run not in runs:
            return set()
        mine = {row.attempt for row in runs[run].history}
        for other in runs.values():
            if other.id != run:
                mine.difference_update(other.value)
        taken = {value for value in runs[run].value if value >= 0} - mine
        for other in runs.values():
            if taken and other.id != run:
                taken.difference_update(other.value, [row.attempt for row in other.history])
        return mine | taken

    def value_of(self, attempt: AttemptId) -> Any:
        """Give the value that an attempt returned."""
        return self._bench.objects.get(("value", attempt))

    def counts_of(self, run: RunId) -> tuple[int, ...] | None:
        """Count a run's tasks by state, as the masters know them; None if they do not know it."""

        def look() -> tuple[int, ...] | None:
            known = self.plane().runs.get(run)
            return None if known is None else tuple(known.counts)

        return self.read(look)

    def why_gone(self, run: RunId, task: TaskId) -> str:
        """Say why a value is not there, and how it comes back."""
        if self._closed:
            return "its file was deleted when the cluster was closed; submit the workflow to a new one"
        return (
            self.why_no_retry(run)
            or f"it is no longer in the store; run.retry(tasks=[{task!r}]) computes it again"
        )

    def why_no_retry(self, run: RunId) -> str:
        """Say why a run cannot be retried, and what to do instead; empty if it can."""
        return "" if run in self._runs else "the run was released; submit the workflow again"

    def discard(self, attempt: AttemptId) -> None:
        """Let go of the value that an attempt returned."""
        self._delete_value(attempt)

    def _delete_value(self, attempt: AttemptId) -> None:
        self._bench.objects.delete(("value", attempt))

    def perform_here(self, run: RunProgress, at: int) -> Callable[[], Any]:
        """Give the call of a task, with its real inputs."""
        order = self.read(lambda: order_again(self.plane(), run.id, at))
        try:
            call = self._bench.here(order)
            return self._with_locks(order, call) if order.locks else call
        except InputsLost as error:
            lost = [run.tasks[task] for task in error.tasks]
            raise ObjectLost(
                f"{order.id!r} takes values that are gone; run.retry(tasks={lost!r}) computes them again",
                key=order.id,
            ) from None

    def error_of(self, attempt: AttemptId) -> Raised | None:
        """Give what an attempt raised, if it is still kept."""
        key = ("error", attempt)
        try:
            return self._bench.objects.get(key) if key in self._bench.objects else None
        except ObjectLost:  # its file is damaged; the masters have its type, text and traceback
            return None

    def run_frames(self, run: RunProgress) -> RunFrames:
        """Give a run's tables."""
        return RunFrames(self, run.id, run.values_so_far)

    def _with_locks(self, order: Order, call: Callable[[], Any]) -> Callable[[], Any]:
        """The call, with its task's locks around it."""
        return call
