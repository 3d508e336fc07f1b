"""Implements `Run.table`: finds the inputs and the outcome of each row, without waiting for any task."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, TypeAlias

from agentflow.cluster.runs.results import ResultReader, ResultSource
from agentflow.cluster.runs.run_items import final_map, items_of_dynamic_map, items_of_run
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.cluster.runs.task_errors import TaskErrors, reason_of
from agentflow.cluster.submitting.submit import Spread, positional_names
from agentflow.core.control.runs import SETTLED, StateCode
from agentflow.core.scheduling import Call, MapHandle, substitute
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.handles import item_ids
from agentflow.core.task_ids import expander_id, joiner_id
from agentflow.errors import AgentflowError
from agentflow.execution.reach.wrappers import Wrapper
from agentflow.execution.submission.batches import InBatches, ItemResult, outcomes_in
from agentflow.ids import TaskId
from agentflow.objects.base import UNREAD
from agentflow.objects.copying import CopyContext
from agentflow.observe.tables.layout import Layout
from agentflow.observe.tables.tidy import exact_column, tidy_table

if TYPE_CHECKING:
    import pandas as pd


_Outcomes: TypeAlias = tuple[list[Any], list[str | None]]
"""The result of each row, and the text of each row's error."""


def table_of(source: ResultSource, run: RunProgress, task: TaskId | None) -> pd.DataFrame:
    """Return the table of a map or a task. By default that is the run's only final map, or else every task."""
    maps, reader = run.flow.maps, _RowReader(source, run)
    if task is None and (final := final_map(run)) is not None:
        task = final.id
    if task is None:
        inputs, outcomes = reader.of_tasks([run.ids[at] for at in items_of_run(run)])
    elif task not in maps:
        inputs, outcomes = reader.of_tasks([run.ids[run.find(task)]])
    elif maps[task].static:
        inputs, outcomes = reader.of_map(maps[task])
        layout: Layout | None = run.flow.row_layout
        if layout is not None and task in run.flow.rows and len(inputs) == len(run.flow.rows[task]):
            return layout.table(inputs, *outcomes)
    else:
        inputs, outcomes = reader.of_dynamic_map(task)
    return tidy_table(inputs, *outcomes)


class _RowReader:
    """Reads the inputs and outcomes of a run's rows. The inputs are copies, which the caller may modify.

    It belongs to the calling thread.
    """

    def __init__(self, source: ResultSource, run: RunProgress) -> None:
        self._source = source
        self._run = run
        self._results = ResultReader(source, run, waits=False)

    def of_tasks(self, tasks: Sequence[TaskId]) -> tuple[pd.DataFrame, _Outcomes]:
        """Return a row for each task. The arguments are its inputs if all tasks call the same function."""
        import pandas as pd

        calls = self._calls(tasks)
        is_one_function = all(call.fn is calls[0].fn for call in calls)
        inputs = _inputs(calls if is_one_function else [], len(tasks))
        return inputs.set_axis(pd.Index(list(tasks), name="task")), self._outcomes(tasks)

    def of_map(self, handle: MapHandle) -> tuple[pd.DataFrame, _Outcomes]:
        """Return a row for each item of a map over existing items, which may be in chunks."""
        tasks, rows = item_ids(handle), self._run.flow.rows.get(handle.id)
        is_chunked = len(tasks) < len(self._run.ids) and joiner_id(handle.id) in self._run.position
        has_inputs = rows is not None and (len(rows.columns) > 0 or self._run.flow.row_layout is not None)
        calls = self._calls(tasks) if is_chunked or not has_inputs else []
        if not is_chunked:
            outcomes = self._outcomes(tasks)
        elif (joined := self._outcome(joiner_id(handle.id))[0]) is not None:
            outcomes = list(joined), [None] * len(joined)
        elif calls or not tasks:
            sizes = [len(call.args[0]) for call in calls]
            pairs = list(itertools.chain.from_iterable(map(self._outcomes_of_chunk, tasks, sizes)))
            outcomes = [value for value, _ in pairs], [error for _, error in pairs]
        else:  # which rows a chunk had is known only from its call
            return self.of_tasks(tasks)
        if has_inputs:
            return CopyContext().copy_all(rows), outcomes
        inputs = _items_as_frame(calls, len(outcomes[0]))
        # The map stopped at its shortest iterable, which may be shorter than the Series.
        return inputs if rows is None else inputs.set_axis(rows.index[: len(inputs)]), outcomes

    def of_dynamic_map(self, task: TaskId) -> tuple[pd.DataFrame, _Outcomes]:
        """Return a row for each item of a map over another task's result; none until that result exists."""
        tasks = [self._run.ids[at] for at in items_of_dynamic_map(self._run, task)]
        gathered, error = self._outcome(task)
        if error is not None and not tasks:
            return self.of_tasks([task])
        outcomes: _Outcomes = (
            self._outcomes(tasks) if gathered is None else (gathered, [None] * len(gathered))
        )
        items, call = self._outcome(expander_id(task))[0], self._run.flow.calls.get(task)
        if items is None:  # the items followed those of another map one by one, and were never listed
            items = self._outcome(self._run.flow.expansions[task].id)[0]
        are_known = isinstance(items, list) and len(items) == len(outcomes[0])
        calls = [Call(call.fn, (item,)) for item in items] if call is not None and are_known else []
        return _inputs(calls, len(outcomes[0])), outcomes

    def _calls(self, tasks: Sequence[TaskId]) -> Sequence[Call]:
        """Return the calls of all these tasks, or none if some have no call or the calls were freed."""
        calls = self._source.submitted_calls(self._run, tasks)
        return calls if len(calls) == len(tasks) else []

    def _outcomes(self, tasks: Sequence[TaskId]) -> _Outcomes:
        positions = self._run.find_all(tuple(tasks))
        values = self._results.read_small(positions)
        errors: list[str | None] = [None] * len(values)
        for row in [row for row, value in enumerate(values) if value is UNREAD]:
            values[row], errors[row] = self._outcome_at(positions[row])
        return values, errors

    def _outcome(self, task: TaskId) -> ItemResult:
        (value,), (error,) = self._outcomes([task])
        return value, error

    def _outcome_at(self, at: int) -> ItemResult:
        run = self._run
        with run.changed:  # an update sets the state of a task before its error
            state, failure = run.states[at], run.errors.get(at)
        if state == StateCode.FAILED:
            return None, reason_of(failure)
        if state not in SETTLED:
            return None, None if run.lost is None else _text_of(run.lost)
        try:
            return self._results.read(at), None
        except AgentflowError as error:
            is_being_recomputed = run.states[at] not in SETTLED
            return None, None if is_being_recomputed else _text_of(error)

    def _outcomes_of_chunk(self, task: TaskId, size: int) -> list[ItemResult]:
        at = self._run.position[task]
        values, error = self._outcome(task)
        if values is not None:
            return [(value, None) for value in values]
        failure = self._run.errors.get(at) if self._run.states[at] == StateCode.FAILED else None
        raised = None if failure is None else self._source.error_of(failure.attempt)
        if raised is not None and (outcomes := outcomes_in(raised.error)) is not None:
            return outcomes
        if failure is not None:
            _, item = TaskErrors(self._source, self._run).subject(
                at, None if raised is None else raised.error
            )
            error = f"{error} (its chunk failed{item})"
        return [(None, error)] * size


