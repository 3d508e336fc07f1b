"""Forecasts the end of a run from what it has left, given a forecast of the calls of each function.

The end is no sooner than either of two times: the durations of the remaining calls, divided by how many run at once; and the
longest chain of calls that have to follow one another, as dependencies, retries or halves. A scheduler that leaves no slot
idle needs at most their sum (Graham, 1966). The forecast is halfway between the larger one and the sum.
"""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterator
from itertools import compress, repeat
from typing import Final, NamedTuple, TypeAlias

from agentflow.core.control.commands import CALLS, Rate, TaskKind, TaskOptions
from agentflow.core.control.plane import Plane
from agentflow.core.control.runs import SETTLED, RunState, StateCode
from agentflow.observe.waiting.call_forecast import CallForecast, Cost, Stage
from agentflow.observe.waiting.call_history import Function, function_of

MAX_PATH_TASKS: Final = 2000
"""With more tasks left, the dependencies are not followed. The measured pace includes their effect so far."""

STRAGGLER_SHARE: Final = 1 / 3
"""An overdue call may decide the end once it has taken this share of the time that is left."""

UNUSUAL_SHARE: Final = 0.2
"""If a larger share of the running calls take unusually long, the finished ones say little about the rest."""

_UNSETTLED: Final = bytes([state not in SETTLED for state in range(256)])

_UNKNOWN_KINDS: Final = (TaskKind.EXPAND, TaskKind.INPUT)
"""Such a task adds an unknown number of others, or waits for another run."""


Forecasts: TypeAlias = dict[Function, CallForecast]


class Group(NamedTuple):
    """The tasks with one function and one set of options."""

    function: Function
    option: int


class RunningCall(NamedTuple):
    """A call in progress, by its first task, and the seconds since it started."""

    task: int
    group: Group
    stage: Stage
    elapsed: float


class Outlook(NamedTuple):
    """What a run has left: the stages that have yet to make a call, by group, and the calls in progress."""

    waiting: dict[Group, Counter[Stage]]
    running: list[RunningCall]
    delay_secs: float
    """The longest that is left of a backoff."""


def secs_left(
    plane: Plane, run: RunState, outlook: Outlook, forecasts: Forecasts, at_once: float, now: float
) -> float | None:
    """Return the seconds left under these forecasts of the functions, or None if a running call contradicts them."""
    remaining = {}
    overdue = []
    unusual = 0
    spread_secs = 0.0
    for call in outlook.running:
        forecast, options = forecasts[call.group.function], run.options[call.group.option]
        remaining[call.task] = forecast.remaining_secs(options, call.stage.size, call.elapsed)
        spread_secs = max(spread_secs, forecast.spread_secs(options))
        unusual += forecast.is_unusual(options, call.stage.size, call.elapsed)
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
    # Near the end of uneven calls, one of them decides, and its duration is unknown.
    hangs_on_one_call = spread_secs > secs or any(call.elapsed > STRAGGLER_SHARE * secs for call in overdue)
    have_calls_changed = unusual > UNUSUAL_SHARE * len(outlook.running)
    return None if hangs_on_one_call or have_calls_changed else secs


def _costs(
    run: RunState, outlook: Outlook, forecasts: Forecasts, remaining: dict[int, float]
) -> Iterator[tuple[TaskOptions, Cost]]:
    """Yield what the tasks of each group and stage have left. `remaining` has the time left of the running calls."""
    # Together, the running calls may be likely to need a retry, although none is by itself.
    running = defaultdict[tuple[Group, Stage], list[float]](list)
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


def group_of(run: RunState, task: int) -> Group:
    """Return the group of a task."""
    return Group(function_of(run, task), run.option_of[task])


def stage_of(run: RunState, task: int, size: int) -> Stage:
    """Return the stage of a task whose call has so many rows."""
    return Stage(size, run.failures.get(task, 0), task in run.half_of)


def unsettled_groups(run: RunState) -> Counter[Group] | None:
    """Count the unsettled tasks that call a function, or return None if others may follow."""
    if is_one_group(run):
        return Counter({group_of(run, 0): run.left})
    pairs = zip(run.functions or repeat(0), run.option_of, strict=False)
    counts = Counter(compress(pairs, run.state.translate(_UNSETTLED)))
    for task, kind in run.kinds.items():
        if kind not in CALLS and run.state[task] not in SETTLED:
            if kind in _UNKNOWN_KINDS:
                return None
            counts[run.function(task), run.option_of[task]] -= 1
    return Counter(
        {
            Group((function, run.options[option].duration > 0), option): count
            for (function, option), count in counts.items()
            if count
        }
    )


def outlook_of(
    plane: Plane, run: RunState, groups: Counter[Group], running: list[RunningCall], now: float
) -> Outlook:
    """Divide the unsettled tasks, whose `groups` are counted, into the calls that they will make next."""
    untried = groups.copy()
    for call in running:
        untried[call.group] -= call.stage.size
    waiting = {group: Counter[Stage]() for group in groups}
    aside = {row.task: rows for each in run.halvings.values() for rows in each.aside.values() for row in rows}
    half_sizes = Counter(first for task, first in run.half_of.items() if run.state[task] not in SETTLED)
    for task in run.failures.keys() | run.half_of.keys():
        if run.state[task] in SETTLED or run.state[task] == StateCode.RUNNING or run.kind(task) not in CALLS:
            continue
        group = group_of(run, task)
        untried[group] -= 1
        if task in aside:
            stage = Stage(math.ceil(len(aside[task]) / 2), is_half=True)
        elif task in run.half_of:
            stage = stage_of(run, task, half_sizes[run.half_of[task]])
        else:
            stage = stage_of(run, task, _batch_size(run.option(task)))
        waiting[group][stage] += 1
    for group, stages in waiting.items():
        size = min(_batch_size(run.options[group.option]), max(untried[group], 1))
        stages[Stage(size)] += untried[group]
        # So far these have counted rows.
        waiting[group] = Counter(
            {stage: math.ceil(rows / stage.size) for stage, rows in stages.items() if rows > 0}
        )
    due = max((at for at, _, delayed_run, _ in plane.tables.delayed if delayed_run is run), default=now)
    return Outlook(waiting, running, max(0.0, due - now))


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


def is_one_group(run: RunState) -> bool:
    """Return whether all tasks have one function and one set of options, as in a map."""
    return len(run.options) == 1 and not (run.functions or run.kinds)
