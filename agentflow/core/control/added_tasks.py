"""Tasks that are added during a run: the items of a dynamic map, or a workflow that a task returned.

A dynamic map has an *expander*, which lists the items, and a *gatherer*, which collects their results. A returned
workflow is *grafted* in place of the task that returned it. If an input of that task is replaced, the workflow is *retired*
and the task is called again. Tasks are never removed, so a new workflow of the same structure takes over the retired ones.

Invariant: tasks are added before the task that produced them settles, so none of its dependents has run yet.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from agentflow.core.control.commands import Grown, TaskKind
from agentflow.core.control.graph import ranks
from agentflow.core.control.limits.programs import of_program
from agentflow.core.control.partial_maps import without_items
from agentflow.core.control.retention import drop_needs, keep_value, note_need
from agentflow.core.control.runs import (
    SETTLED,
    WITHOUT_CALL,
    Graft,
    RunState,
    StateCode,
    Tally,
    change_options,
    expand,
    extended,
    owned,
)
from agentflow.core.task_ids import child_id, item_id, retried_id
from agentflow.ids import AttemptId, TaskId


def _extend(run: RunState, ids: Sequence[TaskId], dependencies: Sequence[tuple[int, ...]]) -> list[int]:
    """Append tasks to the run's columns, except for their options, and return their positions."""
    count = len(ids)
    first = len(run.ids)
    run.ids, run.dependencies = extended(run.ids, ids), extended(run.dependencies, dependencies)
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


def _extend_order(run: RunState, first: int, ordinals: Sequence[int]) -> None:
    """Set the ordinals of the tasks from `first` on."""
    if run.order or any(ordinals):
        run.order = extended(run.order or [0] * first, ordinals)


def _ordinals_ahead(first: int, order: Sequence[int]) -> list[int]:
    """Return ordinals that put new tasks ahead of all existing ones, so that the newest work finishes first."""
    return [ordinal - 1 - first - len(order) for ordinal in order]


def _add_dependencies(run: RunState, task: int, others: Iterable[int]) -> None:
    """Add dependencies to a task."""
    dependencies = run.dependencies = owned(run.dependencies)
    dependencies[task] = (*dependencies[task], *others)


def _count_unsettled(run: RunState, task: int) -> int:
    """Count the unsettled dependencies of a task that has run. A trigger rule or a retry makes that possible."""
    return sum(run.state[each] not in SETTLED for each in run.dependencies[task])


def add_items(run: RunState, expander: int, items: int) -> str:
    """Add one task for each item that an expander found. Return an error message, or "" on success.

    The items become dependencies of the gatherer. An expander that runs again reuses the items that it
    added before; see `resize_map`.
    """
    gather = run.gather_of[expander]
    there = [task for task in run.later.get(expander, ()) if task in run.item_of]
    if there:
        if len(there) == items or run.rules.reruns_readers:
            return ""
        return (
            f"{run.ids[gather]!r} has {len(there)} tasks from an earlier attempt, but there are {items} items "
            f"now; submit the workflow again to have a task for each"
        )
    # The items also receive the expander's own inputs.
    inputs = run.dependencies[expander]
    if run.option(expander).only_awaits_maps:  # only its trigger rule has needed their items
        inputs = without_items(run, inputs)
    needs = [(expander, *inputs)] * items
    waiting = [1 + sum(run.state[each] not in SETTLED for each in inputs)] * items
    _append_items(run, expander, TaskKind.ITEM, needs, waiting, [run.ordinal(expander)] * items)
    return ""


