"""Draws the depth of the queue over time as SVG, stacked by priority.

If there are more samples than pixels, each interval shows its maximum, and never a total that it did not have.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.marks import vacancy
from agentflow.notebook.pictures.queue_chart import QueueChart, thinned
from agentflow.notebook.pictures.svg import n

STEP_PX: Final = 2.0
LEFT: Final = 38.0
TOP: Final = 38.0
LEGEND_SIZE: Final = 10.5


def queue(chart: QueueChart, width: float, height: float) -> tuple[str, float]:
    """Draw the chart with its caption and legend, the most urgent tasks on top."""
    caption = svg.caption(0, 11, "queue", chart.caption, width)
    if not chart.points:
        return caption + svg.text(0, 40, chart.note, "m", 12), 50
    wide = width - LEFT
    plot = [
        *_vacancies(chart, wide, height),
        *_ticks(chart, wide, height),
        *_curve(chart, wide, height),
        *_submissions(chart, wide, height),
    ]
    entries = [(layer.text, layer.colour) for layer in chart.layers]
    if chart.vacancies:
        entries.append(("no leader", "bad"))
    y = TOP + height + 32
    drawn, y = legend(entries, y, width)
    return caption + svg.group(LEFT, TOP, *plot) + drawn, y + 4


def legend(entries: Iterable[tuple[str, str]], y: float, width: float) -> tuple[str, float]:
    """Draw texts with their colours from the baseline `y` on, and return the baseline of the last line."""
    parts, x = [], 0.0
    for text, colour in entries:
        wide = 12 + svg.measure(text, LEGEND_SIZE)
        if x and x + wide > width:
            x, y = 0.0, y + 15
        parts += [svg.rect(x, y - 8, 8, 8, colour, 1.5), svg.text(x + 12, y, text, "m", LEGEND_SIZE)]
        x += wide + 12
    return "".join(parts), y


def _vacancies(chart: QueueChart, width: float, height: float) -> Iterable[str]:
    for since, until in chart.vacancies:
        left, right = width * chart.share(since), width * chart.share(until)
        yield vacancy(left, right - left, -2, height + 2, f"no leader for {svg.seconds(until - since)}")


def _ticks(chart: QueueChart, width: float, height: float) -> Iterable[str]:
    for depth, text in chart.depth_ticks:
        y = height * (1 - depth / chart.peak)
        yield svg.line(-3, y, width, y, "grid" if depth else "wire")
        yield svg.text(-6, y + 3.5, text, "m", 10, "end")
    taken = -LEFT
    for time, text in chart.time_ticks:
        x, half = width * chart.share(time), svg.measure(text, 10) / 2
        yield svg.line(x, height, x, height + 4, "wire")
        middle = min(x, width - half)
        # In a narrow picture, only some ticks have room for a label.
        if middle - half >= taken:
            yield svg.text(middle, height + 15, text, "m", 10, "middle")
            taken = middle + half + 4


def _curve(chart: QueueChart, width: float, height: float) -> Iterable[str]:
    points = thinned(chart.points, chart.end, max(1, int(width / STEP_PX)))
    xs = [*(width * chart.share(point.time) for point in points), width]
    floor = [0] * len(points)
    by_layer = zip(*map(chart.thicknesses, points), strict=True)
    for layer, thicknesses in zip(chart.layers, by_layer, strict=True):
        level = [low + thickness for low, thickness in zip(floor, thicknesses, strict=True)]
        yield svg.path(_area(xs, floor, level, height, height / chart.peak), layer.colour, 0)
        floor = level


def _submissions(chart: QueueChart, width: float, height: float) -> Iterable[str]:
    for time in chart.submissions:
        x = width * chart.share(time)
        yield svg.line(x, -3, x, height, "ink", 0.6)
        yield svg.arrowhead(complex(x, -1), -7j, "t")
    for label in chart.labels:
        left, right = width * chart.share(label.begin), width * chart.share(label.end)
        text = svg.text(left - 3, -11, label.text, "t", 10.5, width=right - left - 3)
        yield svg.hint(f"submitted: {label.text}", text)


def _area(xs: Sequence[float], low: Sequence[int], high: Sequence[int], base: float, scale: float) -> str:
    """Return the path data of one layer, as a rectangle for each step."""
    parts = []
    for i, (under, over) in enumerate(zip(low, high, strict=True)):
        if over > under and xs[i + 1] > xs[i]:
            up, down = base - over * scale, base - under * scale
            parts.append(f"M{n(xs[i])} {n(down)}V{n(up)}H{n(xs[i + 1])}V{n(down)}Z")
    return "".join(parts)
