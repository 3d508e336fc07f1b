"""Finds the failure because of which a task never ran.

The masters record the first failure in time. Where a task takes several items of a map, a loop would have stopped at the
first failure in their order, so a reader waits for the earlier items and reports that one.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from agentflow.cluster.runs.run_items import items_of_dynamic_map
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.runs import StateCode
from agentflow.core.scheduling.handles import item_ids
from agentflow.core.task_ids import ParsedId
from agentflow.ids import RunId, TaskId


def recorded_root(run: RunProgress, at: int) -> int:
    """Return the root cause that the masters recorded for a task, or else the task itself."""
    return run.roots.get(at, at)


class RootCauses:
    """The root causes that one reader has found. `await_settled` waits for a task of a run."""

    def __init__(self, await_settled: Callable[[RunProgress, int], None]) -> None:
        self._await_settled = await_settled
        self._found: dict[tuple[RunId, int], int] = {}

    def of(self, run: RunProgress, at: int) -> int:
        """Return the failed or cancelled task because of which another never ran, or else that task itself."""
        skipped = []
        while (run.id, at) not in self._found and (root := run.roots.get(at)) is not None:
            skipped.append((run.id, at))
            at = self._failed_input(run, at, root)
        found = self._found.get((run.id, at), at)
        self._found.update(dict.fromkeys(skipped, found))
        return found

    def _failed_input(self, run: RunProgress, at: int, root: int) -> int:
        """Return the input that leads to `root`, unless an earlier item of the same map leads to a failure too."""
        inputs = _inputs_of(run, run.ids[at])
        cause = next((task for task in inputs if recorded_root(run, task) == root), None)
        if cause is None:  # the task belongs to a returned workflow, or has returned one
            return root
        whole = ParsedId(run.ids[cause]).stem  # a placeholder for an item has one too
        for task in inputs[: inputs.index(cause)] if whole else ():
            if ParsedId(run.ids[task]).stem == whole:
                self._await_settled(run, task)
                if run.states[task] == StateCode.FAILED or task in run.roots:
                    return task
        return cause


def _inputs_of(run: RunProgress, task: TaskId) -> Sequence[int]:
    """Return the items or chunks whose results a task joins, or else its dependencies as submitted."""
    flow, position = run.flow, run.position
    if task in flow.expansions:
        return items_of_dynamic_map(run, task)
    chunks = flow.maps.get(ParsedId(task).without_joiner)
    if chunks is not None and chunks.static:
        return run.find_all(item_ids(chunks))
    dependencies = flow.tasks[task].dependencies if task in flow.tasks else ()
    return [position[task] for task in dependencies if task in position]  # the workflow may have grown since
