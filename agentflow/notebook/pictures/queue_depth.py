"""The depth of the queue over time, stacked by priority.

Each depth holds until the next sample, so the curve is a step function. If there are more samples than
pixels, each interval shows its maximum, and never a depth that it did not have.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

import msgspec

from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.marks import vacancy
from agentflow.notebook.pictures.svg import n
from agentflow.observe.status import QueuePoint

LAYERS: Final = (("low", "p1"), ("medium", "p2"), ("high", "p3"), ("urgent", "p4"))
RECENT_SECS: Final = 120.0
"""How far back the small chart reaches. It reaches further if the queue has not been empty since."""

STEP_PX: Final = 2.0

EMPTY_SHARE: Final = 0.125
"""How far the chart of an empty queue continues after its fall, as a share of the time before it."""


def recent(points: Sequence[QueuePoint], now: float) -> tuple[Sequence[QueuePoint], float]:
    """Return the samples of the small chart, and its end: now, or shortly after the queue became empty.

    Examples
    --------
    >>> points, end = recent([QueuePoint(0, 5), QueuePoint(1), QueuePoint(900, 3), QueuePoint(901)], 5000)
    >>> [point.time for point in points], end
    ([781.0, 900, 901], 916.0)
    """
    fall = _last_fall(points)
    if fall is None:
        return _since(points, now - RECENT_SECS), now
    shown = _since(points[: fall + 1], points[fall].time - RECENT_SECS)
    return shown, _end_after(shown[0], points[fall])


def _last_fall(points: Sequence[QueuePoint]) -> int | None:
    """Return the position of the sample since which the queue is empty. None if tasks wait, or none ever did."""
    last_busy = max((i for i, point in enumerate(points) if point.depth), default=len(points))
    return last_busy + 1 if last_busy + 1 < len(points) else None


def _end_after(first: QueuePoint, fall: QueuePoint) -> float:
    # This may be later than the present. Otherwise a chart drawn right after a cancellation would be full.
    return fall.time + EMPTY_SHARE * (fall.time - first.time)


def _since(points: Sequence[QueuePoint], begin: float) -> Sequence[QueuePoint]:
    """Return the samples from `begin` on, or from the last time before it at which the queue was empty."""
    first = 0
    for i, point in enumerate(points):
        if point.time > begin:
            break
        if point.depth == 0:
            first = i
    if not points or points[first].time > begin or points[first].depth:
        return points
    if first + 1 == len(points) or points[first + 1].time > begin:
        return [msgspec.structs.replace(points[first], time=begin), *points[first + 1 :]]
    return points[first:]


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
        if not found or _layers(found[-1]) != _layers(deepest):
            found.append(msgspec.structs.replace(deepest, time=start))
    return found


def _layers(point: QueuePoint) -> tuple[int, ...]:
    return point.low, point.medium, point.high, point.urgent


def queue(
    points: Sequence[QueuePoint],
    end: float,
    waiting: QueuePoint,
    gaps: Sequence[tuple[float, float]],
    width: float,
    height: float = 110,
) -> tuple[str, float]:
    """Draw the depth until `end`, the most urgent tasks on top, and shade the intervals without a leader."""
    now = waiting.time
    deepest = max((point.depth for point in points), default=0)
    text = f"{waiting.depth:,} waiting"
    if waiting.oldest_s is not None and waiting.depth:
        text += f", oldest {svg.seconds(waiting.oldest_s)}"
    top, left = 26.0, 34.0
    parts = [svg.caption(0, 11, "queue", text, width)]
    if not deepest:
        empty = f"empty for the last {svg.seconds(now - points[0].time)}" if points else "no task has waited"
        return "".join([*parts, svg.text(0, 40, empty, "m", 12)]), 50
    if (fall := _last_fall(points)) is not None:
        end = max(end, _end_after(points[0], points[fall]))
    kept = thinned(points, end, int((width - left) / STEP_PX))
    last_label = f"{svg.seconds(now - end)} ago" if end < now else "now"
    begin, end = kept[0].time, max(end, kept[-1].time, kept[0].time + 1e-6)
    xs = [left + (width - left) * (point.time - begin) / (end - begin) for point in kept]
    for a, b in gaps:
        if b > begin and a < end:
            x1, x2 = (
                left + (width - left) * (min(max(at, begin), end) - begin) / (end - begin) for at in (a, b)
            )
            parts.append(vacancy(x1, x2 - x1, top - 2, height + 2, f"no leader for {svg.seconds(b - a)}"))
    floor = [0] * len(kept)
    for name, cls in LAYERS:
        level = [low + getattr(point, name) for low, point in zip(floor, kept, strict=True)]
        if level != floor:
            parts.append(svg.path(_area([*xs, width], floor, level, top + height, height / deepest), cls, 0))
        floor = level
    parts.append(svg.line(left, top + height, width, top + height, "wire"))
    parts.append(svg.text(left - 5, top + 8, svg.brief(deepest), "m", 10, "end"))
    parts.append(svg.text(left - 5, top + height, "0", "m", 10, "end"))
    parts.append(
        svg.text(left, top + height + 12, f"{svg.seconds(max(now, kept[-1].time) - begin)} ago", "m", 10)
    )
    parts.append(svg.text(width, top + height + 12, last_label, "m", 10, "end"))
    y = top + height + 28
    return "".join([*parts, legend(y)]), y + 4


def legend(y: float) -> str:
    """Draw the legend of priorities on the baseline `y`."""
    parts, x = [], 0.0
    for name, cls in LAYERS:
        parts += [svg.rect(x, y - 8, 8, 8, cls, 1.5), svg.text(x + 12, y, name, "m", 10.5)]
        x += 24 + svg.measure(name, 10.5)
    return "".join(parts)


def _area(xs: Sequence[float], low: Sequence[int], high: Sequence[int], base: float, scale: float) -> str:
    """Return the path data of one layer, as a rectangle for each step."""
    parts = []
    for i, (under, over) in enumerate(zip(low, high, strict=True)):
        if over > under and xs[i + 1] > xs[i]:
            up, down = base - over * scale, base - under * scale
            parts.append(f"M{n(xs[i])} {n(down)}V{n(up)}H{n(xs[i + 1])}V{n(down)}Z")
    return "".join(parts)
