"""Draws the space-time diagram on a Matplotlib axis, with the shapes and the label placement of the SVG diagram.

Law: x is the time, or the event's number, and y is 0, -1, ... for the nodes, so users can draw on top. A PDF has no
tooltips, so the figure says how many labels did not fit.
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

import matplotlib as mpl
import numpy as np
from matplotlib.artist import Artist
from matplotlib.ticker import MaxNLocator
from matplotlib.transforms import Affine2D

from agentflow._util.text import plural
from agentflow.errors import InvalidConfig
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.messages.spacetime import happenings, heading
from agentflow.notebook.pictures.messages.spacetime_band import BandDrawing, legend
from agentflow.notebook.pictures.on_matplotlib.matplotlib_shapes import artists, theme_on
from agentflow.notebook.pictures.time_axis import Band, Piece, axis
from agentflow.observe.status.spacetime import SpaceTime

PIXEL_EMS: Final = 0.08
"""The size of one pixel of the SVG diagram, relative to Matplotlib's `font.size`."""

AXIS_PIXEL_EMS_MIN: Final = 0.055
"""The title, the ticks and the names shrink with a crowded diagram only this far."""

WIDTH_PX_MIN: Final = 320.0
ROW_PX_MIN: Final = 42.0
ABOVE_PX: Final = 44.0
BELOW_PX: Final = 46.0
"""The height that a band needs above its first node and below its last with the line of notes."""


def spacetime(chart: SpaceTime, ax: Any, note: str = "") -> Any:
    """Draw the diagram, with `note` as its last line; return the axis."""
    _check(ax)
    font_pt = mpl.rcParams["font.size"]
    width, _, pixel_pt = _size(ax, chart, font_pt)
    text_pt = max(pixel_pt, AXIS_PIXEL_EMS_MIN * font_pt)
    pieces = _set_time_axis(chart, ax, width * pixel_pt / text_pt)
    names = [svg.clean(node) for node in chart.nodes]
    ax.set_yticks(range(0, -len(names), -1), names, parse_math=False, usetex=False)
    ax.tick_params("y", length=0, pad=10 * pixel_pt, labelsize=min(11.5 * text_pt, ROW_PX_MIN * pixel_pt))
    ax.tick_params("x", labelsize=10 * text_pt)
    ax.spines[["left", "right", "top"]].set_visible(False)
    ax.set_xlabel("event" if chart.clock else "time [s]", fontsize=11.5 * text_pt)
    ax.set_title(f"space-time of {chart.title}".replace("$", r"\$"), fontsize=13 * text_pt)
    diagram = _Diagram(chart, ax, pieces, font_pt, note)
    diagram.lay_out()
    ax.figure.add_artist(diagram)
    return ax


def _check(ax: Any) -> None:
    if ax.xaxis_inverted() or ax.get_xscale() not in ("linear", "function"):
        raise InvalidConfig(
            "a space-time diagram needs time to run from left to right; do not invert the x axis or make it "
            "logarithmic",
            field="ax",
        )


def _size(ax: Any, chart: SpaceTime, font_pt: float) -> tuple[float, float, float]:
    """Return the width and height of an axis in the diagram's pixels, and the points of one pixel.

    On a small axis the pixel shrinks until the header and all rows fit.
    """
    width_pt, height_pt = (max(1.0, round(float(each) * 72 / ax.figure.dpi, 1)) for each in ax.bbox.size)
    band_px = ABOVE_PX + ROW_PX_MIN * max(1, len(chart.nodes) - 1) + BELOW_PX
    pixel_pt = min(PIXEL_EMS * font_pt, width_pt / WIDTH_PX_MIN, height_pt / band_px)
    while _header(chart, width_pt / pixel_pt, has_breaks=True)[1] + band_px > height_pt / pixel_pt:
        pixel_pt *= 0.97
    return width_pt / pixel_pt, height_pt / pixel_pt, pixel_pt


def _header(chart: SpaceTime, width: float, *, has_breaks: bool) -> tuple[str, float]:
    """Draw the heading and the legend, and return them with their height."""
    lines = [svg.text(0, 10 + 13 * i, line, "m", 10) for i, line in enumerate(heading(chart, width, 10))]
    key, key_height = legend(chart, width, has_breaks)
    return "".join(lines) + svg.group(0, 13 * len(lines), key), 13 * len(lines) + key_height + 2


def _set_time_axis(chart: SpaceTime, ax: Any, width: float) -> tuple[Piece, ...]:
    """Set the scale, ticks and limits of the x axis, and return its intervals."""
    if chart.clock:
        band = Band((Piece(0.5, len(chart.clock) + 0.5, 0.0, width),))
        ax.xaxis.set_major_locator(MaxNLocator(int(width / 22), integer=True, steps=[1, 2, 5], min_n_ticks=1))
    else:
        [band] = axis(chart.start, chart.end or 1.0, happenings(chart, chart.nodes), width, bands=1)
    # Compressing a shared axis would distort the user's other plots.
    is_shared = len(ax.get_shared_x_axes().get_siblings(ax)) > 1
    if any(piece.quiet for piece in band.pieces) and not is_shared:
        times = [band.start, *(piece.end for piece in band.pieces)]
        xs = [band.x(time) for time in times]
        ax.set_xscale("function", functions=(partial(_mapped, times, xs), partial(_mapped, xs, times)))
        ax.set_xticks([tick.time for tick in band.ticks()])
        ax.xaxis.set_major_formatter("{x:.10g}")
    ax.set_xlim(band.start, band.end)
    return band.pieces


