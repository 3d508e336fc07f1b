"""Draws the chart of the queue on a matplotlib axis.

The axis gets the whole history, and only its limits are the chart's window, so that the caller can widen them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec
from matplotlib.ticker import Locator

from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.on_matplotlib.matplotlib_axis import (
    VACANCY_ALPHA,
    finish,
    shade_vacancies,
    titled,
)
from agentflow.notebook.pictures.queue_chart import (
    LAYERS,
    QueueChart,
    chart_of,
    depth_ticks,
    layers_of,
    time_ticks,
)
from agentflow.notebook.pictures.theme import NEUTRAL_INK, colour
from agentflow.observe.status import ClusterStatus

LABEL_POINTS: Final = 8.0
TITLE_PAD_POINTS: Final = 18.0
"""The distance of the title, which leaves room for the names of the runs."""


def queue(status: ClusterStatus, ax: Any) -> Any:
    """Draw the queue depth, stacked by priority; return the axis."""
    chart = chart_of(status)
    # Limits that the caller has set, or that other plots share, stay as they are.
    may_set_limits = ax.get_autoscalex_on() and len(ax.get_shared_x_axes().get_siblings(ax)) == 1
    if chart.points:
        layers = chart.layers if may_set_limits else layers_of(status.queue, status.waiting)
        _draw_history(ax, status, [layer.name for layer in layers])
        if chart.vacancies:
            ax.fill([], [], color=colour("bad"), alpha=VACANCY_ALPHA, linewidth=0, label="no leader")
        ax.yaxis.set_major_locator(_Ticks(depth_ticks))
    ax.set_ylabel("tasks waiting")
    finish(ax, titled(f"queue of {status.title}", status), "time [s]", bool(chart.points))
    if chart.points and may_set_limits:
        _show_window(ax, chart)
    return ax


def _draw_history(ax: Any, status: ClusterStatus, in_legend: Sequence[str]) -> None:
    # The last depth holds until now.
    points = [*status.queue, msgspec.structs.replace(status.queue[-1], time=status.now)]
    ax.stackplot(
        [point.time for point in points],
        *([getattr(point, name) for point in points] for name, _ in LAYERS),
        # matplotlib leaves labels that begin with an underscore out of the legend.
        labels=[name if name in in_legend else f"_{name}" for name, _ in LAYERS],
        colors=[colour(each) for _, each in LAYERS],
        step="post",
    )
    # At the back, a full queue would hide them.
    shade_vacancies(ax, status.vacant, zorder=2)


def _show_window(ax: Any, chart: QueueChart) -> None:
    """Limit the axis to the chart's window, and mark and name its runs."""
    for time in chart.submissions:
        ax.axvline(time, color=NEUTRAL_INK, linewidth=0.8)
    # With `auto`, whatever the caller adds to the axis still comes into view.
    ax.set_xlim(chart.begin, chart.end, auto=True)
    ax.set_ylim(0, chart.peak, auto=True)
    # The queue may have been deeper in an interval that the caller chooses afterwards.
    ax.callbacks.connect("xlim_changed", _fit_depth)
    ax.xaxis.set_major_locator(_Ticks(time_ticks))
    if chart.note:
        ax.set_xlabel(f"{ax.get_xlabel()}\n{chart.note}")
    ax.set_title(ax.get_title(), color=ax.title.get_color(), pad=TITLE_PAD_POINTS)
    width_points = ax.bbox.width * 72 / ax.figure.dpi
    for label in chart.labels:
        room = width_points * (chart.share(label.end) - chart.share(label.begin))
        ax.annotate(
            svg.fit(label.text, room, LABEL_POINTS).replace("$", r"\$"),
            (label.begin, 1),
            xycoords=ax.get_xaxis_transform(),
            xytext=(0, 3),
            textcoords="offset points",
            color=NEUTRAL_INK,
            fontsize=LABEL_POINTS,
        )


def _fit_depth(ax: Any) -> None:
    ax.autoscale_view(scalex=False)


class _Ticks(Locator):
    """Places the chart's ticks between any limits."""

    def __init__(self, ticks_between: Callable[[float, float], Sequence[tuple[float, str]]]) -> None:
        self._ticks_between = ticks_between

    def __call__(self) -> Sequence[float]:
        assert self.axis is not None
        return self.tick_values(*sorted(self.axis.get_view_interval()))

    def tick_values(self, vmin: float, vmax: float) -> Sequence[float]:
        return [value for value, _ in self._ticks_between(vmin, vmax)]