def resize_map(run: RunState, expander: int, count: int) -> list[int]:
    """Give a map, and those that stream from it, `count` items. Return the tasks that must be reopened for that."""
    if not run.rules.reruns_readers or len(run.dependencies[run.gather_of[expander]]) == 1 + count:
        return []
    items_of: dict[int, list[int]] = {}
    for task, (owner, _) in run.item_of.items():
        items_of.setdefault(owner, []).append(task)
    changed: list[int] = []
    maps = [(expander, TaskKind.ITEM, [expander] * count)]
    while maps:
        expander, kind, sources = maps.pop()
        gather, items = run.gather_of[expander], items_of[expander]
        before = run.dependencies[gather][1:]
        needs = [(each, *run.dependencies[items[0]][1:]) for each in sources[len(items) :]]
        ordinals = [run.ordinal(items[0])] * len(needs)
        items += _append_items(run, expander, kind, needs, [0] * len(needs), ordinals, len(items))
        _set_items(run, gather, items[:count])
        changed += [gather, *set(before).symmetric_difference(items[:count])]
        readers = [each for each in run.after(gather) if each in items_of]
        streamed = [each for each in readers if run.dependencies[items_of[each][0]][0] == items[0]]
        maps += [(each, TaskKind.STREAMED_ITEM, items[:count]) for each in streamed]
    return changed


def _set_items(run: RunState, gather: int, items: Sequence[int]) -> None:
    """Make a gatherer that has not completed collect these items, and retire its others."""
    expander, *before = run.dependencies[gather]
    for task in sorted(set(before).symmetric_difference(items)):
        is_wanted = task in run.retired
        if is_wanted:
            del run.retired[task]
            run.later[task].append(gather)
        else:
            run.retired[task] = None
            run.later[task].remove(gather)
        if run.needed and run.inputs(gather):
            run.needed[task] += 1 if is_wanted else -1
    dependencies = run.dependencies = owned(run.dependencies)
    dependencies[gather] = (expander, *items)


def stream_items(run: RunState, gather: int, *, has_failure: bool = False) -> list[int]:
    """Expand the maps over an unfinished map, so that item i waits only for item i. Return the new items.

    This is used once a result has `Rules.large_bytes`: waiting for the whole list would keep all in memory at once.
    Size must not decide which items run, so it is also used just before the failure of an item reaches its dependents.
    A map with a trigger rule is expanded only then, and the rule applies to each item.
    """
    if not run.streams.get(gather):  # this is asked for each failed item
        return []
    sources = run.dependencies[gather][1:]
    added: list[int] = []
    for expander in tuple(run.streams.get(gather, ())):
        others = [each for each in run.dependencies[expander] if each != gather]
        unfinished = sum(run.state[each] != StateCode.COMPLETED for each in others)
        has_rule = run.option(expander).when != "all_success"
        if (unfinished or has_rule) and not has_failure:
            continue  # the next large result or a failure tries again
        run.streams[gather].remove(expander)
        if run.state[expander] != StateCode.PENDING or run.tries[expander]:
            continue
        lacks_input = any(
            run.state[each] == StateCode.SKIPPED and not run.returns_error(each) for each in others
        )
        if lacks_input and not has_rule:
            continue  # the whole map will be skipped
        outcomes = SETTLED.intersection(run.state[each] for each in sources)
        if outcomes - {StateCode.COMPLETED} and not has_failure:
            continue
        waiting = [unfinished + int(run.state[each] != StateCode.COMPLETED) for each in sources]
        if run.order:
            ordinals = _ordinals_ahead(len(run.ids), range(1, len(sources) + 1))
        else:
            ordinals = [0] * len(sources)
        needs = [(each, *others) for each in sources]
        added += _append_items(run, expander, TaskKind.STREAMED_ITEM, needs, waiting, ordinals)
        _drop_inputs(run, expander, TaskKind.STREAMED_EXPAND)
        is_unread = all(run.kind(each) is TaskKind.STREAMED_EXPAND for each in run.after(gather))
        if is_unread and not run.is_kept(gather):
            _drop_inputs(run, gather, TaskKind.OPTIONAL_GATHER)
    return added


