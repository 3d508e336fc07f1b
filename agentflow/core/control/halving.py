"""Finds the rows that make a joint batch fail, by calling the function on each half of it.

The rows of a batch that has used up its retries are *set aside* until the end of the log entry, and then queued again as two
*halves*. A half that fails is set aside at once, since halving it is a retry too. A row that stands alone has all its
retries, and fails like any task. For example, if `c` is bad:

    abcd fails      ab completes      cd fails      d completes      c fails

Halving a batch of n bad rows takes 2 * n - 2 calls, and a bug or a wrong key makes all rows bad. So until a call of the
function has succeeded, only one batch is halved at a time, the smallest first, and the others stay aside. After
`Rules.blind_halvings` without a success, they fail with the errors of their batches.

Invariant: while rows are aside, a half of the batch that was halved last is unsettled and not aside. So they never wait for
ever.
"""

from __future__ import annotations

from agentflow.core.control import task_life
from agentflow.core.control.commands import AttemptState
from agentflow.core.control.runs import SETTLED, FailedRow, Halving, RunState, StateCode
from agentflow.core.control.tables import Tables


def halve_failed_batches(tables: Tables) -> None:
    """Queue or fail the rows that are aside, unless they have to wait for the latest halves."""
    for run_id in sorted(tables.runs_with_rows_aside):
        run = tables.runs[run_id]
        for function, halving in run.halvings.items():
            _advance(tables, run, function, halving)
        if not any(halving.aside for halving in run.halvings.values()):
            tables.runs_with_rows_aside.remove(run_id)


def begin_again(run: RunState) -> None:
    """Allow further halvings without a success, because the user retries tasks of a run."""
    for halving in run.halvings.values():
        halving.count = 0


def give_up(tables: Tables, run: RunState) -> None:
    """Forget the rows that are aside, because their run is cancelled."""
    run.halvings.clear()
    tables.runs_with_rows_aside.discard(run.id)


def _advance(tables: Tables, run: RunState, function: int, halving: Halving) -> None:
    _note_success(run, function, halving)
    if halving.has_succeeded:
        for batch in list(halving.aside):
            _halve(tables, run, _take(run, halving, batch))
    while halving.aside and all(run.state[task] in SETTLED for task in halving.latest):
        if halving.count >= run.rules.blind_halvings:
            for batch in list(halving.aside):
                _fail(tables, run, _take(run, halving, batch))
            return
        smallest = min(halving.aside, key=lambda batch: len(halving.aside[batch]))
        rows = _take(run, halving, smallest)
        halving.count += 1
        halving.latest = dict.fromkeys(row.task for row in rows)
        _halve(tables, run, rows)


def _note_success(run: RunState, function: int, halving: Halving) -> None:
    """Look for a completed call among the run's new attempts. Ordinary completions thus need not know of halving."""
    if halving.has_succeeded:
        return
    ended = run.history[halving.attempts_seen :]
    halving.attempts_seen += len(ended)
    halving.has_succeeded = any(
        run.function(row.task) == function and run.option(row.task).joint is not None
        for row in ended
        if row.state is AttemptState.COMPLETED and not row.is_cached
    )


def _take(run: RunState, halving: Halving, batch: int) -> list[FailedRow]:
    """Remove a batch's rows from those aside, and return the ones that were not reset meanwhile to wait for a lost input."""
    return [row for row in halving.aside.pop(batch) if run.state[row.task] == StateCode.RETRYING]


def _halve(tables: Tables, run: RunState, rows: list[FailedRow]) -> None:
    """Queue the rows as two halves. A single row is called again too, since its call may have had others."""
    middle = len(rows) // 2
    for half in (rows[:middle], rows[middle:]):
        for row in half:
            run.half_of[row.task] = half[0].task
            run.failures.pop(row.task, None)
            task_life.requeue_in_place(tables, run, row.task, row.ticket_number)


def _fail(tables: Tables, run: RunState, rows: list[FailedRow]) -> None:
    for row in rows:
        task_life.fail(tables, run, row.task, row.error)
