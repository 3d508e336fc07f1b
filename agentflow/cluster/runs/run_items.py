"""Defines the items of a run: the tasks that `len`, `as_completed`, `results` and `table` report.

A run also has tasks that the user did not write. They import the result of another run, list the items of a map, or
join its results. A run that consists of one map has that map's calls as its items, and nothing else.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence

from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.runs import SETTLED, StateCode
from agentflow.core.scheduling import MapHandle
from agentflow.core.scheduling.handles import item_ids, returns_exception
from agentflow.core.task_ids import ParsedId, expander_id, item_id
from agentflow.ids import TaskId


def items_of_run(run: RunProgress) -> Sequence[int]:
    """Return the positions of the items that the run has so far."""
    return _items_among(run, range(len(run.ids)))


def settled_since(run: RunProgress, seen: int) -> tuple[Sequence[int], int, bool]:
    """Return the items that settled after the first `seen` tasks, the next value of `seen`, and whether the run is done."""
    with run.changed:
        return _items_among(run, run.settled[seen:]), len(run.settled), run.done


def _items_among(run: RunProgress, tasks: Sequence[int]) -> Sequence[int]:
    """Return those of these positions that are items."""
    flow, ids, handle = run.flow, run.ids, only_map(run)
    submitted = len(run.submitted)
    if run.retired:
        tasks = [at for at in tasks if at not in run.retired]
    if handle is not None and handle.static:
        if len(handle) == len(ids):
            return tasks
        end = submitted - is_in_chunks(run)
        return [at for at in tasks if at < end and ids[at] not in flow.sources]
    if handle is not None:
        whole = run.find(handle.id)
        if (
            len(ids) == submitted
            and run.states[whole] in SETTLED
            and run.states[whole] != StateCode.COMPLETED
        ):
            # It never got its items, which must not look like an empty map.
            return [at for at in tasks if at == whole]
        return [at for at in tasks if ParsedId(ids[at]).is_item_of(handle.id)]
    if not (flow.sources or flow.expansions):
        return tasks
    listings = {expander_id(task) for task in flow.expansions}
    return [at for at in tasks if ids[at] not in flow.sources and ids[at] not in listings]


def items_of_dynamic_map(run: RunProgress, task: TaskId) -> list[int]:
    """Return the positions of the items that a map over another task's result has so far, in order."""
    names = itertools.takewhile(run.position.__contains__, (item_id(task, at) for at in itertools.count()))
    return [at for at in map(run.find, names) if at not in run.retired]


def items_in_place_of(run: RunProgress, at: int) -> list[int]:
    """Return the items of a settled dynamic map with `return_exceptions=True` if a failure has kept it from joining them."""
    name = run.ids[at]
    has_no_list = name in run.flow.expansions and run.states[at] != StateCode.COMPLETED
    return items_of_dynamic_map(run, name) if has_no_list and returns_exception(run.flow, name) else []


def only_map(run: RunProgress) -> MapHandle | None:
    """Return the map that the run consists of, if the user added no other task."""
    handle = final_map(run)
    if handle is None:
        return None
    # A map over a result starts as one task that lists its items, and one that joins their results.
    own = len(handle) + is_in_chunks(run) if handle.static else 2
    return handle if own + len(run.flow.sources) == len(run.submitted) else None


def final_map(run: RunProgress) -> MapHandle | None:
    """Return the map whose list of results is the result of the run, if there is one."""
    maps, ends = run.flow.maps, run.ends
    return maps.get(ends[0], maps.get(ParsedId(ends[0]).without_joiner)) if len(ends) == 1 else None


def is_in_chunks(run: RunProgress) -> bool:
    """Return whether the run ends in a map with `chunksize=`, whose tasks return lists of results."""
    handle = final_map(run)
    return handle is not None and handle.id != run.ends[0]


def final_tasks(run: RunProgress) -> list[int]:
    """Return the positions of the tasks that no other depends on, in order."""
    tasks: list[int] = []
    for end in run.ends:
        handle = run.flow.maps.get(end)
        tasks += run.find_all(item_ids(handle) if handle is not None and handle.static else (end,))
    return tasks
