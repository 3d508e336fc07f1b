"""Reference counting of task values, to decide which ones can be released.

Invariant: a value is released only if all its readers have completed and it is not in `keep`. Such values are
retained up to the run's budget. The largest goes first, so that the fewest tasks lose theirs.

Invariant: a task whose value was not stored keeps its own inputs alive until its readers have settled. If
their batch is lost, only that batch has to be recomputed.

Counting has a cost per dependency, so it starts only when a run exceeds its budget. Most runs never do.

Runs without `Rules.reruns_readers`, from logs before disk format 6, replay as they ran. They release a value when its
readers have settled in any way, the oldest first. One with an allowance becomes *lean* when its first results predict
that its cheap values will exceed it, and then retains none of those.
"""

from __future__ import annotations

import math
from collections import Counter
from heapq import heappop, heappush

from agentflow.core.control.commands import Completion, TaskKind
from agentflow.core.control.runs import SETTLED, RunState, StateCode

COMPLETED = int(StateCode.COMPLETED)


def note_value(run: RunState, task: int, completion: Completion) -> None:
    """Account for a stored value. Call this after its attempt has entered the history, just before its task settles."""
    run.held += completion.bytes
    if not run.needed and run.held > run.budget >= 0:
        _begin_counting(run)
    if run.held > _next_forecast(run):
        run.held_at_forecast = run.held
        if _forecast(run) > run.allowance:
            _become_lean(run)
    if run.needed:
        run.sizes[task] = completion.bytes
        if run.is_lean and run.rules.is_cheap(completion.bytes, completion.finished - completion.started):
            run.cheap[task] = None


def uncounted_room(run: RunState) -> float:
    """Return how many bytes `Tables.complete_all` may add. It calls `note_value` only once counting has begun."""
    return min(run.budget, _next_forecast(run)) - run.held if run.budget >= 0 and not run.needed else math.inf


def is_consumable(run: RunState, reader: int, *, is_cheap: bool) -> bool:
    """Return whether a value that is not in `keep` may go unstored, if this task of its batch is the last to read it."""
    option = run.option(reader)
    if option.retries or option.timeout is not None:
        return False  # it is likely to need the value again
    return run.rules.may_consume and (run.budget == 0 or (run.is_lean and is_cheap))


def note_unstored(run: RunState, task: int) -> None:
    """Account for a value that was not stored. Call this just before its task settles."""
    run.released[task] = None
    if run.needed and run.needed[task]:
        run.unstored[task] = None


def note_end(run: RunState, task: int) -> None:
    """Drop a settled task's references to its inputs, and release the values that are not to be retained."""
    if task not in run.unstored and not _needs_inputs(run, task):
        drop_needs(run, task)
        if not run.needed[task]:
            _mark_idle(run, task)
    if run.rules.reruns_readers:
        _release_largest(run)
    elif run.spare > run.budget:
        _release_oldest(run)


def note_reopened(run: RunState, task: int) -> None:
    """Account for a settled task that will run again. Call this before its state changes."""
    run.held -= run.sizes.get(task, 0)
    if not _needs_inputs(run, task):
        note_need(run, task)


def _needs_inputs(run: RunState, task: int) -> bool:
    if run.rules.reruns_readers:
        return run.state[task] != COMPLETED  # a retry would run it
    return run.state[task] not in SETTLED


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
        run.cheap.pop(task, None)


def keep_value(run: RunState, task: int) -> None:
    """Exempt a task's value from release."""
    if not run.is_kept(task):
        run.keep[task] = None
    if run.rules.reruns_readers:
        _unmark_idle(run, task)
    if run.kind(task) is TaskKind.OPTIONAL_GATHER:
        run.kinds[task] = TaskKind.GATHER
        if _needs_inputs(run, task):
            note_need(run, task)


def _mark_idle(run: RunState, task: int) -> None:
    if (
        not run.needed[task]
        and run.state[task] == COMPLETED
        and task in run.sizes
        and not run.is_kept(task)
        and task not in run.idle
    ):
        if task in run.cheap:
            _release(run, task)
        else:
            run.idle[task] = None
            run.spare += run.sizes[task]
            if run.rules.reruns_readers:
                heappush(run.largest, (-run.sizes[task], task))


def _unmark_idle(run: RunState, task: int) -> None:
    if task in run.idle:
        del run.idle[task]
        run.spare -= run.sizes[task]


def _release_largest(run: RunState) -> None:
    while run.spare > run.budget:
        _, task = heappop(run.largest)
        if task in run.idle:
            _release(run, task)


def _release_oldest(run: RunState) -> None:
    excess, oldest = run.spare - run.budget, []
    for task in run.idle:
        if excess <= 0:
            break
        excess -= run.sizes[task]
        oldest.append(task)
    for task in oldest:
        _release(run, task)
    if run.allowance >= 0 and not run.is_lean:
        _become_lean(run)  # so that these values too are recomputed on demand


def _release(run: RunState, task: int) -> None:
    _unmark_idle(run, task)
    run.held -= run.sizes.pop(task)
    run.cheap.pop(task, None)
    run.released[task] = None
    run.changes.append(task)


def _next_forecast(run: RunState) -> float:
    """Return the value of `held` above which a forecast is due. Each reads the whole run, so the steps grow."""
    if run.allowance < 0 or run.is_lean:
        return math.inf
    return run.held_at_forecast + run.rules.forecast_share * max(run.allowance, run.held_at_forecast)


def _forecast(run: RunState) -> float:
    """Predict the bytes of all cheap intermediate values from the mean of each function's results so far."""
    if run.kept_below + len(run.keep) == len(run.ids):
        return 0.0
    # A map's expander and gatherer have the function of its items, but values of other sizes.
    group_of = {
        task: (run.function(task), run.kind(task)) for task in range(len(run.ids)) if not run.is_kept(task)
    }
    sizes: dict[tuple[int, TaskKind], list[int]] = {}
    for row in run.history:
        if row.task in group_of and run.value[row.task] == row.attempt:
            is_cheap = run.rules.is_cheap(row.bytes, row.finished - row.started)
            sizes.setdefault(group_of[row.task], []).append(row.bytes if is_cheap else 0)
    counts = Counter(group_of.values())
    return sum(sum(each) * counts[group] // len(each) for group, each in sizes.items())


def _become_lean(run: RunState) -> None:
    if not run.needed:
        _begin_counting(run)
    run.is_lean = True
    for row in run.history:
        is_stored = run.value[row.task] == row.attempt and row.task in run.sizes
        if is_stored and run.rules.is_cheap(row.bytes, row.finished - row.started):
            run.cheap[row.task] = None
            if row.task in run.idle and not run.is_kept(row.task):
                _release(run, row.task)


def _begin_counting(run: RunState) -> None:
    run.needed = [0] * len(run.ids)
    for task in range(len(run.ids)):
        if _needs_inputs(run, task):
            for each in run.inputs(task):
                run.needed[each] += 1
    for row in run.history:
        is_there = run.value[row.task] == row.attempt and row.task not in run.released
        if is_there and run.state[row.task] == COMPLETED:
            run.sizes[row.task] = row.bytes
    for task in run.changes:
        _mark_idle(run, task)
