"""Estimates the time that a run has left, or declines to. It measures the run, and `run_forecast` does the arithmetic.

Law: there is an estimate only if every function that is yet to be called has returned, and none is failing throughout.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from typing import Final

from agentflow.backends.started import Started
from agentflow.core.control.commands import CALLS
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import RunState, StateCode
from agentflow.ids import AttemptId
from agentflow.observe.waiting.call_forecast import CallForecast
from agentflow.observe.waiting.call_history import CallHistory, Function
from agentflow.observe.waiting.run_forecast import (
    MAX_PATH_TASKS,
    RunningCall,
    group_of,
    is_one_group,
    outlook_of,
    secs_left,
    stage_of,
    unsettled_groups,
)

MIN_PACE_SECS: Final = 0.9
PACE_SECS: Final = 10.0
"""How many calls run at once is measured over at least the first of these times, and over the latest of the second."""

SHORT_SECS: Final = 0.1
"""Shorter calls keep no slot busy, so only the measured pace says how fast they end."""

START_SECS: Final = 0.3
"""The start of a running call may have been this much later than it seems."""

EARLY_SHARE: Final = 0.25
"""The calls that have ended count only if at most this share as many have been running all the time."""

MAX_DOUBT: Final = 2.0
"""There is no estimate if the worst case takes longer than the best by this factor."""

MAX_OPTIONS: Final = 1000
"""With more distinct sets of options, an estimate would keep the cluster's loop waiting for too long."""

TASK_SECS: Final = 3e-6
OPTION_SECS: Final = 1e-3
"""An estimate counts down for so long before the next is made, for each task and each set of options.

That is about 30 times what they add to the time of making one.
"""


class TimeLeft:
    """Follows one run. Its owner calls `estimate` repeatedly, inside `BackendView.read`."""

    def __init__(self) -> None:
        self._history = CallHistory()
        self._started_at: dict[AttemptId, float] = {}
        self._looked_at = -math.inf
        self._due = -math.inf
        self._ends_at = -math.inf
        self._busy_secs = 0.0
        self._was_saturated = False
        self._pace = deque[tuple[float, float]]()
        """The length of each recent interval in which the run had more to do than it could, and its calls' time in it."""

    def estimate(
        self, plane: Plane, run: RunState, started: Started, now: float, *, is_moving: bool
    ) -> float | None:
        """Return the cluster seconds until the run ends, or None if that is unknown.

        Unless it `is_moving`, the run is at a standstill, which says nothing about its pace.
        """
        self._history.read(run)
        running = self._running(run, started, now)
        self._measure_pace(run, running, now, is_moving=is_moving)
        self._was_saturated = is_moving and self._is_saturated(plane, run, started)
        self._looked_at = now
        if not is_moving or run.done:
            self._due = now
            return None
        if now >= self._due:
            secs = self._estimate(plane, run, running, now)
            self._ends_at = -math.inf if secs is None else now + secs
            self._due = now + _pause_secs(run)
        return self._ends_at - now if self._ends_at > now else None

    def _estimate(self, plane: Plane, run: RunState, running: list[RunningCall], now: float) -> float | None:
        if len(run.options) > MAX_OPTIONS:
            return None
        groups = unsettled_groups(run)
        if not groups or not all(self._history.functions[group.function].is_known for group in groups):
            return None
        if self._knows_only_quickest(running, now):
            return None
        at_once = self._calls_at_once(plane, len(running))
        if at_once is None:
            return None
        outlook = outlook_of(plane, run, groups, running, now)
        left = Counter[Function]()
        for group, count in groups.items():
            left[group.function] += count
        functions = self._history.functions
        hopeful = {each: CallForecast(functions[each], left[each], is_hopeful=True) for each in left}
        cautious = {each: CallForecast(functions[each], left[each], is_hopeful=False) for each in left}
        best = secs_left(plane, run, outlook, hopeful, at_once, now)
        worst = secs_left(plane, run, outlook, cautious, at_once, now)
        if best is None or worst is None or worst > MAX_DOUBT * best:
            return None
        return math.sqrt(best * worst)

    def _knows_only_quickest(self, running: list[RunningCall], now: float) -> bool:
        """Return whether many calls have been running since before the first one returned. Those are the slower ones."""
        functions = self._history.functions
        early = Counter(
            call.group.function
            for call in running
            if now - call.elapsed < functions[call.group.function].first_success_at - START_SECS
        )
        return any(
            count > EARLY_SHARE * len(functions[function].succeeded) for function, count in early.items()
        )

    # --- how many calls run at once -------------------------------------------------------------------------

    def _running(self, run: RunState, started: Started, now: float) -> list[RunningCall]:
        own = {attempt: live for attempt, live in started.attempts.items() if live.run is run}
        # A call that was not running at the last look has started since, however long ago it was assigned.
        self._started_at = {
            attempt: self._started_at.get(attempt, max(live.assigned, self._looked_at))
            for attempt, live in own.items()
        }
        running = []
        for attempt, live in own.items():
            if run.kind(live.task) in CALLS:
                stage = stage_of(run, live.task, size=len(started.rows[attempt]))
                running.append(
                    RunningCall(live.task, group_of(run, live.task), stage, now - self._started_at[attempt])
                )
        return running

    def _measure_pace(
        self, run: RunState, running: list[RunningCall], now: float, *, is_moving: bool
    ) -> None:
        busy_secs = self._history.busy_secs + sum(call.elapsed for call in running)
        if self._was_saturated and is_moving and now > self._looked_at:
            self._pace.append((now - self._looked_at, busy_secs - self._busy_secs))
            while sum(secs for secs, _ in self._pace) - self._pace[0][0] > PACE_SECS:
                self._pace.popleft()
        self._busy_secs = busy_secs

    def _is_saturated(self, plane: Plane, run: RunState, started: Started) -> bool:
        """Return whether the run could not go faster with more tasks. Only then does its pace show how many fit."""
        if plane.rates.meters and not all(plane.rates.is_open(options.rate) for options in run.options):
            return False  # the forecast has the times of its permits
        latest = [calls.succeeded[-1] for calls in self._history.functions.values() if calls.succeeded]
        has_short_calls = bool(latest) and max(call.secs for call in latest) < SHORT_SECS
        has_long_graph = bool(run.targets) and run.left > MAX_PATH_TASKS
        has_rows_aside = run.id in plane.tables.runs_with_rows_aside
        return has_short_calls or has_long_graph or has_rows_aside or started.counts(run)[StateCode.READY] > 0

    def _calls_at_once(self, plane: Plane, running: int) -> float | None:
        secs = sum(secs for secs, _ in self._pace)
        busy_secs = sum(busy for _, busy in self._pace)
        if self._was_saturated:
            return busy_secs / secs if secs >= MIN_PACE_SECS and busy_secs > 0 else None
        return max(
            running, sum(worker.parallelism for worker in plane.workers.values() if worker.takes_tasks), 1
        )


def _pause_secs(run: RunState) -> float:
    counted_tasks = len(run.failures) + len(run.half_of) if is_one_group(run) else len(run.ids)
    return TASK_SECS * counted_tasks + OPTION_SECS * len(run.options)
