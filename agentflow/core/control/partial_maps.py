"""Lets a task read the items of a dynamic map whose list of results was never made.

One item without a result skips the map's gatherer. A reader with a trigger rule, and any reader of a map with
`return_exceptions=True`, then depends on the items too, as the reader of a static map does from the start. Its rule counts
them, and its worker builds the list from them. While no item fails, a reader has only the gatherer, and costs nothing.

Invariant: after `recount`, a task has the items of a map among its dependencies if and only if it `reads_items` of it.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from agentflow.core.control.commands import TaskKind
from agentflow.core.control.runs import GATHERS, SETTLED, RunState, StateCode, owned


def is_partial_map(run: RunState, task: int) -> bool:
    """Return whether a task is the gatherer of a map that has items, and has settled without their list."""
    if not run.rules.has_partial_maps or run.kind(task) not in GATHERS:
        return False
    has_no_list = run.state[task] in SETTLED and run.state[task] != StateCode.COMPLETED
    return has_no_list and len(run.dependencies[task]) > 1


def reads_items(run: RunState, task: int, gather: int) -> bool:
    """Return whether a task takes the items of one of its dependencies in place of their list."""
    if not is_partial_map(run, gather):
        return False
    if run.kind(task) is TaskKind.ITEM and run.option(task).only_awaits_maps:
        return False  # its expander has counted them, and each item would cost as much as the whole other map
    rule = run.option(task).when
    if task in run.grafts and gather in run.grafts[task].ends:
        rule = "all_success"  # its own rule was for the call that returned the workflow
    return rule != "always" and (rule != "all_success" or run.option(gather).returns_error)


def items_among(run: RunState, needs: Sequence[int]) -> dict[int, list[int]]:
    """Return the items that a task has among its dependencies because it `reads_items`, by their gatherers."""
    gathers = {each for each in needs if run.kind(each) in GATHERS}
    found: dict[int, list[int]] = {}
    for each in needs if gathers else ():
        if each in run.item_of and (gather := run.gather_of[run.item_of[each][0]]) in gathers:
            found.setdefault(gather, []).append(each)
    return found


def update_item_dependencies(run: RunState, task: int) -> None:
    """Make an unsettled task depend on the items that it reads now, and on no others. Its counts are then out of date."""
    before = run.dependencies[task]
    graft = run.grafts.get(task)
    # The final tasks of a returned workflow must stay at the end.
    own_count = len(before) - (len(graft.ends) if graft else 0)
    own, ends = _with_items(run, task, before[:own_count]), _with_items(run, task, before[own_count:])
    if own + ends == before:
        return
    if graft:
        run.grafts[task] = msgspec.structs.replace(graft, ends=ends)
    is_counted = bool(run.needed and run.inputs(task))
    old, new = set(before), {*own, *ends}
    for item in sorted(old ^ new):
        if item in new:
            run.later[item].append(task)
        else:
            run.later[item].remove(task)
        if is_counted:
            run.needed[item] += 1 if item in new else -1
    dependencies = run.dependencies = owned(run.dependencies)
    dependencies[task] = own + ends


def without_items(run: RunState, needs: tuple[int, ...]) -> tuple[int, ...]:
    """Return some dependencies without the `items_among` them."""
    items = {item for of_map in items_among(run, needs).values() for item in of_map}
    return tuple(each for each in needs if each not in items)


def _with_items(run: RunState, task: int, needs: tuple[int, ...]) -> tuple[int, ...]:
    others = without_items(run, needs)
    gathers = [each for each in others if reads_items(run, task, each)]
    return (*others, *(item for gather in gathers for item in run.dependencies[gather][1:]))