def _drop_inputs(run: RunState, task: int, kind: TaskKind) -> None:
    """Change an unsettled task to a kind that needs no input values."""
    if run.needed:
        drop_needs(run, task)
    run.kinds[task] = kind


def _append_items(
    run: RunState,
    expander: int,
    kind: TaskKind,
    needs: Sequence[tuple[int, ...]],
    waiting: Sequence[int],
    ordinals: Sequence[int],
    start: int = 0,
) -> list[int]:
    """Add a map's items from index `start` on, given each one's dependencies, number of unsettled dependencies and ordinal."""
    gather, first, count = run.gather_of[expander], len(run.ids), len(needs)
    stem = run.ids[gather]
    added = _extend(run, [item_id(stem, at) for at in range(start, start + count)], needs)
    run.option_of = extended(run.option_of, [run.item_options[expander]] * count)
    run.waiting.extend(waiting)
    _extend_order(run, first, ordinals)
    if run.functions:
        run.functions = extended(run.functions, [run.functions[expander]] * count)
    _add_dependencies(run, gather, added)
    run.waiting[gather] += count
    if run.ranks:
        # The expander's rank already includes the duration of one item, and the same tasks follow both.
        run.ranks = extended(run.ranks, [run.ranks[expander]] * count)
    if run.rules.reruns_readers and run.budget > 0 and run.is_kept(gather):
        for task in (expander, *added):  # they are the rows of a final map's table
            keep_value(run, task)
    priority = run.priority(expander)
    for i, task in enumerate(added):
        for before in needs[i]:
            run.later.setdefault(before, []).append(task)
        run.later[task] = [gather]
        run.kinds[task] = kind
        run.item_of[task] = (expander, start + i)
        if kind is TaskKind.STREAMED_ITEM and run.option(task).when != "all_success":
            run.tallies[task] = Tally()
        if run.is_lean and run.is_kept(expander):  # the map has side effects
            keep_value(run, task)
        if priority != run.option(task).priority:
            run.lifted[task] = priority
        note_need(run, task)
    if run.needed and run.inputs(gather):
        for task in added:
            run.needed[task] += 1
    return added


def graft(run: RunState, task: int, attempt: AttemptId, grown: Grown) -> tuple[list[int], str]:
    """Add the workflow that a task returned. The task waits for its final tasks and takes their value.

    Returns
    -------
    tuple
        The added tasks that are ready, and an error message or "".
    """
    stem, base = run.ids[task], len(run.ids)
    # The retired tasks keep their ids, so the new ones get ids such as "plan#3/load".
    if task in run.former_grafts:
        stem = retried_id(stem, run.tries[task])
    ids = [child_id(stem, each) for each in grown.ids]
    clash = set(ids).intersection(run.ids)
    if clash:
        return [], f"{stem!r} returned a workflow, but a task {min(clash)!r} already exists"
    needs = [tuple(base + each for each in dependencies) for dependencies in grown.dependencies]
    offset = len(run.options)
    options = of_program(grown.options, run.program)
    if run.common_priority:
        options = tuple(msgspec.structs.replace(each, priority=run.common_priority) for each in options)
    run.options = extended(run.options, options)
    added = _extend(run, ids, needs)
    option_of = [offset + each for each in grown.option_of or [0] * len(ids)]
    run.option_of = extended(run.option_of, option_of)
    run.waiting.extend(map(len, needs))
    _extend_order(run, base, _ordinals_ahead(base, grown.order) or [0] * len(ids))
    functions = [base + each for each in grown.functions or [0] * len(ids)]
    run.functions = extended(run.functions or [0] * base, functions)
    run.function_names.update(enumerate(grown.function_names, base))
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
    run.uncached.update(dict.fromkeys(base + each for each in grown.uncached))
    if run.is_lean:
        for each in grown.uncached:
            keep_value(run, base + each)
    elif grown.uncached:
        run.allowance = -1
    ends = tuple(base + each for each in grown.ends)
    _rank_graft(run, task, base, ends)
    made = Graft(base, attempt, ends)
    if run.rules.reruns_readers:
        made = Graft(base, attempt, ends, len(ids), _digest_of(grown), run.kind(task), run.option_of[task])
    run.within += ((base, base + len(ids), attempt),)
    _join(run, task, made)
    return [each for each in added if not run.waiting[each] or run.option(each).when == "always"], ""


