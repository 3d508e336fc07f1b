"""A run that another kernel submitted: its workflow lies beside its calls, the rest the masters know.

Law: a run whose calls are gone, or cannot be read here, is a run all the same: its tasks and results are there.
"""

from __future__ import annotations

from agentflow.cluster.run import Run
from agentflow.cluster.run_progress import Home
from agentflow.core.control.runs import RunState
from agentflow.core.scheduling import Workflow
from agentflow.errors import ObjectLost, Unpicklable
from agentflow.execution.compile import CallTable
from agentflow.execution.stored_flow import unpack_flow
from agentflow.objects import ObjectStore

__all__ = ["read_run"]


def read_run(objects: ObjectStore, state: RunState, home: Home) -> Run:
    """Make a run from what was stored when it was submitted.

    Parameters
    ----------
    objects : ObjectStore
        The cluster's store.
    state : RunState
        The masters' tables of the run.
    home : Home
        The cluster, as this process has it. It has yet to ask how the run goes on: the new one has heard nothing.
    """
    try:
        table: CallTable = objects.get(("payload", state.payload))
    except (ObjectLost, Unpicklable):
        # The workers need the functions. Without them, one can see the run here and have its results.
        return _bare_run(state, home)
    if not isinstance(table.about, bytes):
        return _bare_run(state, home)
    try:
        flow, marks = unpack_flow(table.about, table.call_of, home)
    except Unpicklable:
        return _bare_run(state, home)
    run = Run(state.id, flow, tuple(table.position), state.key, home, tuple(table.ends))
    run.marks = marks
    return run


def _bare_run(state: RunState, home: Home) -> Run:
    """Make a run whose workflow has the masters' tasks and no functions."""
    ids = state.ids
    before = [[ids[each] for each in needs] for needs in state.dependencies]
    flow = Workflow(state.name, zip(ids, before, strict=True))
    flow.origin = state.origin
    needed = {task for needs in before for task in needs}
    return Run(state.id, flow, tuple(ids), state.key, home, tuple(task for task in ids if task not in needed))
