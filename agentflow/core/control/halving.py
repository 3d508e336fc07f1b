"""Finds the rows that make a joint batch fail, by calling the function on each half of it.

The rows of a batch that has used up its retries are *set aside*, and later queued again as two *halves*. A half that fails is
set aside at once, since halving it is a retry too. A row that stands alone has all its retries, and fails like any task. For
example, if `c` is bad:

    abcd fails      ab completes      cd fails      d completes      c fails

Halving a batch of n bad rows takes 2 * n - 2 calls, and a bug, a wrong key or an outage makes all rows bad.

Law: between two successful calls of a function, at most `Rules.failed_halves` halves fail, not counting retries. That holds
for a run, or for all runs of a `job` together, each of which may then still try one row.

Only a success tells bad rows from an outage, so those calls are spent where one is likely; see `_Search.choose`. Half of them are
spent at once. The others are kept until the map has no other calls left, since one of those may succeed without them. When
all are spent, the rows that are aside fail with the errors of their batches.

Invariant: while rows are aside, a call of their run or job is queued, running or due for a retry. So they never wait for ever.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

from agentflow.core.control import blind_halving
from agentflow.core.control.commands import AttemptState
from agentflow.core.control.halves import fail_all, fail_rows, queue_halves, take_batch
from agentflow.core.control.joint_batches import are_of_one_map, row_in_state, waits_for_rows
from agentflow.core.control.runs import SETTLED, FailedRow, Halving, RunState, StateCode, Streak
from agentflow.core.control.tables import Tables
from agentflow.ids import AttemptId

CANDIDATES: Final = 256
"""The next batch to halve is one of so many that have failed last. That bounds the cost of choosing it."""

LARGE_HALVES: Final = 6
"""So many of the calls that were kept go to the largest batches."""

MAX_JOBS: Final = 64
"""Nothing tells the masters that a job has ended, so they keep the streaks of so many that were active last."""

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


def begin_again(tables: Tables, run: RunState) -> None:
    """Allow further halvings without a success, because the user retries tasks of a run."""
    for function, halving in run.halvings.items():
        if run.rules.bounds_halving:  # the halves that have failed since the last look must not count later
            _Search(tables, run, function).streak.failed_halves = 0
        else:
            halving.count = 0


def hand_over(tables: Tables, run: RunState) -> None:
    """Keep what a run has added to the streak of its job, because it is about to be forgotten."""
    if run.halvings:
        _read_history(run, 0, _streak_of_job(tables, run))  # such a run has one function
    elif run.counts[StateCode.COMPLETED]:  # nothing was halved meanwhile, so its history need not be read
        streak = _streak_of_job(tables, run)
        streak.has_succeeded = True
        streak.failed_halves = 0


def give_up(tables: Tables, run: RunState) -> None:
    """Forget the rows that are aside, because their run is cancelled."""
    run.halvings.clear()
    tables.runs_with_rows_aside.discard(run.id)


def _advance(tables: Tables, run: RunState, function: int, halving: Halving) -> None:
    if not halving.aside:
        return
    search, bound = _Search(tables, run, function), run.rules.failed_halves
    while halving.aside:
        open_halves = search.count_open_halves()
        may_fail = search.streak.failed_halves + open_halves + 2
        is_early = may_fail <= bound // 2
        # Halving several batches at once is faster, but one at a time reaches small halves with fewer calls.
        if open_halves and not (is_early and search.streak.has_succeeded):
            return
        if not is_early and search.expects_other_calls():
            return
        batch = search.choose() if may_fail <= bound else None
        if batch is not None:
            _halve(tables, run, halving, take_batch(run, halving, batch))
        elif search.expects_other_calls():
            return
        elif not (run.job and _try_last_row(tables, run, halving, search.streak)):
            fail_all(tables, run, halving)


def _try_last_row(tables: Tables, run: RunState, halving: Halving, streak: Streak) -> bool:
    """Call one row alone, once in each run of a job that has reached its bound. Return whether it was queued.

    A job cannot wait for its end, nor be retried. Without this, no batch after a block of bad rows might be halved again.
    """
    rows = next(reversed(halving.aside.values()))
    last = rows[-1]
    is_eligible = run.state[last.task] == StateCode.RETRYING and not awaits_success(run, streak, last)
    # With one result for any batch, it would pass.
    if run.half_of or len(rows) == 1 or not is_eligible or last.error.wrong_count == 1:
        return False
    halving.open_halves.update(dict.fromkeys(queue_halves(tables, run, [rows.pop()])))
    return True


def _halve(tables: Tables, run: RunState, halving: Halving, rows: list[FailedRow]) -> None:
    if not rows:
        return
    count, half_sizes = rows[0].error.wrong_count, (len(rows) // 2, len(rows) - len(rows) // 2)
    was_near_miss = run.half_of.get(rows[0].task) in halving.near_misses
    is_near_miss = was_near_miss or (count is not None and count > max(half_sizes))
    # A function may return so many results for any batch, such as one mean or one apology. That half would pass with them.
    if count and count in half_sizes and not is_near_miss:
        fail_rows(tables, run, rows)
        return
    for first in queue_halves(tables, run, rows):
        halving.open_halves[first] = None
        if is_near_miss:
            halving.near_misses[first] = None
        else:
            halving.near_misses.pop(first, None)


class _Search:
    """The halving of one function of a run, within one log entry. Creating it brings the streak up to date."""

    def __init__(self, tables: Tables, run: RunState, function: int) -> None:
        self._tables = tables
        self._run = run
        self._runs = _runs_of_job(tables, run)
        self._halvings = [_halving_of(each, function) for each in self._runs]
        self._own = run.halvings[function]
        self.streak = _streak_of_job(tables, run) if run.job else self._own.streak
        for each in self._runs:
            _read_history(each, function, self.streak)
            # The rows that another run of the job has found in the cache count like those of this one.
            self.streak.has_succeeded |= bool(run.job and each.counts[StateCode.COMPLETED])

    def count_open_halves(self) -> int:
        """Return the number of halves that are yet to end."""
        for run, halving in zip(self._runs, self._halvings, strict=True):
            # A half may also end without a call: it is skipped, or waits for a lost input.
            halving.open_halves = {task: None for task in halving.open_halves if _is_due(run, task)}
        return sum(len(halving.open_halves) for halving in self._halvings)

    def expects_other_calls(self) -> bool:
        """Return whether the job, or the map whose batch has failed last, has calls whose success is worth waiting for."""
        run = self._run
        failed_batches = sum(len(halving.aside) for halving in self._halvings)
        if not self.streak.has_succeeded and failed_batches >= run.rules.failed_halves:
            return False  # it is probably a bug, which should not take the whole map to show
        if run.job:
            return any(_can_go_on(self._tables, each) for each in self._runs)
        task = next(reversed(self._own.aside.values()))[0].task
        states = StateCode.RUNNING, StateCode.READY, StateCode.PENDING
        has_other_rows = any(row_in_state(run, task, state) is not None for state in states) or any(
            are_of_one_map(run, task, other) for other in _backing_off(self._tables, run)
        )
        # Those rows may wait for inputs that are aside, or to fill a batch with such rows.
        return has_other_rows and _can_go_on(self._tables, run)

    def choose(self) -> AttemptId | None:
        """Return the batch whose halving is likeliest to lead to a success, or None if none may be halved."""
        recent = islice(reversed(self._own.aside.items()), CANDIDATES)
        batches = {
            batch: rows for batch, rows in recent if not awaits_success(self._run, self.streak, rows[0])
        }
        if not batches:
            return None
        # Bad rows often come in a block, as missing values do in a sorted table. The good rows are then at its ends.
        at_ends = [batch for batch, rows in batches.items() if _is_at_end(self._run, rows)]
        if at_ends:
            return min(at_ends, key=lambda batch: len(batches[batch]))
        # Small halves find good rows among many bad ones. A few large ones find a batch that lies between two blocks.
        late_halves = self.streak.failed_halves - self._run.rules.failed_halves // 2
        choose = max if 0 <= late_halves < LARGE_HALVES else min
        return choose(batches, key=lambda batch: len(batches[batch]))


def streak_of(tables: Tables, run: RunState, function: int) -> Streak:
    """Return the streak that bounds the halving of a function of a run. It may lack the latest calls."""
    return tables.job_streaks.get(run.job) or run.halvings.get(function, Halving()).streak


def _streak_of_job(tables: Tables, run: RunState) -> Streak:
    streaks = tables.job_streaks
    streaks[run.job] = streaks.pop(run.job, Streak())  # this moves it to the end
    if len(streaks) > MAX_JOBS:
        del streaks[next(iter(streaks))]
    return streaks[run.job]


def awaits_success(run: RunState, streak: Streak, row: FailedRow) -> bool:
    """Return whether a row's error only `may_be_of_row`, and no other row has a result yet, not even from the cache.

    A user who retries the run believes that it can succeed, and every batch may have a bad row.
    """
    if not row.error.is_of_whole_call or streak.has_succeeded or run.reopened:
        return False
    return row_in_state(run, row.task, StateCode.COMPLETED) is None


def _runs_of_job(tables: Tables, run: RunState) -> list[RunState]:
    """Return the runs that share a streak with this one."""
    return [each for each in tables.runs.values() if each.job == run.job] if run.job else [run]


def _halving_of(run: RunState, function: int) -> Halving:
    if function not in run.halvings:
        run.halvings[function] = Halving()
    return run.halvings[function]


def _read_history(run: RunState, function: int, streak: Streak) -> None:
    """Take in the attempts that have ended since the last look. Ordinary completions thus need not know of halving."""
    halving = run.halvings[function]
    ended = run.history[halving.attempts_seen :]
    halving.attempts_seen += len(ended)
    for row in ended:
        has_completed = row.state is AttemptState.COMPLETED
        if row.task in halving.open_halves and (has_completed or row.state in _FAILURES):
            del halving.open_halves[row.task]
            streak.failed_halves += not has_completed
        if has_completed and not row.is_cached and _is_row(run, row.task, function):
            streak.has_succeeded = True
            streak.failed_halves = 0


def _is_due(run: RunState, task: int) -> bool:
    return task in run.half_of and run.state[task] not in SETTLED and run.state[task] != StateCode.PENDING


def _is_row(run: RunState, task: int, function: int) -> bool:
    return run.function(task) == function and run.option(task).joint is not None


def _can_go_on(tables: Tables, run: RunState) -> bool:
    """Return whether a run will make another call even if nothing is halved."""
    if run.counts[StateCode.RUNNING] or next(_backing_off(tables, run), None) is not None:
        return True
    if not run.counts[StateCode.READY]:
        return False
    demands = {tables.queue.demand_of(options, run.level) for options in run.options}
    return any(tables.queue.lanes_of(each) and not waits_for_rows(tables, each) for each in demands)


def _backing_off(tables: Tables, run: RunState) -> Iterator[int]:
    for _, _, delayed_run, task in tables.delayed:
        if delayed_run is run and run.state[task] == StateCode.RETRYING:
            yield task


def _is_at_end(run: RunState, rows: list[FailedRow]) -> bool:
    """Return whether a batch is next to a row that has completed, or at an end of its map."""
    function = run.function(rows[0].task)
    return any(
        not 0 <= task < len(run.state)
        or run.state[task] == StateCode.COMPLETED
        or not _is_row(run, task, function)
        for task in (rows[0].task - 1, rows[-1].task + 1)
    )
