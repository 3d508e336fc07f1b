"""A workflow as it lies beside its calls, so that another kernel can have the run again.

Law: functions and arguments are stored once, with the calls. What is here is the rest of the workflow, and the marks of its
code, which `reuse=` compares.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from agentflow.core.scheduling import Call, MapHandle, TaskHandle, Workflow, substitute
from agentflow.core.scheduling.handles import RunOutput
from agentflow.core.scheduling.workflow import outline
from agentflow.execution.columns import Columns
from agentflow.execution.unchanged import CodeMarks
from agentflow.executors.pickling import dumps, unpack
from agentflow.ids import TaskId

__all__ = ["pack_flow", "unpack_flow"]


def pack_flow(flow: Workflow, marks: CodeMarks | None) -> bytes:
    """Return a workflow without its calls as bytes."""
    made = outline(flow)
    made.sources = {task: RunOutput(None, each.run, each.task) for task, each in flow.sources.items()}
    for handle in made.maps.values():
        ids = [each.id for each in handle._items]
        handle._items = Columns(tuple, TaskHandle, [made] * len(ids), ids)  # type: ignore[assignment]
    return dumps((made, marks))


def unpack_flow(
    data: bytes, call_of: Callable[[TaskId], Call | None], home: object
) -> tuple[Workflow, CodeMarks | None]:
    """Return the workflow with its calls, and the marks of its code.

    Parameters
    ----------
    data : bytes
        What `pack_flow` returned.
    call_of : callable
        Gives a task's call as it was submitted.
    home : object
        The cluster that has the runs whose results it takes.
    """
    flow, marks = unpack(data)

    def own(handle: TaskHandle | MapHandle) -> TaskHandle | MapHandle:
        return flow.maps[handle.id] if isinstance(handle, MapHandle) else TaskHandle(flow, handle.id)

    def owned(call: Call) -> Call:
        if not call.has_handles:
            return call
        args, kwargs = substitute(call.args, own), substitute(call.kwargs, own)
        return msgspec.structs.replace(call, args=args, kwargs=kwargs)

    flow.sources = {task: RunOutput(home, each.run, each.task) for task, each in flow.sources.items()}
    calls = {task: call_of(task) for task in flow.tasks if task not in flow.sources}
    flow.calls = {task: owned(call) for task, call in calls.items() if call is not None}
    return flow, marks
