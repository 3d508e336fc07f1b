"""What the chart of the queue shows: its window, scale, ticks, marks and legend.

`queue_depth`, `matplotlib_queue` and `static/queue.js` draw a `QueueChart`, and decide nothing themselves.

The window is the latest busy stretch, because a person's pauses between cells would take most of the width otherwise.
Each depth holds until the next sample, so the curve is a step function.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

import msgspec

from agentflow._util.text import plural, seconds, shorten
from agentflow.core.control.runs import StateCode
from agentflow.notebook.pictures import svg
from agentflow.observe.status import ClusterStatus, QueuePoint, RunSummary
from agentflow.observe.status.statuses import UNKNOWN, Span
from agentflow.observe.status.work import PAUSE_SECS, group_key

LAYERS: Final = (("low", "p1"), ("medium", "p2"), ("high", "p3"), ("urgent", "p4"))
"""Each priority and its colour, from the bottom of the chart to its top."""

RECENT_SECS: Final = 120.0
"""Runs that follow each other without a pause are shown this far back."""

LONG_EMPTY_SECS: Final = 30.0
"""A queue that is empty for this long ends a stretch even though a run continues."""

LEAST_SECS: Final = 1.0
"""The narrowest window, so that a moment's wait does not look like a backlog."""

EMPTY_SHARE: Final = 0.125
"""How far the chart of an empty queue continues after its fall, as a share of the time before it."""

LABEL_SHARE: Final = 0.16
"""The least room for the label of a submission, as a share of the width. Closer submissions share a label."""

MARK_SHARE: Final = 0.02
"""The least distance between two marks of submissions, as a share of the width."""

THINNEST_SHARE: Final = 0.06
"""The least thickness of a layer, as a share of the height, so that a few urgent tasks show on top of a backlog."""

TIME_STEPS: Final = 6
DEPTH_STEPS: Final = 3
LABEL_CHARS: Final = 120


class Layer(NamedTuple):
    """A priority that occurs in the window, with its colour and its entry in the legend."""

    name: str
    colour: str
    text: str


class Label(NamedTuple):
    """The names of the runs that were submitted at about one time, and the interval that the text may cover."""

    text: str
    begin: float
    end: float


