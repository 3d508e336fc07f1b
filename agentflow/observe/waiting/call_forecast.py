"""Forecasts the calls that tasks of one function will make, including their retries and halvings."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Iterator
from statistics import correlation, fmean, linear_regression, median
from typing import Final, Literal, NamedTuple

from agentflow.core.control.commands import TaskOptions
from agentflow.observe.waiting.call_history import Call, FunctionCalls, weight_of

LIKELY: Final = 0.5
"""A retry or a halving delays the end if at least this many calls are expected to need it."""

ASSUMED_CALLS: Final = 1
"""The hope or the fear about failed calls weighs as much as so many that were observed."""

MAX_RETRIES: Final = 100
"""The forecast ends after so many."""

MIN_TREND_CALLS: Final = 8
TREND_ERRORS: Final = 4
"""A trend needs so many calls, and a slope of so many standard errors."""

TREND_REACH: Final = 3
"""It is assumed to last for at most so many times the tasks in which it was seen."""

UNUSUAL_FACTOR: Final = 5

TOLERANCE: Final = 1.1
LATENCY_SECS: Final = 0.5
"""A running call is overdue once it has taken longer than any recent one by this factor, and then by these seconds."""


class Stage(NamedTuple):
    """How far a task or a batch has come: the rows of its next call, and its failures with that many rows."""

    size: int = 1
    failures: int = 0
    is_half: bool = False


class Cost(NamedTuple):
    """The number of some calls, the sum of their durations, and the time if all could run at once."""

    calls: float
    busy_secs: float
    path_secs: float


class _Step(NamedTuple):
    kind: Literal["first", "retry", "half"]
    size: int
    delay_secs: float = 0.0


class CallForecast:
    """What the recent calls of a function say about its next ones.

    Three things may be unknown: whether a failed call fails again, whether fewer rows take less time, and whether a trend in
    the durations lasts for the `tasks_left`. `is_hopeful` chooses the quicker answer to each.
    """

    def __init__(self, calls: FunctionCalls, tasks_left: int, *, is_hopeful: bool) -> None:
        self._is_hopeful = is_hopeful
        sizes = [call.size for call in calls.succeeded]
        self._small, self._large = min(sizes), max(sizes)
        self._small_secs = fmean(call.unit_secs for call in calls.succeeded if call.size == self._small)
        self._durations = sorted(call.unit_secs for call in calls.succeeded if call.size == self._large)
        self._large_secs = fmean(self._durations)
        trend = _trend([call for call in calls.succeeded if call.size == self._large], tasks_left)
        self._trend = min(trend, 1.0) if is_hopeful else max(trend, 1.0)
        usual_secs = sum(call.weight * self._unit_secs(call.size) for call in calls.failed)
        self._failure_factor = sum(call.secs for call in calls.failed) / usual_secs if usual_secs else 1.0
        self._failing = _failing_shares(calls, unknown=0.0 if is_hopeful else 1.0)

    def secs(self, options: TaskOptions, size: int) -> float:
        """Return the mean duration of a successful call with so many rows."""
        return weight_of(options) * self._unit_secs(size)

    def _unit_secs(self, size: int) -> float:
        proportional = self._large_secs * size / self._large
        if self._small == self._large:
            return (
                min(proportional, self._large_secs)
                if self._is_hopeful
                else max(proportional, self._large_secs)
            )
        slope = max(0.0, self._large_secs - self._small_secs) / (self._large - self._small)
        return max(self._large_secs + slope * (size - self._large), min(proportional, self._large_secs))

    def is_overdue(self, options: TaskOptions, size: int, elapsed: float) -> bool:
        """Return whether a running call has taken clearly longer than all that have ended."""
        return elapsed > TOLERANCE * self._durations[-1] * self._scale(options, size) + LATENCY_SECS

    def is_unusual(self, options: TaskOptions, size: int, elapsed: float) -> bool:
        """Return whether a running call is overdue, or has taken far longer than most that have ended."""
        far_longer = UNUSUAL_FACTOR * median(self._durations) * self._scale(options, size) + LATENCY_SECS
        return elapsed > far_longer or self.is_overdue(options, size, elapsed)

    def remaining_secs(self, options: TaskOptions, size: int, elapsed: float) -> float:
        """Return the mean time that a running call has left, going by the calls that took longer than it has so far."""
        if self.is_overdue(options, size, elapsed):
            return elapsed
        scale = self._scale(options, size)
        longer = self._durations[bisect_right(self._durations, elapsed / scale) :] if scale else []
        return fmean(longer) * scale - elapsed if longer else 0.0

    def straggler_factor(self, count: float) -> float:
        """Return by what share of their mean duration the longest of so many calls is likely to exceed it."""
        longest = self._durations[int(len(self._durations) * count / (count + 1))]
        return max(0.0, longest / self._large_secs - 1) if self._large_secs else 0.0

    def spread_secs(self, options: TaskOptions) -> float:
        """Return by how much the longest recent call has exceeded the mean."""
        return weight_of(options) * (self._durations[-1] - self._large_secs)

    def cost(self, options: TaskOptions, stage: Stage, count: float, *, is_running: bool = False) -> Cost:
        """Return what `count` tasks or batches at one stage have left. If they are running, leave out that call."""
        calls = busy_secs = path_secs = 0.0
        for position, step in enumerate(_steps(options, stage)):
            if position and step.kind == "half":
                count *= 2
            failing = self._failing[step.kind]
            if position or not is_running:
                secs = (
                    self._trend
                    * self.secs(options, step.size)
                    * (1 - failing + failing * self._failure_factor)
                )
                calls += count
                busy_secs += count * secs
                if count >= LIKELY or not position:
                    path_secs += step.delay_secs + secs
            count *= failing
        return Cost(calls, busy_secs, path_secs)

    def _scale(self, options: TaskOptions, size: int) -> float:
        return self.secs(options, size) / self._large_secs if self._large_secs else 1.0


def _trend(calls: list[Call], tasks_left: int) -> float:
    """Return by what factor the remaining calls take longer than these, if durations clearly change with the position."""
    tasks, secs = [call.task for call in calls], [call.unit_secs for call in calls]
    if len(set(tasks)) < MIN_TREND_CALLS or math.isclose(min(secs), max(secs), rel_tol=0.01):
        return 1.0
    explained = correlation(tasks, secs) ** 2
    if explained * (len(calls) - 2) < TREND_ERRORS**2 * (1 - explained):  # the t-test of a slope
        return 1.0
    slope, intercept = linear_regression(tasks, secs)
    # A slight drift, as of a machine that warms up, would otherwise dominate a long map.
    reach = min(tasks_left / 2, TREND_REACH * (max(tasks) - min(tasks)))
    return max(0.0, intercept + slope * (max(tasks) + reach)) / fmean(secs)


def _failing_shares(calls: FunctionCalls, unknown: float) -> dict[str, float]:
    """Return the probability that each kind of call fails. A bad row fails all its retries, and one of two halves."""
    first = sum(calls.firsts) / max(len(calls.firsts), 1)
    retries, halves = len(calls.retries), len(calls.halves)
    # Either kind of call says something about the other, and a few calls leave the question open.
    failed_again = sum(calls.retries) + min(sum(calls.halves), halves / 2)
    persists = (failed_again + ASSUMED_CALLS * unknown) / (retries + halves / 2 + ASSUMED_CALLS)
    half = (sum(calls.halves) + ASSUMED_CALLS * persists / 2) / (halves + ASSUMED_CALLS)
    return {"first": first, "retry": persists, "half": half}


def _steps(options: TaskOptions, stage: Stage) -> Iterator[_Step]:
    """Yield the calls that follow if each fails; see `core.control.halving`."""
    size, failures, is_half = stage
    yield _Step("retry" if failures else "half" if is_half else "first", size)
    if not is_half or size == 1:
        yield from _retries(options, size, failures)
    if size == 1:
        return
    while size > 1:
        size = math.ceil(size / 2)
        yield _Step("half", size)
    yield from _retries(options, size, failures=0)


def _retries(options: TaskOptions, size: int, failures: int) -> Iterator[_Step]:
    backoff = options.backoff
    delay = backoff.base
    for retry in range(min(options.retries, MAX_RETRIES)):
        if retry >= failures:
            yield _Step("retry", size, min(delay, backoff.maximum) * (1 - backoff.jitter / 2))
        delay = min(delay * backoff.factor, backoff.maximum)
