"""Copies the picture of a graph to a matplotlib axis, shape by shape, so that both always show the same."""

from __future__ import annotations

import math
from typing import Any, Final

from agentflow.errors import InvalidConfig
from agentflow.notebook.pictures.messages.topology import PAD, Stage
from agentflow.notebook.pictures.on_matplotlib.matplotlib_shapes import artists, theme_on
from agentflow.observe.status.graph_run import Frame, GraphRun

POINTS_PER_PX: Final = 0.75


def draw(run: GraphRun, frame: Frame, ax: Any, width: float | None) -> Any:
    """Draw a frame on an axis, and return the axis."""
    if not hasattr(ax, "add_patch"):
        raise InvalidConfig(
            f"ax must be one matplotlib axis, not {ax!r}; pass state= and edges= by name", field="ax"
        )
    across, down = ax.bbox.size * 72 / ax.figure.dpi
    width = width or max(across / POINTS_PER_PX, 300, 95 * math.sqrt(len(run.graph.nodes)))
    body, height = Stage(run, width).moment(frame)
    ax.set(xlim=(-PAD, width + PAD), ylim=(height, 0), aspect="equal", anchor="N")
    ax.set_axis_off()
    pixel_pt = min(across / (width + 2 * PAD), down / height)
    for artist in artists(body, ax.transData, pixel_pt, theme_on(ax.figure)):
        # One z-order keeps the SVG's order.
        ax.add_artist(artist).set(zorder=1.9, clip_on=False, in_layout=False)
    return ax