def _text_of(error: AgentflowError) -> str:
    return f"{type(error).__name__}: {error}"


def _items_as_frame(calls: Sequence[Call], count: int) -> pd.DataFrame:
    """Return the items of a map, under the names of the function's parameters."""
    if type(calls) is CallColumns and not isinstance(fn := calls.shared.fn, Wrapper):
        return _frame({positional_names(fn, 1)[0]: calls.columns[0]}, count)
    return _inputs(list(_item_calls(calls)), count)


def _item_calls(calls: Sequence[Call]) -> Iterator[Call]:
    """Yield the user's call for each item of a map, without the arguments that all items share."""
    for call in calls:
        if len(call.args) == 1 and not (call.kwargs or isinstance(call.fn, Wrapper)):
            yield call
            continue
        fn, items = (call.fn.fn, call.args[0]) if isinstance(call.fn, InBatches) else (call.fn, call.args[:1])
        for item in items:
            args = item if isinstance(fn, Spread) else (item,)
            yield Call(fn, args, {}, call.has_handles)


def _inputs(calls: Sequence[Call], count: int) -> pd.DataFrame:
    """Return the arguments of calls of one function, by parameter. The id of a task stands for its result."""
    width = max((len(call.args) for call in calls), default=0)
    columns: dict[str, list[Any]] = {}
    names = positional_names(calls[0].fn, width) if calls else []
    is_regular = not any(len(call.args) != width or call.kwargs or call.has_handles for call in calls)
    if is_regular:
        columns = {name: [call.args[at] for call in calls] for at, name in enumerate(names)}
    for at, call in enumerate(() if is_regular else calls):
        for name, value in (*zip(names, call.args, strict=False), *call.kwargs.items()):
            if name not in columns:
                columns[name] = [None] * count
            columns[name][at] = substitute(value, lambda handle: handle.id) if call.has_handles else value
    return _frame(columns, count)


def _frame(columns: dict[str, list[Any]], count: int) -> pd.DataFrame:
    import pandas as pd

    copier = CopyContext()
    copier.one_shots = []
    copies = {name: exact_column(copier.copy_all(values)) for name, values in columns.items()}
    return pd.DataFrame(copies, index=pd.RangeIndex(count))
