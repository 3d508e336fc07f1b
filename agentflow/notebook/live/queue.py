"""The panel's chart of the queue, encoded for `static/queue.js`. Positions are percentages of the width or height."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from agentflow._util.text import seconds
from agentflow.cluster.api import backend_of
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.pictures.queue_chart import QueueChart, chart_of, thinned

POINTS: Final = 150


def queue_part(reading: ClusterReading) -> dict[str, Any]:
    """Lay out and encode the chart of a cluster's queue."""
    status, tail = reading.status, reading.tail
    history = tail.queue(backend_of(reading.cluster), status.waiting, status.runs)
    chart = chart_of(msgspec.structs.replace(status, reigns=tuple(tail.reigns), queue=tuple(history)))
    if not chart.points:
        return {"caption": chart.caption, "note": chart.note}
    return {
        "caption": chart.caption,
        "description": chart.description,
        "peak": chart.peak,
        "layers": [[layer.colour, layer.text] for layer in chart.layers],
        "steps": [
            [_across(chart, point.time), *chart.thicknesses(point)]
            for point in thinned(chart.points, chart.end, POINTS)
        ],
        "times": [[_across(chart, time), text] for time, text in chart.time_ticks],
        "depths": [[round(100 * depth / chart.peak, 1), text] for depth, text in chart.depth_ticks],
        "submissions": [_across(chart, time) for time in chart.submissions],
        "labels": [
            [_across(chart, label.begin), _across(chart, label.end), label.text] for label in chart.labels
        ],
        "vacancies": [
            [_across(chart, since), _across(chart, until), f"no leader for {seconds(until - since)}"]
            for since, until in chart.vacancies
        ],
    }


def _across(chart: QueueChart, time: float) -> float:
    return round(100 * chart.share(time), 2)
