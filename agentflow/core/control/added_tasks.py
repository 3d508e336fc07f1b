"""Tasks that are added to a run while it goes on: one an item of a late map, or a workflow that a task returned.

Law: what is added is added before the task that found it settles, so nothing that waits for it has run.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from agentflow.core.control.commands import Grown, TaskKind
from agentflow.core.control.graph import ranks
from agentflow.core.control.retention import drop_needs, note_need
from agentflow.core.control.runs import (
    SETTLED,
    Graft,
    RunState,
    StateCode,
    Tally,
    change_options,
    expand,
    longer,
    owned,
)
from agentflow.ids import AttemptId, TaskId


def _extend(run: RunState, ids: Sequence[TaskId], dependencies: Sequence[tuple[int, ...]]) -> list[int]:
    """Append cells for tasks whose options are known already; give their positions."""
    count = len(ids)
    first = len(run.ids)
    run.ids, run.dependencies = longer(run.ids, ids), longer(run.dependencies, dependencies)
    run.state.extend(bytes(count))
    run.counts[StateCode.PENDING] += count
    run.left += count
    run.tries.extend([0] * count)
    run.value.extend([-1] * count)
    run.ready_at.extend([-1.0] * count)
    run.settled_at.extend([-1.0] * count)
    if run.needed:
        run.needed.extend([0] * count)
    return list(range(first, first + count))


def _extend_order(run: RunState, first: int, places: Sequence[int]) -> None:
    """Give the tasks from `first` on their places in the run's order, where 0 is none."""
    if run.order or any(places):
        run.order = longer(run.order or [0] * first, places)


def _before_all(first: int, order: Sequence[int]) -> list[int]:
    """Turn an order of new tasks into places before those of all tasks so far: the newest work is finished first."""
    return [place - 1 - first - len(order) for place in order]


def _wait_also(run: RunState, task: int, others: Iterable[int]) -> None:
    """Note that a task waits for others too."""
    dependencies = run.dependencies = owned(run.dependencies)
    dependencies[task] = (*dependencies[task], *others)


def _under_way(run: RunState, task: int) -> int:
    """How many of those before a task have not settled, although it ran: its rule, or a retry, let that be."""
    return sum(run.state[each] not in SETTLED for each in run.dependencies[task])


def add_items(run: RunState, expander: int, items: int) -> str:
    """Add one task for each item that an expander found; say what is wrong if that cannot be.

    The gatherer waits for them too. An expander that is run again finds its tasks there already.
    """
    gather = run.gather_of[expander]
    there = [task for task in run.later.get(expander, ()) if task in run.item_of]
    if there:
        if len(there) == items:
            return ""
        return (
            f"{run.ids[gather]!r} has {len(there)} tasks from before, and there are {items} items now; submit the "
            "workflow again to have a task for each"
        )
    # The values that the expander itself was given are there for its items too.
    needs = [(expander, *run.dependencies[expander])] * items
    waiting = [1 + _under_way(run, expander)] * items
    _append_items(run, expander, TaskKind.ITEM, needs, waiting, [run.place(expander)] * items)
    return ""


def stream_items(run: RunState, gather: int) -> list[int]:
    """Expand the maps over a map before that has finished: item i waits for item i only. Return those that are ready.

    This is done for a map whose results are large. Waiting for the whole list would keep all of them at once.
    """
    sources = run.dependencies[gather][1:]
    ready: list[int] = []
    for expander in tuple(run.streams.get(gather, ())):
        others = [each for each in run.dependencies[expander] if each != gather]
        if any(run.state[each] != StateCode.COMPLETED for each in others):
            continue  # the next large result tries again
        run.streams[gather].remove(expander)
        if run.state[expander] != StateCode.PENDING or run.tries[expander]:
            continue
        if any(run.state[each] in SETTLED and run.state[each] != StateCode.COMPLETED for each in sources):
            continue
        waiting = [int(run.state[each] != StateCode.COMPLETED) for each in sources]
        places = _before_all(len(run.ids), range(1, len(sources) + 1)) if run.order else [0] * len(sources)
        needs = [(each, *others) for each in sources]
        added = _append_items(run, expander, TaskKind.STREAMED_ITEM, needs, waiting, places)
        ready += [task for task in added if not run.waiting[task]]
        _give_up_inputs(run, expander, TaskKind.STREAMED_EXPAND)
        is_unread = all(run.kind(each) is TaskKind.STREAMED_EXPAND for each in run.after(gather))
        if is_unread and gather not in run.keep:
            _give_up_inputs(run, gather, TaskKind.OPTIONAL_GATHER)
    return ready


def _give_up_inputs(run: RunState, task: int, kind: TaskKind) -> None:
    """Turn an unsettled task into one for which no value is kept."""
    if run.needed:
        drop_needs(run, task)
    run.kinds[task] = kind


