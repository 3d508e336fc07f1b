"""Numbers the equal calls of a job and the handles of a call, so that no key depends on the id of a task."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from agentflow.core.scheduling import Call, MapHandle, TaskHandle, Workflow, substitute
from agentflow.execution.fingerprints.value_hash import digest_of
from agentflow.ids import TaskId

ITEM_ID: Final = "item"
"""The id of the handle that stands for the item of a dynamic map."""

_INPUTS: Final = Workflow("inputs")
"""The workflow of the numbered handles that replace those of a call."""


class TaskCall(NamedTuple):
    """A task and its call from `number_inputs`, with the label of its `task_seed=` or `batch_size=`."""

    task: TaskId
    call: Call
    takes: tuple[TaskId, ...] = ()
    before: tuple[TaskId, ...] = ()
    source: TaskId | None = None
    seed: bytes = b""


class CallNumbers:
    """Numbers the calls of one workflow that are equal and depend on equal calls. The thread that made it owns it.

    `number` is a method of `Repeats`.
    """

    def __init__(self, number: Callable[[bytes], int]) -> None:
        self._number = number
        self.lineages: dict[TaskId | None, bytes] = {}
        """Identifies the call of each task together with all that it depends on."""

    def add(
        self,
        task: TaskId,
        identity: bytes,
        takes: tuple[TaskId, ...],
        before: tuple[TaskId, ...],
        source: TaskId | None,
    ) -> tuple[int, tuple[TaskId, ...]]:
        """Return a task's number and the tasks that it only waits for, given its dependencies and a map's source."""
        after: tuple[TaskId, ...] = ()
        lineage = identity
        if before:
            after = tuple(itertools.filterfalse({*takes, source}.__contains__, before))
            parents = [self.lineages.get(parent, parent) for parent in (*takes, *after, source)]
            lineage = digest_of(lineage, parents)
        self.lineages[task] = lineage
        return self._number(lineage), after


def number_inputs(call: Call, *, is_map: bool) -> tuple[Call, tuple[TaskId, ...]]:
    """Replace the handles of a call by numbered ones. Return it, and the tasks in the order of their numbers."""
    (args, kwargs), tasks = number_handles((call.args[is_map:], call.kwargs))
    item = (TaskHandle(_INPUTS, ITEM_ID),) if is_map else ()
    return Call(call.fn, (*item, *args), kwargs), tasks


def number_handles(value: Any) -> tuple[Any, tuple[TaskId, ...]]:
    """Do the same for any value."""
    numbered: dict[TaskId, TaskHandle] = {}

    def number(handle: TaskHandle | MapHandle) -> Any:
        if isinstance(handle, MapHandle) and handle.static:
            return [number(item) for item in handle]
        return numbered.setdefault(handle.id, TaskHandle(_INPUTS, str(len(numbered))))

    return substitute(value, number), tuple(numbered)
