"""Names the function of each task, and adds up the time that each function took."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec

from agentflow.core.control.runs import RunState
from agentflow.core.scheduling import Call, Workflow
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.scheduling.workflow import calls_in
from agentflow.core.task_ids import ParsedId
from agentflow.ids import TaskId
from agentflow.observe.status.statuses import AttemptStatus

_UNINFORMATIVE: Final = frozenset({"lambda", "sleep"})
"""Functions whose names say less about a task than its id does."""

_FIRST_WORD: Final = re.compile(r"\w+(?:\.\w+)*")
_NUMBER: Final = re.compile(r"\[\d+\]|(?:^|[\W_])(?:ID)?\d+(?![^\W_])|(?<!\d)\d+(?=\[|$)")
"""An index, a number between separators, or a number at the end."""


def recorded_functions(run: RunState, flow: Workflow) -> dict[TaskId, str]:
    """Return the masters' names for the functions of tasks that have no call in `flow`. Call it on the loop."""
    calls = _calls_for_names(flow)
    names = {
        task: name for at, task in enumerate(run.ids) if task not in calls and (name := run.function_name(at))
    }
    return names | {run.ids[at]: "" for pair in run.gather_of.items() for at in pair}


def _calls_for_names(flow: Workflow) -> Mapping[TaskId, Call]:
    # Showing a large map must not create a call for each of its items.
    calls = calls_in(flow)
    return dict.fromkeys(flow, calls.shared) if type(calls) is CallColumns else flow.calls


def function_names(
    flow: Workflow, ids: Iterable[TaskId], recorded: Mapping[TaskId, str] = {}
) -> tuple[str, ...]:
    """Return the name of each task's function.

    If neither the workflow nor `recorded` has it, the id without its numbers stands in, or only its first word if no
    other task shares it. The name is empty for the two tasks that list and gather the items of a map.

    Examples
    --------
    >>> flow = Workflow("etl")
    >>> _ = flow.add(abs, -1, id="first"), flow.add(lambda: 0, id="load 2024")
    >>> function_names(flow, flow)
    ('abs', 'load')
    """
    names: dict[int, str] = {}
    calls = _calls_for_names(flow)

    def name(task: TaskId) -> str | None:
        if flow.expansions and ParsedId(task).without_expander in flow.expansions:
            return ""
        call = calls.get(task)
        if call is None:
            found = recorded.get(task)
        else:
            found = names.get(id(call.fn)) or names.setdefault(id(call.fn), name_of(call.fn))
        return None if found in _UNINFORMATIVE else found

    known = {task: name(task) for task in ids}
    # The tasks of a workflow that a task returned are called "parent/child".
    stems = {
        task: without_numbers(task if task in flow else ParsedId(ParsedId(task).without_expander).name)
        for task, found in known.items()
        if found is None
    }
    uses = Counter(stems.values())
    for task, stem in stems.items():
        if uses[stem] == 1 and (word := _FIRST_WORD.search(stem)):
            stems[task] = word[0]
    return tuple(stems[task] if found is None else found for task, found in known.items())


def without_numbers(task: TaskId) -> str:
    """Return what the ids of one step have in common.

    Examples
    --------
    >>> [without_numbers(task) for task in ("read-2[7]", "mAdd_ID0018", "day 3 to s3 bucket", "t12", "12")]
    ['read', 'mAdd', 'day to s3 bucket', 't', 'task']
    """
    return _NUMBER.sub("", task).lstrip(" -_.:/") or "task"


class FunctionTime(msgspec.Struct):
    """The attempts at the tasks of one function, including those that failed or are still running."""

    name: str
    attempts: int = 0
    total_s: float = 0.0
    longest_s: float = 0.0
    cpu_s: float = 0.0
    peak_memory_bytes: int = 0

    @property
    def mean_s(self) -> float:
        """The average duration of an attempt."""
        return self.total_s / self.attempts


def time_by_function(
    functions: Sequence[str], tries: Iterable[AttemptStatus], now: float
) -> list[FunctionTime]:
    """Add up the attempts of each function. The one that took longest comes first.

    Examples
    --------
    >>> tries = [AttemptStatus(0, 1, "w", "COMPLETED", 0.0, 1.0), AttemptStatus(1, 1, "w", "RUNNING", 1.0)]
    >>> [(each.name, each.total_s) for each in time_by_function(["load", "fit"], tries, now=4.0)]
    [('fit', 3.0), ('load', 1.0)]
    """
    found: dict[str, FunctionTime] = {}
    for each in tries:
        if each.task < len(functions) and (name := functions[each.task]):
            sums = found.get(name) or found.setdefault(name, FunctionTime(name))
            took = each.seconds(now)
            sums.attempts += 1
            sums.total_s += took
            sums.longest_s = max(sums.longest_s, took)
            sums.cpu_s += each.cpu_s
            if each.peak_memory_bytes:
                sums.peak_memory_bytes = max(sums.peak_memory_bytes, each.peak_memory_bytes)
    return sorted(found.values(), key=lambda sums: -sums.total_s)
