"""Which values are still needed, and which may go.

Law: a value is released only when every task that takes it has settled, nobody asked to keep it, and the
run holds more bytes of values that nobody needs than its budget allows; the one longest without need first.

Law: a task whose value was not stored goes on needing its own inputs until its readers have settled. If their batch is
lost, only that batch is computed again.

Counting who needs what costs something for every edge, so it begins when a run first holds more than its
budget. Most never do.
"""

from __future__ import annotations

from agentflow.core.control.commands import TaskKind
from agentflow.core.control.runs import SETTLED, RunState, StateCode

COMPLETED = int(StateCode.COMPLETED)


def note_value(run: RunState, task: int, size: int) -> None:
    """Count a value that was made, just before its task settles."""
    run.held += size
    if run.needed:
        run.sizes[task] = size
    elif run.held > run.budget >= 0:
        _begin_counting(run)
        run.sizes[task] = size


def note_unstored(run: RunState, task: int) -> None:
    """Count a value that was made and not stored, just before its task settles."""
    run.released[task] = None
    if run.needed and run.needed[task]:
        run.unstored[task] = None


def note_end(run: RunState, task: int) -> list[int]:
    """Count a task that settled out of those that need values; give the tasks whose values are released."""
    if task not in run.unstored:
        drop_needs(run, task)
        if not run.needed[task]:
            _spare(run, task)
    return _release(run) if run.spare > run.budget else []


def drop_needs(run: RunState, task: int) -> None:
    """Stop keeping values for a task, and for the unstored values that only it still needed."""
    needed, ended = run.needed, [task]
    while ended:
        for each in run.inputs(ended.pop()):
            needed[each] -= 1
            if needed[each]:
                continue
            if each in run.unstored:
                del run.unstored[each]
                ended.append(each)
            else:
                _spare(run, each)


def note_need(run: RunState, task: int) -> None:
    """Count a task that is to run, or to run again, among those that need values."""
    if task in run.unstored:  # it never stopped needing them
        del run.unstored[task]
    elif run.needed:
        for each in run.inputs(task):
            run.needed[each] += 1
            _unspare(run, each)
        _unspare(run, task)
        run.sizes.pop(task, None)


def keep_value(run: RunState, task: int) -> None:
    """Keep a task's value from now on, whoever needs it."""
    run.keep[task] = None
    if run.kind(task) is TaskKind.OPTIONAL_GATHER:
        run.kinds[task] = TaskKind.GATHER
        if run.state[task] not in SETTLED:
            note_need(run, task)


def _spare(run: RunState, task: int) -> None:
    if (
        not run.needed[task]
        and run.state[task] == COMPLETED
        and task in run.sizes
        and task not in run.keep
        and task not in run.idle
    ):
        run.idle[task] = None
        run.spare += run.sizes[task]


def _unspare(run: RunState, task: int) -> None:
    if task in run.idle:
        del run.idle[task]
        run.spare -= run.sizes[task]


def _release(run: RunState) -> list[int]:
    gone: list[int] = []
    for task in run.idle:
        if run.spare <= run.budget:
            break
        size = run.sizes.pop(task)
        run.spare -= size
        run.held -= size
        gone.append(task)
    for task in gone:
        del run.idle[task]
        run.released[task] = None
    return gone


def _begin_counting(run: RunState) -> None:
    run.needed = [0] * len(run.ids)
    for task, state in enumerate(run.state):
        if state not in SETTLED:
            for each in run.inputs(task):
                run.needed[each] += 1
    for row in run.history:
        is_there = run.value[row.task] == row.attempt and row.task not in run.released
        if is_there and run.state[row.task] == COMPLETED:
            run.sizes[row.task] = row.bytes
    for task in run.changes:
        _spare(run, task)
