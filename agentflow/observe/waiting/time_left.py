"""Estimates the time that a run has left, or declines to.

The end is no sooner than either of two times: the durations of the remaining calls, divided by how many run at once; and the
longest chain of calls that have to follow one another, as dependencies, retries or halves. A scheduler that leaves no slot
idle needs at most their sum (Graham, 1966). The estimate is halfway between the larger one and the sum.

Law: there is an estimate only if every function that is yet to be called has returned, and none is failing throughout.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict, deque
from collections.abc import Iterator
from itertools import compress, repeat
from typing import Final, NamedTuple, TypeAlias

from agentflow.backends.started import Started
from agentflow.core.control.commands import CALLS, Rate, TaskKind, TaskOptions
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import SETTLED, RunState, StateCode
from agentflow.ids import AttemptId
from agentflow.observe.waiting.call_forecast import CallForecast, Cost, Stage
from agentflow.observe.waiting.call_history import CallHistory, Function, function_of

MIN_PACE_SECS: Final = 0.9
PACE_SECS: Final = 10.0
"""How many calls run at once is measured over at least the first of these times, and over the latest of the second."""

SHORT_SECS: Final = 0.1
"""Shorter calls keep no slot busy, so only the measured pace says how fast they end."""

START_SECS: Final = 0.3
"""The start of a running call may have been this much later than it seems."""

MAX_DOUBT: Final = 2.5
"""There is no estimate if the worst case takes longer than the best by this factor."""

MAX_PATH_TASKS: Final = 2000
"""With more tasks left, the dependencies are not followed. The measured pace includes their effect so far."""

MAX_OPTIONS: Final = 1000
"""With more distinct sets of options, an estimate would keep the cluster's loop waiting for too long."""

TASK_SECS: Final = 3e-6
OPTION_SECS: Final = 1e-3
"""An estimate counts down for so long before the next is made, for each task and each set of options.

That is about 30 times what they add to the time of making one.
"""

_UNSETTLED: Final = bytes([state not in SETTLED for state in range(256)])

_UNKNOWN_KINDS: Final = (TaskKind.EXPAND, TaskKind.INPUT)
"""Such a task adds an unknown number of others, or waits for another run."""


Forecasts: TypeAlias = dict[Function, CallForecast]


class _Group(NamedTuple):
    """The tasks with one function and one set of options."""

    function: Function
    option: int


class _Running(NamedTuple):
    task: int
    group: _Group
    stage: Stage
    elapsed: float


class _Outlook(NamedTuple):
    """What a run has left: the stages that have yet to make a call, by group, and the calls in progress."""

    waiting: dict[_Group, Counter[Stage]]
    running: list[_Running]
    delay_secs: float
    """The longest that is left of a backoff."""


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

    def _estimate(self, plane: Plane, run: RunState, running: list[_Running], now: float) -> float | None:
        if len(run.options) > MAX_OPTIONS:
            return None
        groups = _unsettled_groups(run)
        if not groups or not all(self._history.functions[group.function].is_known for group in groups):
            return None
        if self._knows_only_quickest(running, now):
            return None
        at_once = self._calls_at_once(plane, len(running))
        if at_once is None:
            return None
        outlook = _outlook(plane, run, groups, running, now)
        functions = {group.function: self._history.functions[group.function] for group in groups}
        hopeful = {each: CallForecast(calls, is_hopeful=True) for each, calls in functions.items()}
        cautious = {each: CallForecast(calls, is_hopeful=False) for each, calls in functions.items()}
        best = _forecast(plane, run, outlook, hopeful, at_once, now)
        worst = _forecast(plane, run, outlook, cautious, at_once, now)
        if best is None or worst is None or worst > MAX_DOUBT * best:
            return None
        return math.sqrt(best * worst)

    def _knows_only_quickest(self, running: list[_Running], now: float) -> bool:
        """Return whether many calls have been running since before the first one returned. Those are the slower ones."""
        functions = self._history.functions
        early = Counter(
            call.group.function
            for call in running
            if now - call.elapsed < functions[call.group.function].first_success_at - START_SECS
        )
        return any(4 * count > len(functions[function].succeeded) for function, count in early.items())

    # --- how many calls run at once -------------------------------------------------------------------------

    def _running(self, run: RunState, started: Started, now: float) -> list[_Running]:
        own = {attempt: live for attempt, live in started.attempts.items() if live.run is run}
        # A call that was not running at the last look has started since, however long ago it was assigned.
        self._started_at = {
            attempt: self._started_at.get(attempt, max(live.assigned, self._looked_at))
            for attempt, live in own.items()
        }
        running = []
        for attempt, live in own.items():
            if run.kind(live.task) in CALLS:
                stage = _stage(run, live.task, size=len(started.rows[attempt]))
                running.append(
                    _Running(live.task, _group(run, live.task), stage, now - self._started_at[attempt])
                )
        return running

    def _measure_pace(self, run: RunState, running: list[_Running], now: float, *, is_moving: bool) -> None:
        busy_secs = self._history.busy_secs + sum(call.elapsed for call in running)
        if self._was_saturated and is_moving and now > self._looked_at:
            self._pace.append((now - self._looked_at, busy_secs - self._busy_secs))
            while sum(secs for secs, _ in self._pace) - self._pace[0][0] > PACE_SECS:
                self._pace.popleft()
        self._busy_secs = busy_secs

    def _is_saturated(self, plane: Plane, run: RunState, started: Started) -> bool:
        """Return whether the run could not go faster with more tasks. Only then does its pace show how many fit."""
        if plane.rates.meters and not all(plane.rates.is_open(options.rate) for options in run.options):
            return False  # `_rate_secs` covers that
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
    counted_tasks = len(run.failures) + len(run.half_of) if _is_one_group(run) else len(run.ids)
    return TASK_SECS * counted_tasks + OPTION_SECS * len(run.options)


