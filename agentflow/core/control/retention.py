"""Reference counting of task values, to decide which ones can be released.

Invariant: a value is released only if all its readers have settled, it is not in `keep`, and the run's
unneeded values exceed its budget. The value that has been unneeded longest goes first.

Invariant: a task whose value was not stored keeps its own inputs alive until its readers have settled. If
their batch is lost, only that batch has to be recomputed.

Counting has a cost per dependency, so it starts only when a run first exceeds its budget. Most runs never do.
"""

from __future__ import annotations

from agentflow.core.control.commands import TaskKind
from agentflow.core.control.runs import SETTLED, RunState, StateCode

COMPLETED = int(StateCode.COMPLETED)


def note_value(run: RunState, task: int, size: int) -> None:
    """Account for a stored value. Call this just before its task settles."""
    run.held += size
    if run.needed:
        run.sizes[task] = size
    elif run.held > run.budget >= 0:
        _begin_counting(run)
        run.sizes[task] = size


def note_unstored(run: RunState, task: int) -> None:
    """Account for a value that was not stored. Call this just before its task settles."""
    run.released[task] = None
    if run.needed and run.needed[task]:
        run.unstored[task] = None


def note_end(run: RunState, task: int) -> list[int]:
    """Drop a settled task's references to its inputs, and return the tasks whose values are released."""
    if task not in run.unstored:
        drop_needs(run, task)
        if not run.needed[task]:
            _mark_idle(run, task)
    return _release(run) if run.spare > run.budget else []


def drop_needs(run: RunState, task: int) -> None:
    """Drop a task's references to its inputs, and those of unstored values that only this task needed."""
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
                _mark_idle(run, each)


def note_need(run: RunState, task: int) -> None:
    """Add references to the inputs of a task that is going to run, or run again."""
    if task in run.unstored:  # its references were never dropped
        del run.unstored[task]
    elif run.needed:
        for each in run.inputs(task):
            run.needed[each] += 1
            _unmark_idle(run, each)
        _unmark_idle(run, task)
        run.sizes.pop(task, None)


def keep_value(run: RunState, task: int) -> None:
    """Exempt a task's value from release."""
    run.keep[task] = None
    if run.kind(task) is TaskKind.OPTIONAL_GATHER:
        run.kinds[task] = TaskKind.GATHER
        if run.state[task] not in SETTLED:
            note_need(run, task)


def _mark_idle(run: RunState, task: int) -> None:
    if (
        not run.needed[task]
        and run.state[task] == COMPLETED
        and task in run.sizes
        and task not in run.keep
        and task not in run.idle
    ):
        run.idle[task] = None
        run.spare += run.sizes[task]


def _unmark_idle(run: RunState, task: int) -> None:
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
        _mark_idle(run, task)
