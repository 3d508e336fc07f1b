"""Finds the rows that make a joint batch fail, by calling the function on each half of it.

The rows of a batch that has used up its retries are *set aside*, and later queued again as two *halves*. A half that fails is
set aside at once, since halving it is a retry too. A row that stands alone has all its retries, and fails like any task. For
example, if `c` is bad:

    abcd fails      ab completes      cd fails      d completes      c fails

Halving a batch of n bad rows takes 2 * n - 2 calls, and a bug, a wrong key or an outage makes all rows bad.

Law: between two successful calls of a function in a run, at most `Rules.failed_halves` halves fail, not counting retries.

Only a success tells bad rows from an outage, so those calls are spent where one is likely; see `_choose`. Half of them are
spent at once. The others are kept until the map has no other calls left, since one of those may succeed without them. When
all are spent, the rows that are aside fail with the errors of their batches.

Invariant: while rows are aside, a call of their map is queued, running or due for a retry. So they never wait for ever.
"""

from __future__ import annotations

from itertools import islice
from typing import Final

from agentflow.core.control import blind_halving
from agentflow.core.control.commands import AttemptState
from agentflow.core.control.halves import fail_all, queue_halves, take_batch
from agentflow.core.control.joint_batches import are_of_one_map, pending_row, row_in_state
from agentflow.core.control.runs import SETTLED, FailedRow, Halving, RunState, StateCode
from agentflow.core.control.tables import Tables
from agentflow.ids import AttemptId

CANDIDATES: Final = 256
"""The next batch to halve is one of so many that have failed last. That bounds the cost of choosing it."""

LARGE_HALVES: Final = 6
"""So many of the calls that were kept go to the largest batches."""

_FAILURES: Final = (AttemptState.FAILED, AttemptState.TIMED_OUT, AttemptState.LOST)


def halve_failed_batches(tables: Tables) -> None:
    """Queue or fail the rows that are aside, unless they have to wait for other calls."""
    for run_id in sorted(tables.runs_with_rows_aside):
        run = tables.runs[run_id]
        advance = _advance if run.rules.bounds_halving else blind_halving.advance
        for function, halving in run.halvings.items():
            advance(tables, run, function, halving)
        if not any(halving.aside for halving in run.halvings.values()):
            tables.runs_with_rows_aside.remove(run_id)


def begin_again(run: RunState) -> None:
    """Allow further halvings without a success, because the user retries tasks of a run."""
    for function, halving in run.halvings.items():
        if run.rules.bounds_halving:  # the halves that have failed since the last look must not count later
            _read_history(run, function, halving)
        halving.count = 0


def give_up(tables: Tables, run: RunState) -> None:
    """Forget the rows that are aside, because their run is cancelled."""
    run.halvings.clear()
    tables.runs_with_rows_aside.discard(run.id)


def _advance(tables: Tables, run: RunState, function: int, halving: Halving) -> None:
    _read_history(run, function, halving)
    while halving.aside:
        # A half may also end without a call: it is skipped, or waits for a lost input.
        halving.latest = {task: None for task in halving.latest if _is_due(run, task)}
        may_fail = halving.count + len(halving.latest) + 2
        is_early = may_fail <= run.rules.failed_halves // 2
        # Halving several batches at once is faster, but one at a time reaches small halves with fewer calls.
        if halving.latest and not (is_early and halving.has_succeeded):
            return
        if not is_early and _expects_other_calls(tables, run, halving):
            return
        batch = _choose(run, halving) if may_fail <= run.rules.failed_halves else None
        if batch is not None:
            halving.latest.update(dict.fromkeys(queue_halves(tables, run, take_batch(run, halving, batch))))
        elif _expects_other_calls(tables, run, halving):
            return
        else:
            fail_all(tables, run, halving)


def _is_due(run: RunState, task: int) -> bool:
    return task in run.half_of and run.state[task] not in SETTLED and run.state[task] != StateCode.PENDING


def _read_history(run: RunState, function: int, halving: Halving) -> None:
    """Take in the attempts that have ended since the last look. Ordinary completions thus need not know of halving."""
    if not halving.attempts_seen:
        halving.cached_rows = sum(
            state == StateCode.COMPLETED and not run.tries[task] and _is_row(run, task, function)
            for task, state in enumerate(run.state)
        )
    ended = run.history[halving.attempts_seen :]
    halving.attempts_seen += len(ended)
    for row in ended:
        has_completed = row.state is AttemptState.COMPLETED
        if row.task in halving.latest and (has_completed or row.state in _FAILURES):
            del halving.latest[row.task]
            halving.count += not has_completed
        if not (has_completed and _is_row(run, row.task, function)):
            continue
        if row.is_cached:
            halving.cached_rows += 1
        else:
            halving.count = 0
            halving.has_succeeded = True
            halving.batched_rows += row.batch != 0


def _is_row(run: RunState, task: int, function: int) -> bool:
    return run.function(task) == function and run.option(task).joint is not None


def _expects_other_calls(tables: Tables, run: RunState, halving: Halving) -> bool:
    """Return whether the map whose batch has failed last has further calls, whose success is worth waiting for."""
    if not halving.has_succeeded and len(halving.aside) >= run.rules.failed_halves:
        return False  # it is probably a bug, which should not take the whole map to show
    task = next(reversed(halving.aside.values()))[0].task
    if row_in_state(run, task, StateCode.RUNNING) is not None:
        return True
    # Queued rows may wait to fill a batch with others whose inputs are aside.
    if row_in_state(run, task, StateCode.READY) is not None and pending_row(run, task) is None:
        return True
    return any(
        delayed_run is run and run.state[other] == StateCode.RETRYING and are_of_one_map(run, task, other)
        for _, _, delayed_run, other in tables.delayed
    )


def _choose(run: RunState, halving: Halving) -> AttemptId | None:
    """Return the batch whose halving is likeliest to lead to a success, or None if none may be halved."""
    recent = islice(reversed(halving.aside.items()), CANDIDATES)
    batches = {batch: rows for batch, rows in recent if may_be_halved(run, halving, rows[0])}
    if not batches:
        return None
    # Bad rows often come in a block, as missing values do in a sorted table. The good rows are then at its ends.
    at_ends = [batch for batch, rows in batches.items() if _is_at_end(run, rows)]
    if at_ends:
        return min(at_ends, key=lambda batch: len(batches[batch]))
    # Small halves find good rows among many bad ones. A few large ones find a batch that lies between two blocks.
    late_calls = halving.count - run.rules.failed_halves // 2
    choose = max if 0 <= late_calls < LARGE_HALVES else min
    return choose(batches, key=lambda batch: len(batches[batch]))


def may_be_halved(run: RunState, halving: Halving, row: FailedRow) -> bool:
    """Return False for an error that only `may_be_of_row`, while nothing shows that the function can answer a batch."""
    if not row.error.is_of_whole_call or row.task in run.half_of:
        return True
    # A function that always returns n results, such as one mean, passes with n items. So it would with halves of that size.
    has_answered_batch = halving.batched_rows not in (0, row.error.wrong_count)
    joint = run.option(row.task).joint
    return has_answered_batch or (joint is not None and halving.cached_rows >= joint.size)


def _is_at_end(run: RunState, rows: list[FailedRow]) -> bool:
    """Return whether a batch is next to a row that has completed, or at an end of its map."""
    function = run.function(rows[0].task)
    return any(
        not 0 <= task < len(run.state)
        or run.state[task] == StateCode.COMPLETED
        or not _is_row(run, task, function)
        for task in (rows[0].task - 1, rows[-1].task + 1)
    )