def regraft(run: RunState, task: int, attempt: AttemptId, grown: Grown) -> list[int]:
    """Give a task's retired workflow the calls of the new one if their structures are equal, and return its tasks."""
    former = run.former_grafts.get(task)
    if former is None or former.digest != _digest_of(grown) or not former.size:
        return []
    # `origin_of` finds the first entry. The earlier one stays, so that its calls are deleted with the run.
    run.within = ((former.base, former.base + former.size, attempt), *run.within)
    _join(run, task, msgspec.structs.replace(former, attempt=attempt))
    tasks = grafted_tasks(run, former)
    for each in tasks:
        del run.retired[each]
    return tasks


def retire_graft(run: RunState, task: int) -> None:
    """Turn an unsettled task that returned a workflow back into a call."""
    former = run.former_grafts[task] = run.grafts.pop(task)
    run.retired.update(dict.fromkeys(grafted_tasks(run, former)))
    dependencies, option_of = owned(run.dependencies), owned(run.option_of)
    dependencies[task] = dependencies[task][: len(dependencies[task]) - len(former.ends)]
    option_of[task], run.kinds[task] = former.option, former.kind
    run.dependencies, run.option_of = dependencies, option_of
    if former.kind is not TaskKind.ITEM and run.option(task).when != "all_success":
        run.tallies[task] = Tally()
    for end in former.ends:
        run.later[end].remove(task)
        if run.needed:
            run.needed[end] -= 1


def grafted_tasks(run: RunState, made: Graft) -> list[int]:
    """Return the tasks of a returned workflow with the items of its maps, but not the workflows that those returned."""
    tasks = range(made.base, made.base + made.size)
    gathers = [run.gather_of[each] for each in tasks if each in run.gather_of]
    return [*tasks, *(item for each in gathers for item in run.dependencies[each] if item in run.item_of)]


def _digest_of(grown: Grown) -> bytes:
    # Snapshots before format 12 have digests of options without their last two fields.
    options: Any = [
        each if each.returns_error or each.only_awaits_maps else msgspec.structs.astuple(each)[:-2]
        for each in grown.options
    ]
    encoded = msgspec.msgpack.encode(msgspec.structs.replace(grown, options=options))
    return hashlib.blake2b(encoded, digest_size=16).digest()


def _join(run: RunState, task: int, made: Graft) -> None:
    """Make a task wait for the final tasks of its workflow."""
    ends = made.ends
    for end in ends:
        run.later.setdefault(end, []).append(task)
    run.grafts[task] = made
    run.former_grafts.pop(task, None)
    run.kinds[task] = TaskKind.JOIN
    change_options(run, task, **WITHOUT_CALL)
    run.waiting[task] = len(ends) + _count_unsettled(run, task)
    _add_dependencies(run, task, ends)
    run.tallies.pop(task, None)
    if run.needed:
        for end in ends:
            run.needed[end] += 1


def origin_of(run: RunState, task: int) -> tuple[int, AttemptId]:
    """Return the first position of a task's workflow, and the attempt that returned it (-1 if it was submitted)."""
    if task in run.item_of:
        task = run.item_of[task][0]
    for first, end, attempt in run.within:
        if first <= task < end:
            return first, attempt
    return 0, -1


def _rank_graft(run: RunState, task: int, base: int, ends: Iterable[int]) -> None:
    """Rank the grafted tasks from `base` on. The chains that followed `task` now follow their `ends`."""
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
    run.ranks = extended(run.ranks, ranks(durations, needs, behind, led))
