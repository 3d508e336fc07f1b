"""Rerunning settled tasks, on request or because a value that other tasks need was lost.

Invariant: a rerun task reads only values that exist. Missing inputs are recomputed too, as far upstream
as necessary, and so is everything that was derived from them; see `lineage`.
A lost value is recomputed at most `run.rules.lineage_limit` times, so one that keeps disappearing causes an error
and not a loop.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain, filterfalse

from agentflow.core.control.added_tasks import retire_graft
from agentflow.core.control.commands import ErrorReport, TaskKind
from agentflow.core.control.lineage import Affected
from agentflow.core.control.partial_maps import update_item_dependencies
from agentflow.core.control.ranges import stretches
from agentflow.core.control.retention import note_reopened
from agentflow.core.control.runs import SETTLED, Reopened, RunState, StateCode, Tally
from agentflow.core.control.triggers import Decision, decide
from agentflow.ids import AttemptId

FAILED_STATES = frozenset({StateCode.FAILED, StateCode.CANCELLED})


def unfinished(run: RunState, everything: bool) -> list[range]:
    """Return the settled tasks that did not complete, or with `everything` all settled tasks."""
    wanted = SETTLED if everything else SETTLED - {StateCode.COMPLETED}
    at_rest = {task for task in run.retired if run.state[task] == StateCode.SKIPPED}
    tasks = run.tasks_in(wanted)
    return list(stretches(filterfalse(at_rest.__contains__, chain(*tasks)))) if at_rest else tasks


def reopen(
    run: RunState, tasks: Iterable[int], at: float, attempts: AttemptId
) -> tuple[list[int], list[tuple[int, Decision]]]:
    """Reset tasks to PENDING, together with those that `lineage` adds.

    Parameters
    ----------
    run : RunState
        The run.
    tasks : iterable of int
        The tasks, by position. None may have a running attempt.
    at, attempts : float, int
        The time and the attempt counter. They are recorded in `run.reopened` for the checkers.

    Returns
    -------
    tuple
        The queued tasks that must leave the queue, and each reset task with the decision of its trigger rule.
    """
    chosen = set(tasks)
    affected = Affected(run, chosen)
    # A running attempt is left to end, and its outcome is discarded. Stopping it would lose the rest of its batch, and
    # a thread would go on beside the new attempt.
    running = {task for task in affected.tasks - chosen if run.state[task] == StateCode.RUNNING}
    run.outdated.update(dict.fromkeys(sorted(running), attempts))
    back = affected.tasks - running
    order = sorted(back)
    withdrawn = [task for task in order if run.state[task] == StateCode.READY]
    reopened: list[int] = []
    for task in order:
        if run.state[task] in SETTLED:
            run.left += 1
            run.changes.append(task)
            reopened.append(task)
            note_reopened(run, task)
        run.move(task, StateCode.PENDING)
        run.value[task] = -1
        run.settled_at[task] = -1.0
        for table in (run.errors, run.root, run.failures, run.released, run.half_of):
            table.pop(task, None)
    run.reopened += tuple(Reopened(at, attempts, each.start, len(each)) for each in stretches(reopened))
    for task in sorted(affected.grafts):
        retire_graft(run, task)
    for task in order:
        for after in run.after(task):
            if (
                after not in back
                and run.state[after] == StateCode.READY
                and run.option(after).when != "always"
            ):
                run.move(after, StateCode.PENDING)
                withdrawn.append(after)
    touched = {after for task in order for after in run.after(task)} - back
    for task in touched:
        if run.state[task] == StateCode.PENDING:
            recount(run, task)
    run.finished_at = -1.0
    return withdrawn, [(task, recount(run, task)) for task in order]


def recount(run: RunState, task: int) -> Decision:
    """Recount the outcomes of a task's dependencies, and return the decision of its trigger rule."""
    if run.kind(task) is TaskKind.INPUT:
        return Decision.WAIT
    if task in run.retired:
        return Decision.SKIP
    if run.gather_of and run.rules.has_partial_maps:
        update_item_dependencies(run, task)
    needs = run.dependencies[task]
    tally = Tally()
    for each in needs:
        state = run.state[each]
        if state == StateCode.COMPLETED or (state in SETTLED and run.is_excused(task, each)):
            tally.succeeded += 1
        elif state in FAILED_STATES or (state == StateCode.SKIPPED and each in run.root):
            tally.failed += 1
        elif state == StateCode.SKIPPED:
            tally.skipped += 1
    run.waiting[task] = len(needs) - tally.succeeded - tally.failed - tally.skipped
    rule = "all_success"
    if task in run.tallies:
        run.tallies[task] = tally
        rule = run.option(task).when
    return decide(rule, len(needs), tally.succeeded, tally.failed, tally.skipped)


def still_lost(run: RunState, tasks: Sequence[int], values: Sequence[AttemptId]) -> list[int]:
    """Return those of the tasks that are COMPLETED and, if the lost `values` are given, have no newer value."""
    if values:
        tasks = [task for task, value in zip(tasks, values, strict=False) if run.value[task] == value]
    return [task for task in tasks if run.state[task] == StateCode.COMPLETED]


def count_losses(run: RunState, lost: Iterable[int], *, asks_sources: bool) -> ErrorReport | None:
    """Count one more loss of these values, and return an error if one of them cannot be recomputed.

    That is the case after `run.rules.lineage_limit` losses, and for a value from another run unless `asks_sources` is set.
    """
    for task in lost:
        name = run.ids[task]
        if task in run.borrowed and not asks_sources:
            return ErrorReport(
                "ObjectLost",
                f"the value of {name!r} came from another run and is gone; submit the work again",
            )
        times = run.recomputed[task] = run.recomputed.get(task, 0) + 1
        if times > run.rules.lineage_limit:
            return ErrorReport(
                "ObjectLost",
                f"the value of {name!r} was lost {times} times; it was recomputed {run.rules.lineage_limit} times",
            )
    return None
