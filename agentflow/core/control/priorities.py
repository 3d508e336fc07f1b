"""Changes the priorities of a run's tasks after its submission.

Invariant: a queued task keeps the time that it has waited, and a settled task keeps its priority.

The plane calls `reprioritize` for a client's command. The chosen tasks get exactly the new priority, as their own. The tasks
that they still wait for *inherit* it if it is higher than theirs, as at submission. A task's own priority is in its
options, and an inherited one is in `RunState.lifted`.

For example, `report` waits for `load`, and both are medium. Making `report` urgent lifts `load` to urgent. Making `report`
low afterwards returns `load` to medium.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

import msgspec

from agentflow._util.graph_search import reachable
from agentflow.core.control.added_tasks import grafted_tasks
from agentflow.core.control.commands import TaskOptions
from agentflow.core.control.runs import SETTLED, PriorityChange, RunState, owned
from agentflow.core.control.tables import Tables


def reprioritize(tables: Tables, run: RunState, priority: int, tasks: Iterable[int] | None) -> int:
    """Give some tasks a priority, or with None the whole run. Return the number of tasks whose priority changed."""
    if run.done:
        return 0
    chosen: Collection[int]
    if tasks is None:
        run.common_priority = priority
        chosen = [task for task, state in enumerate(run.state) if state not in SETTLED]
        upstream: set[int] = set()
    else:
        chosen = _with_parts(run, tasks)
        upstream = _upstream(run, chosen)
    before = {task: run.priority(task) for task in sorted([*chosen, *upstream])}
    _set_priority(run, sorted(chosen), priority)
    _inherit_again(run, upstream)
    changed = {task: old for task, old in before.items() if run.priority(task) != old}
    if not changed:
        return 0
    run.priority_changes += _records(run, changed, tables.at)
    tables.queue.change_lanes(run)
    # A worker sorts its unstarted attempts by the priority that they were assigned with, so they must be assigned again.
    tables.recall(each for each, live in tables.live.items() if live.run is run and live.task in changed)
    if tables.directing:
        tables.changed[run.id] = run
    return len(changed)


def _with_parts(run: RunState, tasks: Iterable[int]) -> set[int]:
    """Return the unsettled ones among these tasks, the items of their maps, and the workflows that they returned."""
    gatherers = set(run.gather_of.values())
    found: set[int] = set()
    pending = list(tasks)
    while pending:
        task = pending.pop()
        if task in found or run.state[task] in SETTLED:
            continue
        found.add(task)
        if task in gatherers:  # it collects the results of a map, so its dependencies are the items
            pending += run.dependencies[task]
        if task in run.grafts:  # it has returned a workflow
            pending += grafted_tasks(run, run.grafts[task])
    return found


def _upstream(run: RunState, tasks: Collection[int]) -> set[int]:
    """Return the other tasks for which these wait, directly or indirectly."""

    def awaited_by(task: int) -> list[int]:
        return [before for before in run.dependencies[task] if run.state[before] not in SETTLED]

    return reachable(tasks, awaited_by).difference(tasks)


def _set_priority(run: RunState, tasks: Iterable[int], priority: int) -> None:
    """Make this the own priority of some tasks, and of the items that their maps will add."""
    options = owned(run.options)
    option_of = owned(run.option_of)
    count_before = len(options)
    variants = _Variants(options, priority)
    for task in tasks:
        option_of[task] = variants.index_for(option_of[task])
        run.lifted.pop(task, None)
        if task in run.item_options:
            run.item_options[task] = variants.index_for(run.item_options[task])
    run.priority_variants += len(options) - count_before
    run.options = options
    run.option_of = option_of


class _Variants:
    """Finds or appends, in a run's list of options, the *variants* that differ from others only by having this priority.

    Tasks refer to their options by index. Those that shared their options before a change share the variant after it.
    """

    def __init__(self, options: list[TaskOptions], priority: int) -> None:
        self._options = options
        self._priority = priority
        self._index_of = {each: index for index, each in enumerate(options)}
        self._variant_of = {index: index for index, each in enumerate(options) if each.priority == priority}

    def index_for(self, original: int) -> int:
        """Return the index of the variant of the options at index `original`."""
        if original not in self._variant_of:
            variant = msgspec.structs.replace(self._options[original], priority=self._priority)
            if variant not in self._index_of:
                self._index_of[variant] = len(self._options)
                self._options.append(variant)
            self._variant_of[original] = self._index_of[variant]
        return self._variant_of[original]


def _inherit_again(run: RunState, tasks: set[int]) -> None:
    """Give each of these tasks the priority of its most urgent unsettled dependent, unless its own is higher."""
    for task in tasks:
        run.lifted.pop(task, None)
    pending = sorted({each for task in tasks for each in run.after(task) if run.state[each] not in SETTLED})
    while pending:
        task = pending.pop()
        priority = run.priority(task)
        for before in run.dependencies[task]:
            if before in tasks and run.priority(before) < priority:
                run.lifted[before] = priority
                pending.append(before)


def _records(run: RunState, changed: Mapping[int, int], at: float) -> tuple[PriorityChange, ...]:
    """Return a record for each pair of old and new priority. `changed` has the old ones, sorted by task.

    A record lists its tasks as the start and stop of each range: tasks 3, 4, 5 and 9 have the bounds (3, 6, 9, 10).
    """
    found: dict[tuple[int, int], list[int]] = {}
    for task, before in changed.items():
        bounds = found.setdefault((before, run.priority(task)), [])
        if bounds and bounds[-1] == task:
            bounds[-1] += 1
        else:
            bounds += (task, task + 1)
    return tuple(
        PriorityChange(at, before, after, tuple(bounds)) for (before, after), bounds in found.items()
    )
