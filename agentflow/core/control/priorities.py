"""Changes the priorities of a run's tasks after its submission.

Invariant: a queued task keeps the time that it has waited, and a settled task keeps its priority.

The chosen tasks get exactly the new priority. What they still wait for inherits it, as at submission.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

import msgspec

from agentflow._util.graph_search import reachable
from agentflow.core.control.added_tasks import grafted_tasks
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
    # A worker orders what it has not started by the priority in the assignment, so that has to be made again.
    tables.recall(each for each, live in tables.live.items() if live.run is run and live.task in changed)
    if tables.directing:
        tables.changed[run.id] = run
    return len(changed)


def _with_parts(run: RunState, tasks: Iterable[int]) -> set[int]:
    """Return the unsettled ones among these tasks, the items of their maps, and the workflows that they returned."""
    gatherers, found, pending = set(run.gather_of.values()), set(), list(tasks)
    while pending:
        task = pending.pop()
        if task in found or run.state[task] in SETTLED:
            continue
        found.add(task)
        if task in gatherers:
            pending += run.dependencies[task]
        if task in run.grafts:
            pending += grafted_tasks(run, run.grafts[task])
    return found


def _upstream(run: RunState, tasks: Collection[int]) -> set[int]:
    """Return the other tasks for which these wait, directly or indirectly."""

    def awaited_by(task: int) -> list[int]:
        return [before for before in run.dependencies[task] if run.state[before] not in SETTLED]

    return reachable(tasks, awaited_by).difference(tasks)


def _set_priority(run: RunState, tasks: Iterable[int], priority: int) -> None:
    """Give tasks options with this priority. Tasks that shared their options still do."""
    options, option_of = owned(run.options), owned(run.option_of)
    positions = {each: at for at, each in enumerate(options)}
    variants = {at: at for at, each in enumerate(options) if each.priority == priority}

    def variant_of(at: int) -> int:
        if at not in variants:
            changed = msgspec.structs.replace(options[at], priority=priority)
            if changed not in positions:
                positions[changed] = len(options)
                options.append(changed)
                run.priority_variants += 1
            variants[at] = positions[changed]
        return variants[at]

    for task in tasks:
        option_of[task] = variant_of(option_of[task])
        run.lifted.pop(task, None)
        if task in run.item_options:
            run.item_options[task] = variant_of(run.item_options[task])
    run.options, run.option_of = options, option_of


def _inherit_again(run: RunState, tasks: set[int]) -> None:
    """Give each of these tasks the priority of its most urgent unsettled dependent, unless its own is higher."""
    for task in tasks:
        run.lifted.pop(task, None)
    pending = sorted({each for task in tasks for each in run.after(task) if run.state[each] not in SETTLED})
    while pending:
        priority = run.priority(task := pending.pop())
        for before in run.dependencies[task]:
            if before in tasks and run.priority(before) < priority:
                run.lifted[before] = priority
                pending.append(before)


def _records(run: RunState, changed: Mapping[int, int], at: float) -> tuple[PriorityChange, ...]:
    """Return the records of a change, given the former priority of each task in ascending order of tasks."""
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
