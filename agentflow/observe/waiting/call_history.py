"""Learns from a run's finished attempts how long the calls of each function take, and how often they fail."""

from __future__ import annotations

import math
from collections import defaultdict, deque
from statistics import fmean
from typing import Final, NamedTuple, TypeAlias

from agentflow.backends.joint_calls import call_of
from agentflow.core.control.commands import CALLS, AttemptState, TaskOptions
from agentflow.core.control.runs import AttemptRange, AttemptRow, RunState
from agentflow.ids import AttemptId

RECENT_CALLS: Final = 100
MAX_NEW_ROWS: Final = 1000
"""Of the attempts that have ended since the last look, only so many are read. The cluster's loop is waiting."""

OUTAGE_CALLS: Final = 4
"""So many first calls that fail in a row are taken for an outage, whose duration is unknown."""

BLOCK_HALVES: Final = 6
"""So many halves that fail in a row show many bad rows. Halving may then find good ones, or give up."""

_FAILURES: Final = (AttemptState.FAILED, AttemptState.TIMED_OUT)


class Call(NamedTuple):
    """The duration of a call, its number of rows, and the `weight_of` and the position of its task."""

    secs: float
    size: int
    weight: float
    task: int

    @property
    def unit_secs(self) -> float:
        """The duration that it would have had with a weight of 1."""
        return self.secs / self.weight


Function: TypeAlias = tuple[int, bool]
"""The number of a function, and whether its tasks have a `duration=`. Calls are compared only with others of this kind."""


def function_of(run: RunState, task: int) -> Function:
    """Return the kind of a task's calls."""
    return run.function(task), run.option(task).duration > 0


def weight_of(options: TaskOptions) -> float:
    """Return how long a task takes in relation to the others of its `Function`. The longest are also called first."""
    return options.duration or 1.0


class FunctionCalls:
    """The recent calls of one function.

    Attributes
    ----------
    succeeded, failed : deque of Call
        The calls.
    firsts, retries, halves : deque of bool
        Whether each has failed: of the first calls of tasks, of those that repeat a failed call, and of the halves of one.
    first_success_at : float
        When the first call returned.
    """

    def __init__(self) -> None:
        self.succeeded = deque[Call](maxlen=RECENT_CALLS)
        self.failed = deque[Call](maxlen=RECENT_CALLS)
        self.firsts = deque[bool](maxlen=RECENT_CALLS)
        self.retries = deque[bool](maxlen=RECENT_CALLS)
        self.halves = deque[bool](maxlen=RECENT_CALLS)
        self.first_success_at = math.inf
        self._firsts_failed_in_a_row = 0
        self._halves_failed_in_a_row = 0
        self._successes_since_wait: float = math.inf

    @property
    def is_known(self) -> bool:
        """Whether these calls say anything about the next ones."""
        is_failing = (
            self._firsts_failed_in_a_row >= OUTAGE_CALLS or self._halves_failed_in_a_row >= BLOCK_HALVES
        )
        return bool(self.succeeded) and not is_failing and self._successes_since_wait >= RECENT_CALLS

    def add_success(self, call: Call, kind: deque[bool]) -> None:
        """Note a call that has returned. `kind` is one of `firsts`, `retries` and `halves`."""
        has_recovered = self._firsts_failed_in_a_row >= OUTAGE_CALLS or self._successes_since_wait == 0
        if has_recovered and kind is not self.halves:
            for outcomes in (self.firsts, self.retries, self.halves):
                outcomes.clear()
            # The service was to blame, so the calls that have failed will probably pass now.
            self.retries += [False] * OUTAGE_CALLS
        self._firsts_failed_in_a_row = 0
        self._halves_failed_in_a_row = 0
        self._successes_since_wait += 1
        self.succeeded.append(call)
        kind.append(False)

    def add_failure(self, call: Call, kind: deque[bool]) -> None:
        """Note a call that has failed."""
        self._firsts_failed_in_a_row += kind is self.firsts
        self._halves_failed_in_a_row += kind is self.halves
        self.failed.append(call)
        kind.append(True)

    def add_request_to_wait(self) -> None:
        """Note a `Retry-After` or a `NotYet`. They tend to recur at unpredictable times."""
        self._successes_since_wait = 0


class CallHistory:
    """Reads the history of one run as it grows.

    Attributes
    ----------
    functions : dict
        The calls of each `Function`.
    busy_secs : float
        The total duration of the calls that were read.
    """

    def __init__(self) -> None:
        self.functions = defaultdict[Function, FunctionCalls](FunctionCalls)
        self.busy_secs = 0.0
        self._rows_read = 0
        self._ranges_read = 0
        self._latest_sizes: dict[int, int] = {}
        """The size of each task's latest call, if that has failed. Only a smaller one is a half."""

    def read(self, run: RunState) -> None:
        """Take in the attempts that have ended since the last call."""
        for rows in run.ranges[max(self._ranges_read, len(run.ranges) - MAX_NEW_ROWS) :]:
            self._read_range(run, rows)
        new_rows = len(run.rows) - self._rows_read
        sample = run.rows[max(self._rows_read, len(run.rows) - MAX_NEW_ROWS) :]
        self._rows_read, self._ranges_read = len(run.rows), len(run.ranges)
        if not sample:
            return
        self.busy_secs += new_rows * fmean(row.finished - row.started for row in sample)
        # The rows of a call have equal shares of its time, and the last one tells their number.
        last_rows: dict[AttemptId, AttemptRow] = {}
        for row in sample:
            if run.kind(row.task) in CALLS and not row.is_cached:
                last_rows[call_of(run, row)] = row
        for call, row in last_rows.items():
            self._read_call(run, row, size=row.attempt - call + 1)

    def _read_range(self, run: RunState, rows: AttemptRange) -> None:
        totals, calls = rows.completed.totals, self.functions[function_of(run, rows.task)]
        self.busy_secs += totals.secs
        calls.first_success_at = min(calls.first_success_at, rows.assigned + totals.secs)
        size = rows.completed.attempts[-1] - rows.batch + 1 if run.option(rows.task).joint else 1
        calls.add_success(
            Call(size * totals.secs / len(rows), size, weight_of(run.option(rows.task)), rows.task),
            calls.firsts,
        )

    def _read_call(self, run: RunState, row: AttemptRow, size: int) -> None:
        calls = self.functions[function_of(run, row.task)]
        call = Call(size * (row.finished - row.started), size, weight_of(run.option(row.task)), row.task)
        if row.number == 1 or not (row.task in self._latest_sizes or row.task in run.half_of):
            kind = calls.firsts
        else:
            kind = calls.retries if self._latest_sizes.get(row.task) == size else calls.halves
        if row.state is AttemptState.COMPLETED:
            self._latest_sizes.pop(row.task, None)
            calls.add_success(call, kind)
            calls.first_success_at = min(calls.first_success_at, row.finished)
        elif row.state is AttemptState.POSTPONED or (row.error is not None and row.error.retry_after_secs):
            calls.add_request_to_wait()
        elif row.state in _FAILURES:
            self._latest_sizes[row.task] = size
            calls.add_failure(call, kind)
