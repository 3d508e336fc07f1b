"""Tasks that have settled and are to run again: on request, or because a value is gone that others need.

Law: what is brought back takes only values that are there; the tasks that made those that are not come back
with it, as far up as need be. Each task is computed again for the sake of others at most `LINEAGE_LIMIT`
times: a value that will not stay is an error, not a loop.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from agentflow.core.control.commands import ErrorReport, TaskKind
from agentflow.core.control.retention import note_need
from agentflow.core.control.runs import SETTLED, RunState, StateCode, Tally
from agentflow.core.control.triggers import Decision, decide
from agentflow.ids import AttemptId

LINEAGE_LIMIT = 3
"""How often the value of a task is computed again because it was lost."""

FAILED_STATES = frozenset({StateCode.FAILED, StateCode.CANCELLED})


def unfinished(run: RunState, everything: bool) -> list[int]:
    """The tasks that a retry brings back."""
    wanted = SETTLED if everything else SETTLED - {StateCode.COMPLETED}
    return [task for task, state in enumerate(run.state) if state in wanted]


def reopen(
    run: RunState, tasks: Iterable[int], at: float, attempts: AttemptId
) -> tuple[list[int], list[tuple[int, Decision]]]:
    """Bring tasks back, with those whose values they take and that are gone.

    Parameters
    ----------
    run : RunState
        Whose.
    tasks : iterable of int
        Which, by position; none of them is under way.
    at, attempts : float, int
        The time, and how many attempts there have been: when this was, for those who judge.

    Returns
    -------
    tuple
        The tasks that wait in the queue and must leave it, and for each that comes back what its trigger
        rule says now.
    """
    back: dict[int, None] = {}
    stack = list(tasks)
    while stack:
        task = stack.pop()
        if task not in back:
            back[task] = None
            stack += [each for each in run.inputs(task) if each in run.released]
    order = sorted(back)
    reopened: list[tuple[float, AttemptId, int]] = []
    for task in order:
        if run.state[task] in SETTLED:
            run.left += 1
            run.changes.append(task)
            reopened.append((at, attempts, task))
            run.held -= run.sizes.get(task, 0)
            note_need(run, task)
        run.move(task, StateCode.PENDING)
        run.value[task] = -1
        run.settled_at[task] = -1.0
        for table in (run.errors, run.root, run.failures, run.released):
            table.pop(task, None)
    run.reopened += tuple(reopened)
    withdrawn = []
    for task in order:
        for after in run.after(task):
            if (
                after not in back
                and run.state[after] == StateCode.READY
                and run.option(after).when != "always"
            ):
                run.move(after, StateCode.PENDING)
                withdrawn.append(after)
    touched = {after for task in order for after in run.after(task)} - back.keys()
    for task in touched:
        if run.state[task] == StateCode.PENDING:
            recount(run, task)
    run.finished_at = -1.0
    return withdrawn, [(task, recount(run, task)) for task in order]


def recount(run: RunState, task: int) -> Decision:
    """Count anew how a task's dependencies ended, and say what follows."""
    needs = run.dependencies[task]
    if run.kind(task) is TaskKind.INPUT:
        return Decision.WAIT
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
    """Return those of the tasks that have completed and, if their lost `values` are known, have no newer one."""
    if values:
        tasks = [task for task, value in zip(tasks, values, strict=False) if run.value[task] == value]
    return [task for task in tasks if run.state[task] == StateCode.COMPLETED]


def beyond_recovery(run: RunState, lost: Iterable[int], *, asks_sources: bool) -> ErrorReport | None:
    """Count another loss of these tasks' values; say so if it was one too many, or no other run is asked for its value."""
    for task in lost:
        name = run.ids[task]
        if task in run.borrowed and not asks_sources:
            return ErrorReport(
                "ObjectLost", f"the value of {name!r} came from another run and is gone; submit the work anew"
            )
        times = run.recomputed[task] = run.recomputed.get(task, 0) + 1
        if times > LINEAGE_LIMIT:
            return ErrorReport(
                "ObjectLost",
                f"the value of {name!r} was lost {times} times; it was computed again {LINEAGE_LIMIT} times",
            )
    return None
