"""Builds the error that a reader gets for a task that failed or never ran."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Protocol

from agentflow._util.text import short_repr
from agentflow.cluster.runs.root_causes import recorded_root
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.commands import ErrorReport
from agentflow.core.control.runs import StateCode
from agentflow.core.nodes.messages import TaskFailure
from agentflow.core.scheduling import Call
from agentflow.core.scheduling.batch_sizes import batch_sizes_in
from agentflow.core.task_ids import ParsedId, item_id, joiner_id
from agentflow.errors import AgentflowError, TaskCancelled, TaskFailed, TaskSkipped, UpstreamFailed
from agentflow.errors.text_secrets import mask_urls
from agentflow.execution.submission.batches import failed_item
from agentflow.execution.task_context.current_task import current_task
from agentflow.execution.worker.failures import Raised, error_from_report
from agentflow.ids import AttemptId, RunId, TaskId
from agentflow.introspection.cells import variable_of, with_cell_names
from agentflow.runtime.loops import current_agent

_UNKNOWN_FAILURE: Final = TaskFailure(-1, "", ErrorReport("TaskFailed", "no reason was given"))

_MAY_BE_OF_BATCH: Final = (
    "Other items have the same error. With batch_size=, the items of a call can fail together, so this one may not be the "
    "cause."
)


class ErrorSource(Protocol):
    """The part of `RunManager` that `TaskErrors` uses."""

    @property
    def cluster(self) -> object: ...  # noqa: D102
    def progress_by_id(self, run: RunId) -> RunProgress | None: ...  # noqa: D102
    def error_of(self, attempt: AttemptId) -> Raised | None: ...  # noqa: D102
    def submitted_calls(self, run: RunProgress, tasks: Sequence[TaskId]) -> Sequence[Call]: ...  # noqa: D102


class TaskErrors:
    """The errors of one run's tasks.

    If the run is a part of `imap`, `first_item` is the number of its first item. `root_of` is one of `root_causes`.
    """

    def __init__(
        self,
        source: ErrorSource,
        run: RunProgress,
        first_item: int | None = None,
        root_of: Callable[[RunProgress, int], int] = recorded_root,
    ) -> None:
        from agentflow.observe.status.descriptions import Descriptions

        self._source = source
        self._run = run
        self._first_item = first_item
        self._root_of = root_of
        self._descriptions = Descriptions(run)
        self._latest_shared: tuple[AttemptId, Raised | None] = (0, None)

    def of_skipped(self, at: int) -> AgentflowError:
        """Return the error of a task that never ran."""
        run = self._run
        name, root = run.ids[at], self._root_of(run, at)
        if root == at:
            reason = run.errors[at].report.message if at in run.errors else ""
            why = f": {reason}" if reason else ", and nothing failed; run.explain(task) says why"
            return TaskSkipped(f"{name!r} of {run.id} was skipped{why}", task=name, root=None)
        cause = run.ids[root]
        if run.states[root] == StateCode.CANCELLED:
            return TaskCancelled(
                f"{name!r} of {run.id} never ran: {cause!r} before it was cancelled", task=name
            )
        failure = self.of_failed(root)
        function, item = self.subject(root, failure.__cause__)
        if name == joiner_id(function):  # the user wrote one map, and knows of no task that joins chunks
            message = str(failure)
        elif cause in run.flow.sources:  # nor of the task that stands for the result of another run
            message = f"{name!r} of {run.id} never ran: {failure}"
        else:
            reason = reason_of(run.errors.get(root))
            message = f"{name!r} of {run.id} never ran: {function!r} before it failed{item or self._call(root)}: {reason}"
        facts = {field: getattr(failure, field) for field in ("attempt", "worker", "traceback")}
        error = _in_place_of(failure, UpstreamFailed(message, task=name, root=cause, **facts))
        error.__cause__ = failure
        return error

    def of_failed(self, at: int) -> TaskFailed:
        """Return the error of a failed task, with a traceback that leads into the user's function."""
        from agentflow.cluster.runs.process_errors import process_note
        from agentflow.observe.passed_batch_size import passed_batch_size
        from agentflow.serialization.own_type import with_own_type

        run = self._run
        failure = run.errors.get(at) or _UNKNOWN_FAILURE
        report, raised = failure.report, self._raised_in(failure)
        cause = error_from_report(report) if raised is None else raised.error
        # The message leaves out the attempt id: ids count across all runs, and would be mistaken for a retry count.
        where = f" on {failure.worker}" if failure.attempt >= 0 else ""
        details = f"\n\n{with_cell_names(report.traceback)}" if report.traceback and raised is None else ""
        function, item = self.subject(at, cause)
        error = TaskFailed(
            f"{function!r} of {run.id} failed{where}{item or self._call(at)}: {reason_of(failure)}{details}",
            task=run.ids[at],
            attempt=failure.attempt,
            worker=failure.worker,
            traceback=report.traceback,
        )
        offset = failed_item(cause)
        in_call = self._call(at, offset) if item and offset is not None else ""
        origin, at = self._origin(at)
        if cause is not None and origin is not run and origin.states[at] == StateCode.FAILED:
            cause.__cause__ = earlier = TaskErrors(self._source, origin).of_failed(at)
            error.args = (f"{run.id} lacks an input, because {earlier}",)
            error = _in_place_of(earlier, error)
        elif raised is not None:
            error = with_own_type(error, raised.error)
            if isinstance(error, SyntaxError):  # Python displays its `msg` in place of our message
                error.add_note(str(error))
            with_variables = raised.trace_with_variables()
            error.__traceback__ = with_variables or raised.trace
            if raised.trace is not None and with_variables is None:
                error.add_note(self._how_to_debug(at))
        if in_call:
            error.add_note(f"It failed{in_call}.")
        if origin is run and (note := process_note(run, at)):
            error.add_note(note)
        if origin is run and self._may_be_of_batch(at):
            error.add_note(_MAY_BE_OF_BATCH)
        stem = ParsedId(run.ids[at]).stem if origin is run else None
        if stem and (note := passed_batch_size(run.flow, run.ids, [stem])):
            error.add_note(note)
        error.__cause__ = cause
        return error

    def _raised_in(self, failure: TaskFailure) -> Raised | None:
        """Return a stored exception. The rows of a call read theirs once, since it may hold all their items."""
        if not failure.report.shared_call:
            return self._source.error_of(failure.attempt)
        attempt, raised = self._latest_shared
        if attempt != failure.stored_under:
            raised = self._source.error_of(failure.stored_under)
            self._latest_shared = failure.stored_under, raised
        return raised

    def _may_be_of_batch(self, at: int) -> bool:
        """Return whether a row may have failed together with others. Only the masters know which shared its call."""
        run = self._run
        if at not in run.errors or ParsedId(run.ids[at]).stem not in batch_sizes_in(run.flow):
            return False
        if run.errors[at].report.shared_call:
            return True
        neighbours = filter(None, map(run.errors.get, (at - 1, at + 1)))
        return reason_of(run.errors[at]) in map(reason_of, neighbours)

    def _call(self, at: int, offset: int | None = None) -> str:
        """Return the words for a failed task's call, or for that of an item of its chunk, if it has arguments."""
        # The errors of tasks and handlers reach the web page, which hides arguments.
        if current_task() is not None or current_agent.get() is not None:
            return ""
        call = self._descriptions.of(at) if offset is None else self._descriptions.of_item(at, offset)
        return f" in {call}" if call and not call.endswith("()") else ""

    def _origin(self, at: int) -> tuple[RunProgress, int]:
        """Return the run and the task whose function raised. A task may stand for the result of another run."""
        run = self._run
        while (output := run.flow.sources.get(run.ids[at])) is not None:
            earlier = self._source.progress_by_id(output.run)
            if earlier is None:  # it was released
                break
            run, at = earlier, earlier.find(output.task)
            at = self._root_of(run, at)
        return run, at

    def _how_to_debug(self, at: int) -> str:
        run, cluster = self._run, variable_of(self._source.cluster, "cluster")
        line = f"runs[{run.id!r}].rerun({run.ids[at]!r}, debug=True)"
        if self._first_item is not None:  # imap releases its runs
            line = "submit(function, item).wait().rerun(debug=True)"
        return f"To debug it with its variables: {cluster}.{line}"

    def subject(self, at: int, raised: BaseException | None) -> tuple[str, str]:
        """Return the name of a failed task, and the words for its item if that name does not identify it."""
        run, name = self._run, self._run.ids[at]
        parsed = ParsedId(name)
        whole, number = parsed.stem, parsed.index
        if whole is None or number is None:
            return name, ""
        if self._first_item is not None:
            return whole, f" at item {self._first_item + number}"
        if joiner_id(whole) not in run.position:
            return name, f" at {self._item(whole, number)}" if whole in run.flow.rows else ""
        chunks = [call.args[0] for call in self._source.submitted_calls(run, [item_id(whole, 0), name])]
        if not chunks:  # the calls were freed
            return whole, ""
        first, offset = number * len(chunks[0]), failed_item(raised)
        last = first + len(chunks[-1]) - 1
        if offset is None and first < last:  # the chunk timed out, or its process died
            return whole, f" between {self._item(whole, first)} and {self._item(whole, last)}"
        return whole, f" at {self._item(whole, first + (offset or 0))}"

    def _item(self, whole: TaskId, number: int) -> str:
        rows = self._run.flow.rows.get(whole)
        if rows is None:
            return f"item {number}"
        (label,) = rows.index[number : number + 1].tolist()  # which converts NumPy's scalars
        layout = self._run.flow.row_layout
        is_group = layout is not None and layout.labels is not None
        return f"{'group' if is_group else 'row'} {mask_urls(short_repr(label, 200))}"


def _in_place_of(earlier: TaskFailed, error: TaskFailed | UpstreamFailed) -> TaskFailed:
    """Return `error` with the class of an earlier failure, whose notes and traceback move to it to be shown last."""
    from agentflow.serialization.own_type import with_own_type

    made = with_own_type(error, earlier)
    for note in vars(earlier).pop("__notes__", ()):
        made.add_note(note)
    made.__traceback__, earlier.__traceback__ = earlier.__traceback__, None
    return made


def reason_of(failure: TaskFailure | None) -> str:
    """Return the type and message of a failure's exception."""
    report = (failure or _UNKNOWN_FAILURE).report
    return f"{report.type}: {report.message}" if report.message else report.type
