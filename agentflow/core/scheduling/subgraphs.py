"""Cuts one task and all that it depends on out of a workflow, for `cluster.submit(flow["daily"])`.

Invariant: a task computes the same in such a *subgraph* as in the whole workflow. Two things depend on the tasks that were
left out: the position of a map's item, which chooses its `task_seed=` stream, and the number of a call among equal ones,
which is part of its key in the cache. `all_item_ids` and `whole_of` give access to them.
"""

from __future__ import annotations

from typing import Any, cast

from agentflow._util.graph_search import reachable
from agentflow.core.scheduling.handles import Handle, MapHandle, TaskHandle, item_ids
from agentflow.core.scheduling.task_options import Tasks, ids_of
from agentflow.core.scheduling.workflow import Workflow, call_in, calls_in, with_stored_calls
from agentflow.ids import TaskId


def resolve_handle(work: Any) -> Any:
    """Return the subgraph of a handle, and any other work unchanged."""
    return subgraph_of(work) if isinstance(work, TaskHandle | MapHandle) else work


def subgraph_of(handle: Handle) -> Workflow:
    """Return a workflow that ends in a task or map, and otherwise has only its direct and indirect dependencies.

    Examples
    --------
    >>> flow = Workflow("reports")
    >>> rows = flow.map(abs, [1, -2])
    >>> _ = flow.add(print, flow.add(str, rows[1], id="daily"))
    >>> list(subgraph_of(flow["daily"]))
    ['abs[1]', 'daily']
    """
    whole = cast("Workflow", handle.flow)
    ids, dependencies, _ = whole.parts()
    needs_of = dict(zip(ids, dependencies, strict=True))
    # A dependency that does not exist is reported when the subgraph is submitted.
    needed = reachable(ids_of([handle]), lambda task: needs_of.get(task, ()))
    tasks = [task for task in ids if task in needed]
    all_are_calls = len(calls_in(whole)) == len(ids)
    calls = {task: call_in(whole, task) for task in tasks if all_are_calls or task in whole.calls}
    made = with_stored_calls(whole, calls)
    made._nodes = {task: whole._nodes[task] for task in tasks}
    made.tasks = Tasks(made._nodes, made._search, made._draw_anew)
    made.sources = {task: output for task, output in whole.sources.items() if task in needed}
    made.expansions = {task: source for task, source in made.expansions.items() if task in needed}
    _cut_maps(made, needed)
    whole_maps = made.maps.keys() - made._cut_maps.keys()
    made.rows = {stem: rows for stem, rows in whole.rows.items() if stem in whole_maps}
    made._target, made._whole = handle.id, whole_of(whole)
    return made


def _cut_maps(flow: Workflow, needed: set[TaskId]) -> None:
    """Reduce the maps to their needed items. An empty map stays, since no dependency shows who takes it."""
    maps, cut = {}, {}
    for stem, handle in flow.maps.items():
        items = item_ids(handle)
        kept = [task for task in items if task in needed]
        if stem in needed or (handle.static and len(kept) == len(items)):
            maps[stem] = handle
        elif kept:
            maps[stem], cut[stem] = MapHandle(flow, stem, kept), all_item_ids(flow, stem)
    flow.maps, flow._cut_maps = maps, {**flow._cut_maps, **cut}
    flow._batch_sizes = {stem: size for stem, size in flow._batch_sizes.items() if stem in maps}


def target_of(flow: Workflow) -> TaskId | None:
    """Return the task or map in which a subgraph ends, and None for any other workflow."""
    return flow._target


def whole_of(flow: Workflow) -> Workflow:
    """Return the workflow that a subgraph was cut from, or else the workflow itself. A stored run has only the latter."""
    return flow._whole or flow


def all_item_ids(flow: Workflow, stem: TaskId) -> tuple[TaskId, ...]:
    """Return the ids of a map's tasks, including those that a subgraph has left out."""
    return flow._cut_maps.get(stem) or item_ids(flow.maps[stem])