def _mapped(sources: list[float], targets: list[float], values: Any) -> Any:
    """Interpolate between the given points, and continue beyond them at the mean slope."""
    beyond = values - np.clip(values, sources[0], sources[-1])
    slope = (targets[-1] - targets[0]) / (sources[-1] - sources[0])
    return np.interp(values, sources, targets) + beyond * slope


class _Diagram(Artist):
    """Owns the diagram's artists on an axis, and replaces them when its size or limits have changed.

    It is the figure's first artist, because only that is drawn after the layout engine has sized the axis, and before
    the axis lists its children.
    """

    def __init__(
        self, chart: SpaceTime, ax: Any, pieces: tuple[Piece, ...], font_pt: float, note: str
    ) -> None:
        super().__init__()
        self.set(zorder=-np.inf, in_layout=False)
        self._chart, self._ax, self._pieces, self._font_pt, self._note = chart, ax, pieces, font_pt, note
        self._artists: list[Artist] = []
        self._laid_out_for: tuple[Any, ...] = ()
        self._own_ylim = ax.get_ylim()

    def draw(self, renderer: Any) -> None:
        """Lay the diagram out again if necessary. The axis draws it."""
        if self._ax.figure is None or not self._remaining():
            self.remove()
        elif self._geometry() != self._laid_out_for:
            _check(self._ax)
            self.lay_out()

    def lay_out(self) -> None:
        """Replace the artists with ones that fit the axis."""
        ax = self._ax
        width, height, pixel_pt = _size(ax, self._chart, self._font_pt)
        fragment = self._fragment(width, height)
        for artist in self._remaining():
            artist.remove()
        to_axis = Affine2D().scale(1 / width, -1 / height).translate(0, 1) + ax.transAxes
        self._artists = artists(fragment, to_axis, pixel_pt, theme_on(ax))
        for artist in self._artists:
            # One z-order keeps the SVG's order, above the grid and below the user's lines.
            ax.add_artist(artist).set(zorder=1.9, clip_on=False, in_layout=False)
        self._laid_out_for = self._geometry()

    def _remaining(self) -> set[Artist]:
        """Return the artists that the user has not removed, as `ax.clear()` does."""
        return set(self._artists).intersection(self._ax.get_children())

    def _geometry(self) -> tuple[Any, ...]:
        ax = self._ax
        return _size(ax, self._chart, self._font_pt), ax.axis(), ax.get_xscale()

    def _fragment(self, width: float, height: float) -> str:
        """Draw the heading, the legend, the band and the last line."""
        chart, band = self._chart, self._band(width)
        if not (chart.nodes and band.pieces):
            return svg.text(0, 14, "nothing has happened", "m", 12)
        header, top = _header(chart, width, has_breaks=any(piece.quiet for piece in band.pieces))
        rows = self._rows(top + ABOVE_PX, height - BELOW_PX, height)
        parts, notes = [header], [self._note]
        if rows:
            at = {node: y - top for node, y in rows.items()}
            drawn = BandDrawing(chart, list(rows), band, 0.0, at=at)
            parts.append(svg.group(0, top, drawn.body()))
            if drawn.omitted:
                notes.insert(
                    0,
                    f"no room for {plural(drawn.omitted, 'label')}: use a larger figure, or start= and end=",
                )
        if note := " · ".join(filter(None, notes)):
            parts.append(svg.text(0, height - 4, note, "m", 10, width=width))
        return "".join(parts)

    def _band(self, width: float) -> Band:
        """Return the intervals within the x limits, at their positions on the axis."""
        ax, pieces = self._ax, []
        scale, (left, right) = ax.get_xscale(), ax.get_xlim()
        to_axis = ax.transData + ax.transAxes.inverted()
        for piece in self._pieces:
            start, end = max(left, piece.start), min(right, piece.end)
            if start < end:
                x1, x2 = (width * float(to_axis.transform((time, 0))[0]) for time in (start, end))
                pieces.append(Piece(start, end, x1, x2 - x1, piece.quiet and scale == "function"))
        return Band(tuple(pieces))

    def _rows(self, first: float, last: float, height: float) -> dict[str, float]:
        """Return the y position of each visible node. Unless the user has set limits, they span `first` to `last`."""
        ax, nodes = self._ax, self._chart.nodes
        if ax.get_ylim() == self._own_ylim:
            step = (last - first) / max(1, len(nodes) - 1)
            self._own_ylim = ax.set_ylim((first - height) / step, first / step)
        bottom, top = map(float, ax.get_ylim())
        rows = {node: height * (top + row) / (top - bottom) for row, node in enumerate(nodes)}
        return {node: y for node, y in rows.items() if 0 <= y <= height}