class QueueChart(msgspec.Struct, frozen=True):
    """The content of the chart. Times are those of the cluster, and there are no `points` if no task has waited."""

    caption: str
    note: str = ""
    """Why the chart is empty, or what lies outside its window."""
    begin: float = 0.0
    end: float = LEAST_SECS
    peak: int = 0
    points: Sequence[QueuePoint] = ()
    layers: Sequence[Layer] = ()
    time_ticks: Sequence[tuple[float, str]] = ()
    depth_ticks: Sequence[tuple[float, str]] = ()
    submissions: Sequence[float] = ()
    labels: Sequence[Label] = ()
    vacancies: Sequence[Span] = ()
    """The intervals without a leader that reach into the window."""

    def share(self, time: float) -> float:
        """Return the position of a time from 0 to 1, clamped to the window."""
        return min(max((time - self.begin) / (self.end - self.begin), 0.0), 1.0)

    def thicknesses(self, point: QueuePoint) -> list[int]:
        """Return how thick to draw each layer, in tasks. Thin ones borrow from the thickest, so the sum is exact.

        Examples
        --------
        >>> point = QueuePoint(0, low=1960, urgent=40)
        >>> QueueChart("", peak=2000, layers=layers_of([point], point)).thicknesses(point)
        [1880, 120]
        """
        depths: list[int] = [getattr(point, layer.name) for layer in self.layers]
        # The thickest layer keeps at least half, or a short queue would show its priorities in the wrong proportion.
        least = min(int(THINNEST_SHARE * self.peak), max(depths) // (2 * len(depths)))
        drawn = [max(depth, least) if depth else 0 for depth in depths]
        drawn[depths.index(max(depths))] -= sum(drawn) - sum(depths)
        return drawn

    @property
    def description(self) -> str:
        """The chart in words, for screen readers."""
        if not self.points:
            return f"{self.caption}; {self.note}"
        return f"{self.caption}; at most {plural(self.peak, 'task')} in {seconds(self.end - self.begin)}"


def chart_of(status: ClusterStatus) -> QueueChart:
    """Lay out the latest busy stretch of a cluster's queue.

    Examples
    --------
    >>> points = (QueuePoint(0, 50), QueuePoint(9), QueuePoint(60, 5, urgent=2), QueuePoint(68))
    >>> chart = chart_of(ClusterStatus("demo", now=100, queue=points, waiting=QueuePoint(100)))
    >>> chart.begin, chart.end, chart.peak, [layer.name for layer in chart.layers]
    (60, 69.0, 7, ['low', 'urgent'])
    >>> chart.caption
    '0 waiting, empty for 32 s'
    """
    now = status.waiting.time
    busy = _busy_periods(status.queue, now)
    if not busy:
        known_secs = now - status.queue[0].time if status.queue else 0.0
        note = f"empty for the last {seconds(known_secs)}" if known_secs else "no task has waited"
        return QueueChart(_caption(status, None), note)
    begin, last_busy = _start_of_stretch(busy, status.runs), busy[-1][1]
    is_empty = not status.queue[-1].depth
    # This may be later than the present. Otherwise a chart drawn right after a cancellation would be full.
    after_fall = EMPTY_SHARE * (last_busy - begin) if is_empty else 0.0
    end = max(last_busy + after_fall, begin + LEAST_SECS)
    points = [point for point in status.queue if point.time >= begin]
    if not is_empty and end > last_busy:
        points.append(QueuePoint(last_busy))  # nothing is drawn in the future
    peak = max(point.depth for point in points)
    submitted = _first_of_each_job(run for run in status.runs if begin <= run.submitted <= end)
    has_earlier_work = busy[0][0] < begin
    return QueueChart(
        _caption(status, now - last_busy if is_empty else None),
        "frames.queue() also has the earlier work" if has_earlier_work else "",
        begin,
        end,
        peak,
        points,
        layers_of(points, status.waiting),
        time_ticks(begin, end),
        depth_ticks(0, peak),
        _spaced([run.submitted for run in submitted], MARK_SHARE * (end - begin)),
        _labels(submitted, begin, end),
        [(since, until) for since, until in status.vacant if until > begin and since < end],
    )


def latest_stretch(points: Sequence[QueuePoint], runs: Sequence[RunSummary], now: float) -> list[QueuePoint]:
    """Return the samples that the chart shows, and that later charts may show."""
    busy = _busy_periods(points, now)
    begin = _start_of_stretch(busy, runs) if busy else -math.inf
    return [point for point in points if point.time >= begin]


def layers_of(points: Sequence[QueuePoint], waiting: QueuePoint) -> list[Layer]:
    """Return the priorities in use. While tasks wait, the legend counts them."""
    return [
        Layer(name, colour, f"{name} {getattr(waiting, name):,}" if waiting.depth else name)
        for name, colour in LAYERS
        if any(getattr(point, name) for point in points)
    ]


def time_ticks(begin: float, end: float) -> list[tuple[float, str]]:
    """Return round times in an interval, with their labels."""
    return svg.ticks(begin, end, TIME_STEPS)


def depth_ticks(low: float, high: float) -> list[tuple[float, str]]:
    """Return round numbers of tasks in an interval, with their labels.

    Examples
    --------
    >>> depth_ticks(0, 1), depth_ticks(0, 284)
    ([(0, '0'), (1, '1')], [(0, '0'), (100, '100'), (200, '200')])
    """
    round_steps = (factor * 10**power for power in itertools.count() for factor in (1, 2, 5))
    step = next(each for each in round_steps if (high - low) // each <= DEPTH_STEPS)
    return [(depth, svg.brief(depth)) for depth in map(round, svg.multiples(step, max(low, 0), high))]


def thinned(points: Sequence[QueuePoint], now: float, most: int) -> list[QueuePoint]:
    """Downsample the curve, keeping the deepest sample of each interval.

    Parameters
    ----------
    points : sequence of QueuePoint
        The samples, in time order.
    now : float
        The end of the curve.
    most : int
        The maximum number of samples to return.

    Examples
    --------
    >>> [(p.time, p.depth) for p in thinned([QueuePoint(0, 1), QueuePoint(1, 9), QueuePoint(2, 0)], 60, 2)]
    [(0.0, 9), (30.0, 0)]
    """
    if len(points) <= most:
        return list(points)
    begin, stretch = points[0].time, max(now - points[0].time, 1e-9) / most
    found: list[QueuePoint] = []
    held, at = points[0], 0
    for number in range(most):
        start = begin + number * stretch
        # The previous depth also counts, unless a sample falls exactly on the interval's start.
        deepest = points[at] if at < len(points) and points[at].time <= start else held
        while at < len(points) and (points[at].time < start + stretch or number + 1 == most):
            held = points[at]
            deepest = max(deepest, held, key=lambda point: point.depth)
            at += 1
        if not found or _depths(found[-1]) != _depths(deepest):
            found.append(msgspec.structs.replace(deepest, time=start))
    return found


def _depths(point: QueuePoint) -> tuple[int, ...]:
    return point.low, point.medium, point.high, point.urgent


# --- the window ---------------------------------------------------------------------------------------------


def _busy_periods(points: Sequence[QueuePoint], now: float) -> list[Span]:
    """Return the intervals in which tasks waited."""
    if not points:
        return []
    ends = [*(point.time for point in points[1:]), max(now, points[-1].time)]
    return _merged((point.time, end) for point, end in zip(points, ends, strict=True) if point.depth)


def _start_of_stretch(busy: Sequence[Span], runs: Iterable[RunSummary]) -> float:
    """Return the end of the last pause before the latest busy period."""
    last_start, last_end = busy[-1]
    lives = [(run.submitted, math.inf if run.finished is None else run.finished) for run in runs]
    active = [span for span in _merged(sorted([*busy, *lives])) if span[0] <= last_start]
    starts = [active[0][0]]
    for (_, idle_since), (start, _) in itertools.pairwise(active):
        if start - idle_since >= PAUSE_SECS or start <= last_end - RECENT_SECS:
            starts.append(start)
    for (_, empty_since), (start, _) in itertools.pairwise([(-math.inf, active[0][0]), *busy]):
        if start - empty_since >= LONG_EMPTY_SECS:
            starts.append(start)
    return max(starts)


def _merged(spans: Iterable[Span]) -> list[Span]:
    """Join sorted intervals that touch or overlap."""
    found: list[Span] = []
    for start, end in spans:
        if found and start <= found[-1][1]:
            found[-1] = (found[-1][0], max(found[-1][1], end))
        else:
            found.append((start, end))
    return found


# --- words and marks ----------------------------------------------------------------------------------------


def _caption(status: ClusterStatus, empty_secs: float | None) -> str:
    waiting = status.waiting
    if status.is_unknown:
        return UNKNOWN
    if status.is_last_seen:
        return f"{waiting.depth:,} waiting when last seen"
    parts = [f"{waiting.depth:,} waiting"]
    if waiting.depth and waiting.oldest_s:
        parts.append(f"oldest {seconds(waiting.oldest_s)}")
    if empty_secs and not waiting.depth and not status.closed:
        parts.append(f"empty for {seconds(empty_secs)}")
    # A task in its back-off has a reason to wait, but is not in the queue yet.
    if delayed := sum(run.counts[StateCode.RETRYING] for run in status.runs):
        parts.append(f"and {delayed:,} in back-off")
    if status.closed and waiting.depth:
        parts.append("when the cluster was closed")
    return ", ".join(parts)


def _first_of_each_job(runs: Iterable[RunSummary]) -> list[RunSummary]:
    """Keep one run of those that the panel shows in one row, such as the calls of `submit` in a loop."""
    first: dict[tuple[str, str], RunSummary] = {}
    for run in runs:
        first.setdefault(group_key(run), run)
    return sorted(first.values(), key=lambda run: run.submitted)


def _spaced(times: Iterable[float], least_secs: float) -> list[float]:
    kept: list[float] = []
    for time in times:
        if not kept or time - kept[-1] >= least_secs:
            kept.append(time)
    return kept


def _labels(runs: Iterable[RunSummary], begin: float, end: float) -> list[Label]:
    """Label the submissions from their marks to the right, or as far right as there is room."""
    room = LABEL_SHARE * (end - begin)
    groups: list[tuple[float, list[str]]] = []
    for run in runs:
        start = min(run.submitted, end - room)
        if groups and start - groups[-1][0] < room:
            groups[-1][1].append(run.name)
        else:
            groups.append((start, [run.name]))
    stops = [*(start for start, _ in groups), end][1:]
    return [
        Label(shorten(", ".join(dict.fromkeys(names)), LABEL_CHARS), start, stop)
        for (start, names), stop in zip(groups, stops, strict=True)
    ]
