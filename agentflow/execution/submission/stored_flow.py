"""Pickles a workflow and its calls compactly, so that another kernel can attach to the run.

Functions and arguments are stored only once, in the call table. The rest of the workflow is stored next to
them, with the marks of its code that `reuse=` compares. Handles in the calls are pickled without their
workflow, which would otherwise bring all functions and arguments along a second time.

Stored payloads refer to `_handle` by name, so it must not be renamed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

import msgspec

from agentflow.core.scheduling import Call, MapHandle, TaskHandle, Workflow, substitute
from agentflow.core.scheduling.handles import RunOutput, item_ids
from agentflow.core.scheduling.workflow import outline
from agentflow.execution.submission.marks import CodeMarks
from agentflow.ids import TaskId
from agentflow.objects.base import Reference
from agentflow.serialization.pickling import dumps, unpack


def pack_flow(flow: Workflow, marks: CodeMarks | None) -> bytes:
    """Pickle a workflow without its calls."""
    made = outline(flow)
    if flow.rows:
        made.rows, made.row_layout = flow.rows, flow.row_layout
    made.sources = {task: RunOutput(None, output.run, output.task) for task, output in flow.sources.items()}
    for handle in made.maps.values():
        ids = item_ids(handle)
        handle._items = by_columns(tuple, TaskHandle, [made] * len(ids), ids)  # type: ignore[assignment]
    return dumps((made, marks))


def unpack_flow(
    data: bytes, call_of: Callable[[TaskId], Call | None], home: object
) -> tuple[Workflow, CodeMarks | None]:
    """Rebuild a workflow with its calls, and return it with the marks of its code.

    Parameters
    ----------
    data : bytes
        The output of `pack_flow`.
    call_of : callable
        Returns a task's call as it was submitted.
    home : object
        The cluster that holds the other runs whose results the workflow uses.
    """
    flow, marks = unpack(data)

    def own(handle: TaskHandle | MapHandle) -> TaskHandle | MapHandle:
        return flow.maps[handle.id] if isinstance(handle, MapHandle) else TaskHandle(flow, handle.id)

    def owned(call: Call) -> Call:
        if not call.has_handles:
            return call
        args, kwargs = substitute(call.args, own), substitute(call.kwargs, own)
        return msgspec.structs.replace(call, args=args, kwargs=kwargs)

    flow.sources = {task: RunOutput(home, output.run, output.task) for task, output in flow.sources.items()}
    calls = {task: call_of(task) for task in flow.tasks if task not in flow.sources}
    flow.calls = {task: owned(call) for task, call in calls.items() if call is not None}
    return flow, marks


def by_columns(
    into: Callable[[Iterable[Any]], Any], make: Callable[..., Any], *columns: Sequence[Any]
) -> Reference:
    """Pickle many objects of one class column by column. The result unpickles as `into(map(make, *columns))`.

    Pickling objects one by one runs the pickler's Python code for each, and takes five times as long. The
    reader does not need this function.

    Examples
    --------
    >>> import pickle
    >>> pickle.loads(pickle.dumps(by_columns(list, complex, [1, 2], [3, 4])))
    [(1+3j), (2+4j)]
    """
    return Reference(into, Reference(map, make, *columns))


_NO_WORKFLOW: Final = Workflow("calls of a run")
"""The empty workflow that unpickled handles belong to."""


class SentHandles:
    """Replaces handles by placeholders for pickling, using one placeholder per handle.

    It belongs to the thread that pickles.
    """

    def __init__(self) -> None:
        self._made: dict[tuple[type, TaskId], Reference] = {}

    def replace_in(self, calls: list[Call | None]) -> list[Call | None]:
        """Return the calls with their handles replaced by placeholders."""
        return [call if call is None or not call.has_handles else self._replaced(call) for call in calls]

    def _replaced(self, call: Call) -> Call:
        args, kwargs = substitute(call.args, self._placeholder), substitute(call.kwargs, self._placeholder)
        return msgspec.structs.replace(call, args=args, kwargs=kwargs)

    def _placeholder(self, handle: TaskHandle | MapHandle) -> Reference:
        key = type(handle), handle.id
        made = self._made.get(key)
        if made is None:
            items, source = None, None
            if isinstance(handle, MapHandle):
                items = item_ids(handle)
                source = None if handle.source is None else self._placeholder(handle.source)
            made = self._made[key] = Reference(_handle, handle.id, items, source)
        return made


def _handle(
    task: TaskId, items: tuple[TaskId, ...] | None, source: TaskHandle | MapHandle | None
) -> TaskHandle | MapHandle:
    if items is None:
        return TaskHandle(_NO_WORKFLOW, task)
    return MapHandle(_NO_WORKFLOW, task, items, source)