def _append_items(
    run: RunState,
    expander: int,
    kind: TaskKind,
    needs: Sequence[tuple[int, ...]],
    waiting: Sequence[int],
    places: Sequence[int],
) -> list[int]:
    """Add the items of an expander's map, each with its dependencies, the number of unsettled ones, and its place."""
    gather, first, count = run.gather_of[expander], len(run.ids), len(needs)
    stem = run.ids[gather]
    added = _extend(run, [f"{stem}[{i}]" for i in range(count)], needs)
    run.option_of = longer(run.option_of, [run.item_options[expander]] * count)
    run.waiting.extend(waiting)
    _extend_order(run, first, places)
    if run.functions:
        run.functions = longer(run.functions, [run.functions[expander]] * count)
    _wait_also(run, gather, added)
    run.waiting[gather] += count
    if run.ranks:
        # The expander's rank already includes the duration of one item, and the same tasks follow both.
        run.ranks = longer(run.ranks, [run.ranks[expander]] * count)
    priority = run.priority(expander)
    for i, task in enumerate(added):
        for before in needs[i]:
            run.later.setdefault(before, []).append(task)
        run.later[task] = [gather]
        run.kinds[task] = kind
        run.item_of[task] = (expander, i)
        if priority != run.option(task).priority:
            run.lifted[task] = priority
        note_need(run, task)
    if run.needed:
        for task in added:
            run.needed[task] += 1
    return added


def graft(run: RunState, task: int, attempt: AttemptId, grown: Grown) -> tuple[list[int], str]:
    """Put a workflow in a task's place: the task now waits for its ends and takes over their value.

    Returns
    -------
    tuple
        The added tasks that wait for nothing, and what is wrong if it cannot be done.
    """
    stem, base = run.ids[task], len(run.ids)
    ids = [f"{stem}/{each}" for each in grown.ids]
    clash = set(ids).intersection(run.ids)
    if clash:
        return [], f"{stem!r} returned a workflow, and there is a task {min(clash)!r} already"
    needs = [tuple(base + each for each in dependencies) for dependencies in grown.dependencies]
    offset = len(run.options)
    run.options = longer(run.options, grown.options)
    added = _extend(run, ids, needs)
    option_of = [offset + each for each in grown.option_of or [0] * len(ids)]
    run.option_of = longer(run.option_of, option_of)
    run.waiting.extend(map(len, needs))
    _extend_order(run, base, _before_all(base, grown.order) or [0] * len(ids))
    functions = [base + each for each in grown.functions or [0] * len(ids)]
    run.functions = longer(run.functions or [0] * base, functions)
    for gather, expander in grown.streams:
        run.streams.setdefault(base + gather, []).append(base + expander)
    for expander, gather in grown.expands:
        expand(run, base + expander, base + gather)
    for each in added:
        for before in run.dependencies[each]:
            run.later.setdefault(before, []).append(each)
        if run.option(each).when != "all_success":
            run.tallies[each] = Tally()
        if run.priority(task) > run.option(each).priority:
            run.lifted[each] = run.priority(task)
        note_need(run, each)
    ends = tuple(base + each for each in grown.ends)
    _rank_graft(run, task, base, ends)
    for end in ends:
        run.later.setdefault(end, []).append(task)
    run.grafts[task] = Graft(base, attempt, ends)
    run.within += ((base, base + len(ids), attempt),)
    run.kinds[task] = TaskKind.JOIN
    change_options(run, task, locks=())
    run.waiting[task] = len(ends) + _under_way(run, task)
    _wait_also(run, task, ends)
    run.tallies.pop(task, None)
    if run.needed:
        for end in ends:
            run.needed[end] += 1
    return [each for each in added if not run.waiting[each] or run.option(each).when == "always"], ""


def origin_of(run: RunState, task: int) -> tuple[int, AttemptId]:
    """Where the workflow that a task came with begins, and which attempt returned it (-1: the run's own)."""
    if task in run.item_of:
        task = run.item_of[task][0]
    for first, end, attempt in run.within:
        if first <= task < end:
            return first, attempt
    return 0, -1


def _rank_graft(run: RunState, task: int, base: int, ends: Iterable[int]) -> None:
    """Rank the tasks from `base` on, a workflow that takes a task's place; its ends lead where the task led."""
    if not run.ranks:
        if not any(run.option(each).duration for each in range(base, len(run.ids))):
            return
        run.ranks = [0.0] * base
    needs = [[each - base for each in before if each >= base] for before in run.dependencies[base:]]
    behind = [0] * len(needs)
    for before in needs:
        for each in before:
            behind[each] += 1
    rest = run.ranks[task] - run.option(task).duration
    led = [(end - base, rest) for end in ends]
    durations = [run.option(each).duration for each in range(base, len(run.ids))]
    run.ranks = longer(run.ranks, ranks(durations, needs, behind, led))