def _is_one_group(run: RunState) -> bool:
    return len(run.options) == 1 and not (run.functions or run.kinds)


# --- the forecast -------------------------------------------------------------------------------------------


def _forecast(
    plane: Plane, run: RunState, outlook: _Outlook, forecasts: Forecasts, at_once: float, now: float
) -> float | None:
    """Return the seconds left under these forecasts of the functions, or None if a running call contradicts them."""
    remaining = {}
    overdue = []
    for call in outlook.running:
        forecast, options = forecasts[call.group.function], run.options[call.group.option]
        remaining[call.task] = forecast.remaining_secs(options, call.stage.size, call.elapsed)
        if forecast.is_overdue(options, call.stage.size, call.elapsed):
            overdue.append(call)
    costs = list(_costs(run, outlook, forecasts, remaining))
    calls = sum(cost.calls for _, cost in costs) + len(remaining)
    busy_secs = sum(cost.busy_secs for _, cost in costs)
    work_secs = max(busy_secs / at_once, _limited_secs(plane, costs, now))
    path_secs = max((cost.path_secs for _, cost in costs), default=0.0)
    if (run.targets or run.later) and run.left <= MAX_PATH_TASKS:
        path_secs = max(path_secs, _critical_path_secs(run, forecasts, remaining))
    mean_secs = busy_secs / calls if calls else 0.0
    path_secs += mean_secs * max(each.straggler_factor(min(at_once, calls)) for each in forecasts.values())
    secs = max(work_secs, path_secs) + min(work_secs, path_secs) / 2
    # Near the end of uneven calls, one of them decides, and nobody knows how long it takes.
    spread_secs = max(
        (
            forecasts[call.group.function].spread_secs(run.options[call.group.option])
            for call in outlook.running
        ),
        default=0.0,
    )
    hangs_on_one_call = spread_secs > secs or any(3 * call.elapsed > secs for call in overdue)
    have_calls_changed = 2 * len(overdue) > len(outlook.running)
    return None if hangs_on_one_call or have_calls_changed else secs


def _costs(
    run: RunState, outlook: _Outlook, forecasts: Forecasts, remaining: dict[int, float]
) -> Iterator[tuple[TaskOptions, Cost]]:
    """Yield what the tasks of each group and stage have left. `remaining` has the time left of the running calls."""
    # Together, the running calls may be likely to need a retry, although none is by itself.
    running = defaultdict[tuple[_Group, Stage], list[float]](list)
    for call in outlook.running:
        running[call.group, call.stage].append(remaining[call.task])
    for (group, stage), secs in running.items():
        options = run.options[group.option]
        later = forecasts[group.function].cost(options, stage, len(secs), is_running=True)
        yield options, Cost(later.calls, sum(secs) + later.busy_secs, max(secs) + later.path_secs)
    for group, stages in outlook.waiting.items():
        options = run.options[group.option]
        for stage, count in stages.items():
            cost = forecasts[group.function].cost(options, stage, count)
            delay_secs = outlook.delay_secs if stage.failures else 0.0
            yield options, cost._replace(path_secs=delay_secs + cost.path_secs)


def _group(run: RunState, task: int) -> _Group:
    return _Group(function_of(run, task), run.option_of[task])


def _stage(run: RunState, task: int, size: int) -> Stage:
    return Stage(size, run.failures.get(task, 0), task in run.half_of)


