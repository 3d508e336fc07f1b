"""Finds the functions with retries that have only failed so far in a run, so that the leader can tell the run's clients.

A retry waits behind the tasks that have not been tried, so without this a wrong key would show only after every task had
used up its retries. `cluster.runs.failing_jobs` decides whether to warn.

Invariant: a failure counts only when all earlier attempts of its function have ended. Errors often come back sooner than
answers, so the first attempts to end say little.
"""

from __future__ import annotations

import math
from heapq import heappop, heappush

import msgspec

from agentflow.core.control.attempts import LiveAttempts
from agentflow.core.control.commands import AttemptState, ErrorReport
from agentflow.core.control.runs import AttemptRow, RunState
from agentflow.core.nodes.messages import Failing
from agentflow.ids import AttemptId


class FirstFailures:
    """Reads the history of one run as it grows. It is the leader's soft state, and a new leader reads it again."""

    __slots__ = ("_rows_read", "_streaks", "_succeeded")

    def __init__(self) -> None:
        self._rows_read = 0
        self._succeeded: set[str] = set()
        self._streaks: dict[str, _Streak] = {}

    def read(self, run: RunState, live: LiveAttempts) -> bool:
        """Take in the attempts that have ended since the last call, and return whether any more failures count."""
        for row in run.rows[self._rows_read :]:
            options = run.option(row.task)
            function = options.function if options.retries else ""
            if not function or function in self._succeeded or row.is_cached:
                continue
            if row.state is AttemptState.COMPLETED:
                self._succeeded.add(function)
                self._streaks.pop(function, None)
            elif row.state in (AttemptState.FAILED, AttemptState.TIMED_OUT):
                self._streaks.setdefault(function, _Streak()).add(row)
        self._rows_read = len(run.rows)
        if run.ranges:  # these are successful calls of the run's only function
            self._streaks.clear()
        counted = [
            streak.count_before(_oldest_running(live, run, function), run)
            for function, streak in self._streaks.items()
        ]
        return any(counted)

    def found(self) -> tuple[Failing, ...]:
        """Return the commonest failure of each function that has not succeeded."""
        kinds = [streak.kinds.values() for streak in self._streaks.values() if streak.kinds]
        return tuple(max(each, key=lambda failing: failing.occasions) for each in kinds)


class _Streak:
    """The failures of one function. `kinds` has those that count, by the type and the HTTP status of their errors."""

    __slots__ = ("_last_call", "_paused_until", "_uncounted", "kinds")

    def __init__(self) -> None:
        self.kinds: dict[tuple[str, int], Failing] = {}
        self._uncounted: list[tuple[AttemptId, AttemptRow, ErrorReport]] = []
        self._last_call: AttemptId = 0
        self._paused_until = -math.inf

    def add(self, row: AttemptRow) -> None:
        """Note a failed attempt. An error that `retry_on=` excludes fails its task, and so is not hidden."""
        if row.error is not None and row.error.retry:
            heappush(self._uncounted, (row.attempt, row, row.error))

    def count_before(self, attempt: float, run: RunState) -> bool:
        """Count the failures of the attempts before this one, and return whether there were any."""
        size_before = len(self._uncounted)
        while self._uncounted and self._uncounted[0][0] < attempt:
            _, row, error = heappop(self._uncounted)
            kind = error.type, error.http_status
            known = self.kinds.get(kind) or Failing(
                run.function_name(row.task), row.task, msgspec.structs.replace(error, traceback="")
            )
            is_new_call = self._begins_call(row, run)
            self.kinds[kind] = msgspec.structs.replace(
                known,
                calls=known.calls + is_new_call,
                occasions=known.occasions + (is_new_call and self._begins_occasion(row, error)),
                has_several_tasks=known.has_several_tasks or row.task != known.task,
            )
        return len(self._uncounted) < size_before

    def _begins_call(self, row: AttemptRow, run: RunState) -> bool:
        """Return whether an attempt adds to `Failing.calls`. Pass each attempt once, in order."""
        call = row.batch if row.batch and run.option(row.task).joint else row.attempt
        is_new = call != self._last_call
        self._last_call = call
        return is_new

    def _begins_occasion(self, row: AttemptRow, error: ErrorReport) -> bool:
        """Return whether a call adds to `Failing.occasions`. Pass each call once, in order."""
        if error.retry_after_secs is None:
            return True
        if row.assigned < self._paused_until:
            return False
        self._paused_until = row.finished + error.retry_after_secs
        return True


def _oldest_running(live: LiveAttempts, run: RunState, function: str) -> float:
    own = (
        each
        for each, first in live.firsts()
        if first.run is run and run.option(first.task).function == function
    )
    return min(own, default=math.inf)
