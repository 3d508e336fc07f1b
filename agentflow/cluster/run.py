"""A run: one execution of a workflow, held in a notebook; its results, and what one does with it."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from agentflow._util.other_names import Advising
from agentflow._util.short_tracebacks import errors_end_at_caller
from agentflow._util.tracebacks import without_ours
from agentflow._util.views import Watchable, find
from agentflow.cluster.lost_results import ResultReader
from agentflow.cluster.names_elsewhere import OF_RUN
from agentflow.cluster.run_progress import Cancelled
from agentflow.cluster.run_waiting import RunWaiting
from agentflow.core.control.commands import ErrorReport
from agentflow.core.control.runs import SETTLED, StateCode
from agentflow.core.nodes.messages import TaskFailure
from agentflow.core.origin import Origin
from agentflow.core.scheduling import MapHandle, TaskHandle
from agentflow.core.scheduling.handles import HasOutput, RunOutput
from agentflow.errors import (
    AgentflowError,
    InvalidConfig,
    NoSuchTask,
    ObjectLost,
    TaskCancelled,
    TaskFailed,
    TaskSkipped,
    UpstreamFailed,
)
from agentflow.execution.call_runner import Missing
from agentflow.execution.compile import task_id_of
from agentflow.execution.failures import own_error
from agentflow.execution.slot_lending import is_in_task
from agentflow.execution.unchanged import marks_of
from agentflow.ids import AttemptId, TaskId
from agentflow.observe.explaining import Explanation

if TYPE_CHECKING:
    from agentflow.observe.tables.frames import RunFrames


COMPLETED = int(StateCode.COMPLETED)
"""As a plain integer, because it is compared for every result of a map."""

NO_WORD = TaskFailure(-1, "", ErrorReport("TaskFailed", "no reason was given"))


@errors_end_at_caller()
class Run(RunWaiting, HasOutput, Watchable, Advising):
    """One execution of a workflow; made by `Cluster.submit`.

    Attributes
    ----------
    id : str
        `run-1`, `run-2`, ... in the order the masters took them.
    flow : Workflow
        What runs.
    ends : tuple of str
        The tasks and maps that no other task waited for when it was submitted.
    key : str
        The submission's idempotency key: submitting again with it gives this run.
    """

    _other_names = OF_RUN

    _aside = frozenset({"marks", "values_made"})

    @property
    def origin(self) -> Origin | None:
        """The URL, ref, commit and path that `Workflow.from_git` read the workflow from."""
        return self.flow.origin

    # --- results ------------------------------------------------------------------------------------------

    def result(
        self,
        task: TaskId | TaskHandle | MapHandle | None = None,
        timeout: float | None = None,
        *,
        progress: bool = True,
    ) -> Any:
        """Give what a task returned, waiting for it.

        Parameters
        ----------
        task : str or handle, optional
            Which one; without it the only task that no other waits for. The handle of a `map` gives a list.
        timeout : float, optional
            Seconds to wait at most.
        progress : bool
            As for `wait`.

        Raises
        ------
        TaskFailed
            If its function raised; the exception is the cause.
        UpstreamFailed, TaskSkipped, TaskCancelled
            If it never ran, had nothing to do, or was cancelled.
        ObjectLost
            If its value was released, or is lost and cannot be computed again. A cluster of processes computes a lost
            value again, and this call waits for it.
        TimedOut
            If the time is over; the run goes on.
        """
        if task is None:
            task = self._only_end()
        name = task_id_of(task)
        shown = None if not progress else "" if self.ends == (name,) else name
        if isinstance(task, MapHandle) and task.static:
            return self._results_of([self._find(each.id) for each in task], timeout, shown)
        at = self._find(name)
        self._check_is_not_in(at)
        reader = ResultReader(self, (at,), timeout)
        self._wait(lambda: self._done or self._state[at] in SETTLED, timeout, repr(name), shown=shown)
        if self._lost is not None and self._state[at] not in SETTLED:
            raise self._lost
        return reader.outcome(at)

    def _results_of(self, tasks: list[int], timeout: float | None, shown: str | None) -> list[Any]:
        """Wait for several tasks at once, or for the first in their order that has no value; give what they returned."""
        ended, reader = 0, ResultReader(self, tasks, timeout)

        def is_over() -> bool:
            nonlocal ended
            while ended < len(tasks) and self._state[tasks[ended]] == COMPLETED:
                ended += 1
            return self._done or ended == len(tasks) or self._state[tasks[ended]] in SETTLED

        if is_in_task():
            for each in tasks:
                self._check_is_not_in(each)
        self._wait(is_over, timeout, lambda: repr(self._ids[tasks[ended]]), shown=shown)
        if self._lost is not None and ended < len(tasks) and self._state[tasks[ended]] not in SETTLED:
            raise self._lost
        return [reader.outcome(each) for each in tasks]

    def results(
        self,
        errors: Literal["raise", "skip", "return"] = "raise",
        timeout: float | None = None,
        *,
        progress: bool = True,
    ) -> dict[TaskId, Any]:
        """Give every task's value, waiting for all.

        Parameters
        ----------
        errors : {"raise", "skip", "return"}
            What to do with tasks that have none: raise the first error, leave them out, or put the error in
            the value's place.
        timeout : float, optional
            Seconds to wait at most.
        progress : bool
            As for `wait`.

        Returns
        -------
        dict
            Task id to value, in order of submission.
        """
        if errors not in ("raise", "skip", "return"):
            raise InvalidConfig(f"errors must be 'raise', 'skip' or 'return', not {errors!r}", field="errors")
        reader = ResultReader(self, None, timeout)
        self.wait(timeout, progress=progress)
        return self._known(errors, reader, range(len(self._ids)))

    def values_so_far(self) -> dict[TaskId, Any]:
        """Give the values of the tasks that have completed, without waiting for more."""
        settled = [at for at, state in enumerate(bytes(self._state)) if state in SETTLED]
        return self._known("skip", ResultReader(self, waits=False), settled)

    def _known(
        self, errors: Literal["raise", "skip", "return"], reader: ResultReader, tasks: Iterable[int]
    ) -> dict[TaskId, Any]:
        """Read the values of tasks that have settled."""
        found: dict[TaskId, Any] = {}
        for at in tasks:
            name = self._ids[at]
            try:
                found[name] = reader.outcome(at)
            except (TaskFailed, UpstreamFailed, TaskCancelled, ObjectLost) as error:
                if errors == "raise":
                    raise
                if errors == "return":
                    found[name] = error
        return found

    def _only_end(self) -> TaskHandle | MapHandle:
        ends = self.ends
        if len(ends) == 1:
            return self.flow[ends[0]]
        if not ends:
            raise InvalidConfig(f"{self.id} has no tasks, so it has no result", field="task")
        raise InvalidConfig(
            f"{self.id} ends in {len(ends)} tasks; name the one whose result you want: "
            f"{', '.join(map(repr, ends[:8]))}{', ...' if len(ends) > 8 else ''}",
            field="task",
        )

    def _find(self, name: TaskId) -> int:
        at = self._position.get(name)
        if at is None:
            raise NoSuchTask(f"{self.id} has no task {name!r}; run.tasks lists them", task=name)
        return at

    def _outcome(self, at: int) -> Any:
        """Give a settled task's value, or raise what stands in its place."""
        state, name = self._state[at], self._ids[at]
        if state == COMPLETED:
            if at in self._released:
                if why := self._home.why_no_retry(self.id):
                    raise ObjectLost(f"the value of {name!r} of {self.id} is gone: {why}", key=name)
                raise ObjectLost(
                    f"the value of {name!r} was released when no task needed it any more; submit(keep=...) keeps "
                    f"it, and run.retry(tasks=[{name!r}]) computes it again",
                    key=name,
                )
            try:
                return self._home.value_of(self._value[at])
            except ObjectLost:
                raise ObjectLost(
                    f"the value of {name!r} of {self.id} is gone: {self._home.why_gone(self.id, name)}",
                    key=name,
                ) from None
        if state not in SETTLED:
            raise ObjectLost(f"{name!r} of {self.id} is being computed again; wait for it", key=name)
        if state == StateCode.CANCELLED:
            raise TaskCancelled(f"{name!r} of {self.id} was cancelled before it finished", task=name)
        if state == StateCode.SKIPPED:
            raise self._skipped(at)
        raise self._failure(at)

    def _skipped(self, at: int) -> AgentflowError:
        name, root = self._ids[at], self._roots.get(at)
        if root is None:
            told = self._errors.get(at)
            why = (
                f": {told.report.message}"
                if told and told.report.message
                else ", and nothing failed; run.explain(task) says why"
            )
            return TaskSkipped(f"{name!r} of {self.id} was skipped{why}", task=name, root=None)
        cause = self._ids[root]
        if self._state[root] == StateCode.CANCELLED:
            return TaskCancelled(
                f"{name!r} of {self.id} never ran: {cause!r} before it was cancelled", task=name
            )
        failure = self._failure(root)
        error = UpstreamFailed(
            f"{name!r} of {self.id} never ran: {cause!r} before it failed: {_reason(self._errors.get(root))}",
            task=name,
            root=cause,
        ).with_traceback(failure.__traceback__)
        error.__cause__ = failure.with_traceback(None)
        return error

    def _failure(self, at: int) -> TaskFailed:
        """The error of a failed task; its traceback leads to where the user's function raised."""
        name, failure = self._ids[at], self._errors.get(at) or NO_WORD
        report, raised = failure.report, self._home.error_of(failure.attempt)
        # The attempt's number counts those of all runs, so in the message it would read as that many tries.
        where = f" on {failure.worker}" if failure.attempt >= 0 else ""
        shown = f"\n\n{report.traceback}" if report.traceback and raised is None else ""
        error = TaskFailed(
            f"{name!r} of {self.id} failed{where}: {_reason(failure)}{shown}",
            task=name,
            attempt=failure.attempt,
            worker=failure.worker,
            traceback=report.traceback,
        )
        if raised is None:
            error.__cause__ = own_error(report)
        else:
            error.__cause__ = raised.error
            error.__traceback__ = raised.trace
        return error

    # --- what one does with it ----------------------------------------------------------------------------

    def cancel(self) -> Cancelled:
        """Cancel every task that has not settled.

        A Python thread cannot be stopped: a function that runs goes on to its end, its result is refused, and
        another thread takes its place meanwhile. A process is killed.

        Returns
        -------
        Cancelled
            How many tasks were cancelled; its `still_running` names those whose functions go on.
        """
        self._check_there()
        return self._home.cancel(self.id)

    def retry(
        self,
        *,
        failed_only: bool = True,
        tasks: TaskId | TaskHandle | MapHandle | Iterable[TaskId | TaskHandle] | None = None,
    ) -> Run:
        """Run tasks again that have come to their end; what they need and is gone is computed again too.

        A task that returned a workflow is not called again: the tasks of that workflow are. Nor is one that completed without
        the values of those that failed (`when="all_done"`): `submit(flow, reuse=run)` computes it too.

        Parameters
        ----------
        failed_only : bool
            What failed, was cancelled or never ran because of that; otherwise every task.
        tasks : str, handle, or list of these, optional
            These tasks instead; their values are kept then, whatever `keep=` said.

        Returns
        -------
        Run
            Itself, under way again.
        """
        self._check_there()
        if isinstance(tasks, str | TaskHandle) or (isinstance(tasks, MapHandle) and not tasks.static):
            tasks = [tasks.id if isinstance(tasks, MapHandle) else tasks]
        names = () if tasks is None else tuple(task_id_of(task) for task in tasks)
        for name in names:
            self._find(name)
        if tasks is None or names:
            if (marks := marks_of(self.flow)) != self.marks and marks not in self._marks_at_retries:
                self._marks_at_retries.append(marks)
            self._home.retry(self, names, not failed_only)
        return self

    def _check_there(self) -> None:
        """Refuse to ask the masters about a run that they do not know any more."""
        if isinstance(self._lost, NoSuchTask):
            raise self._lost

    def rerun(self, task: TaskId | TaskHandle | None = None, *, debug: bool = False) -> Any:
        """Call a task's function here, in this thread, with its real inputs; the run itself does not change.

        Parameters
        ----------
        task : str or handle, optional
            Which one; the tasks before it have completed. Without it the only task that no other waits for.
        debug : bool
            Open the debugger where it raises.

        Returns
        -------
        Any
            What the function returns.
        """
        name = task_id_of(self._only_end() if task is None else task)
        call = self._home.perform_here(self, self._find(name))
        try:
            value = call()
            return asyncio.run(value) if asyncio.iscoroutine(value) else value
        except Exception as error:
            if debug:
                post_mortem(error)
            error.__traceback__ = without_ours(error.__traceback__)
            raise

    def output(self, task: TaskId | TaskHandle | MapHandle | None = None) -> RunOutput | list[RunOutput]:
        """Give what stands for a task's result among the arguments of another workflow's tasks.

        The run itself does so for its only end: `flow.add(fn, run)`.

        Parameters
        ----------
        task : str or handle, optional
            Which one.
        """
        task = self._only_end() if task is None else task
        if isinstance(task, MapHandle) and task.static:
            return [RunOutput(self._home, self.id, self._ids[self._find(each.id)], self) for each in task]
        name = task_id_of(task)
        self._find(name)
        return RunOutput(self._home, self.id, name, self)

    def release(self) -> None:
        """Drop the run's values and tables on the cluster; what this object knows it keeps."""
        self._home.forget(self.id)

    @property
    def frames(self) -> RunFrames:
        """The run's tables as DataFrames: `tasks()`, `attempts()`, `results()`, `errors()`."""
        return self._home.run_frames(self)

    @property
    def plot(self) -> Any:
        """Pictures of the run: `view()`, `graph()`, `gantt()`, `utilisation()`, `task(id)`.

        Each gives a picture that shows itself and has `.save("x.svg" | "x.html" | "x.png")`; `gantt` and
        `utilisation` draw on a matplotlib axis if one is passed.
        """
        return drawn("plot", self)

    def gantt(self) -> Any:
        """Give the picture of every attempt by worker and time."""
        return self.plot.gantt()

    def graph(self) -> Any:
        """Give the picture of the graph, coloured by state, with the critical path."""
        return self.plot.graph()

    def report(self, path: str | os.PathLike[str]) -> Path:
        """Write one self-contained HTML file: graph, Gantt, elections, workers, slowest tasks, errors, versions.

        Parameters
        ----------
        path : str or path
            Ends in `.html`.
        """
        written: Path = drawn("report", self)(path)
        return written

    def explain(self, task: TaskId | TaskHandle | None = None) -> Explanation:
        """Say in words why a task is where it is: what it waits for, or how it ended.

        Parameters
        ----------
        task : str or handle, optional
            Which one. Without it the only task that no other waits for.

        Returns
        -------
        Explanation
            A text; `cause` names what it comes down to in one word, and the facts are attributes.

        Examples
        --------
        >>> from agentflow import Simulation
        >>> sim = Simulation(masters=3, workers=1, seed=7)
        >>> _ = sim.run_until(lambda s: len(s.plane().workers) == 1)
        >>> run = sim.submit(int, group="gpu")
        >>> said = run.explain("int")
        >>> said.cause, said.group, said.groups
        ('no_group', 'gpu', ('default',))
        """
        name = task_id_of(self._only_end() if task is None else task)
        self._find(name)
        return self._home.explain(self, name)

    def values_made(self) -> dict[TaskId, AttemptId]:
        """Give the attempts that made the values which are kept, by task."""
        with self._changed:
            return {
                name: self._value[at]
                for at, name in enumerate(self._ids)
                if self._state[at] == StateCode.COMPLETED and at not in self._released
            }

    def missing(self) -> list[Missing]:
        """List what has no value, with the reason."""
        return [
            Missing(self._ids[at], StateCode(self._state[at]).name)
            for at in dict.fromkeys(self._settled)
            if self._state[at] in SETTLED and self._value[at] < 0
        ]


def _reason(failure: TaskFailure | None) -> str:
    report = (failure or NO_WORD).report
    return f"{report.type}: {report.message}" if report.message else report.type


def post_mortem(error: BaseException) -> None:
    """Open the debugger where an exception was raised: IPython's own in a notebook."""
    if "IPython" in sys.modules and sys.modules["IPython"].get_ipython() is not None:
        from IPython.core.debugger import Pdb

        debugger: Any = Pdb()
        debugger.reset()
        debugger.interaction(None, error.__traceback__)
    else:
        import pdb

        pdb.post_mortem(error.__traceback__)


def drawn(kind: str, subject: Any) -> Any:
    """Give a view by its kind; those who draw are imported now, and not before."""
    draw = find(kind, type(subject))
    assert draw is not None, f"{kind!r} of {type(subject).__name__} is registered by the provider of views"
    return draw(subject)