def _unsettled_groups(run: RunState) -> Counter[_Group] | None:
    """Count the unsettled tasks that call a function, or return None if others may follow."""
    if _is_one_group(run):
        return Counter({_group(run, 0): run.left})
    pairs = zip(run.functions or repeat(0), run.option_of, strict=False)
    counts = Counter(compress(pairs, run.state.translate(_UNSETTLED)))
    for task, kind in run.kinds.items():
        if kind not in CALLS and run.state[task] not in SETTLED:
            if kind in _UNKNOWN_KINDS:
                return None
            counts[run.function(task), run.option_of[task]] -= 1
    return Counter(
        {
            _Group((function, run.options[option].duration > 0), option): count
            for (function, option), count in counts.items()
            if count
        }
    )


def _outlook(
    plane: Plane, run: RunState, groups: Counter[_Group], running: list[_Running], now: float
) -> _Outlook:
    untried = groups.copy()
    for call in running:
        untried[call.group] -= call.stage.size
    waiting = {group: Counter[Stage]() for group in groups}
    aside = {row.task: rows for each in run.halvings.values() for rows in each.aside.values() for row in rows}
    half_sizes = Counter(first for task, first in run.half_of.items() if run.state[task] not in SETTLED)
    for task in run.failures.keys() | run.half_of.keys():
        if run.state[task] in SETTLED or run.state[task] == StateCode.RUNNING or run.kind(task) not in CALLS:
            continue
        group = _group(run, task)
        untried[group] -= 1
        if task in aside:
            stage = Stage(math.ceil(len(aside[task]) / 2), is_half=True)
        elif task in run.half_of:
            stage = _stage(run, task, half_sizes[run.half_of[task]])
        else:
            stage = _stage(run, task, _batch_size(run.option(task)))
        waiting[group][stage] += 1
    for group, stages in waiting.items():
        size = min(_batch_size(run.options[group.option]), max(untried[group], 1))
        stages[Stage(size)] += untried[group]
        # So far these have counted rows.
        waiting[group] = Counter(
            {stage: math.ceil(rows / stage.size) for stage, rows in stages.items() if rows > 0}
        )
    due = max((at for at, _, delayed_run, _ in plane.tables.delayed if delayed_run is run), default=now)
    return _Outlook(waiting, running, max(0.0, due - now))


def _batch_size(options: TaskOptions) -> int:
    return options.joint.size if options.joint else 1


def _critical_path_secs(run: RunState, forecasts: Forecasts, remaining: dict[int, float]) -> float:
    """Return the duration of the longest chain of unsettled tasks. `remaining` has the time left of the running calls."""
    tasks = list(compress(range(len(run.state)), run.state.translate(_UNSETTLED)))
    blockers = dict.fromkeys(tasks, 0)
    dependents = {task: [each for each in run.after(task) if each in blockers] for task in tasks}
    for later in dependents.values():
        for task in later:
            blockers[task] += 1
    starts = dict.fromkeys(tasks, 0.0)
    ready = [task for task in tasks if not blockers[task]]
    end = 0.0
    for task in ready:  # it grows meanwhile
        finish = starts[task]
        if task in remaining:
            finish += remaining[task]
        elif run.kind(task) in CALLS and not (
            run.state[task] == StateCode.RUNNING and run.option(task).joint
        ):
            finish += forecasts[function_of(run, task)].secs(run.option(task), _batch_size(run.option(task)))
        end = max(end, finish)
        for dependent in dependents[task]:
            starts[dependent] = max(starts[dependent], finish)
            blockers[dependent] -= 1
            if not blockers[dependent]:
                ready.append(dependent)
    return end


def _limited_secs(plane: Plane, costs: list[tuple[TaskOptions, Cost]], now: float) -> float:
    """Return the longest time that a cap, a lock, a resource or a rate limit needs for the remaining calls."""
    by_limit = defaultdict[tuple[str, str], float](float)
    by_rate = defaultdict[Rate, float](float)
    for options, (calls, secs, _) in costs:
        if options.cap:
            by_limit["cap", options.cap.function] += secs / options.cap.count
        for lock in options.locks:
            by_limit["lock", lock] += secs
        for name, amount in options.resources:
            total = sum(
                worker.total.get(name, 0.0) for worker in plane.workers.values() if worker.takes_tasks
            )
            by_limit["resource", name] += secs * amount / total if total else 0.0
        if options.rate:
            by_rate[options.rate] += calls
    rate_secs = (_rate_secs(plane, rate, round(count), now) for rate, count in by_rate.items())
    return max([*by_limit.values(), *rate_secs], default=0.0)


def _rate_secs(plane: Plane, rate: Rate, calls: int, now: float) -> float:
    """Return when a rate limit lets the last of so many calls start."""
    if not calls:
        return 0.0
    meter = plane.rates.meter(rate)
    used = [] if meter is None else [*meter.expiries, *[now + rate.period] * len(meter.pending)]
    periods, position = divmod(calls - 1, rate.count)
    # The calls take the free permits first, and then each of the others when it expires.
    position -= rate.count - len(used)
    return periods * rate.period + (max(0.0, used[position] - now) if position >= 0 else 0.0)
