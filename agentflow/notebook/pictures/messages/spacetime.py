"""The space-time diagram: each node is a line, each message an arrow, and time runs left to right (Lamport 1978).

Messages can be distinguished without colour: requests end in arrowheads, replies in rings, and losses in crosses.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from agentflow._util.text import plural
from agentflow.notebook.html import escape
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.messages.spacetime_band import BandDrawing, legend
from agentflow.notebook.pictures.svg import n
from agentflow.notebook.pictures.time_axis import Band, axis, in_order
from agentflow.observe.status.narration import headline
from agentflow.observe.status.spacetime import SpaceTime

WIDE: Final = 960.0
PAD: Final = 16.0
MAX_ROWS: Final = 24
MAX_LINES: Final = 3
SIDE: Final = 92.0
"""The width of the node names in the player's strip."""

TITLE_PX: Final = 240.0
"""The maximum width of the title in the caption."""

NAMES_PX: Final = (56.0, 150.0)
"""The minimum and maximum width of the node names."""

_MANY: Final = {
    "heartbeat": "heartbeats",
    "append": "appends",
    "election": "votes",
    "other": "messages",
    "mark": "marks",
}


def describe(chart: SpaceTime) -> str:
    """Describe the diagram in a sentence, for screen readers."""
    return (
        f"{chart.title or 'space-time'}: {plural(len(chart.hops), 'message')} between "
        f"{plural(len(chart.nodes), 'node')}, {chart.lost} lost, "
        f"from {_instant(chart.when(chart.start), 3)} to {_instant(chart.when(chart.end), 3)}"
    )


def spacetime_svg(chart: SpaceTime, width: float = WIDE, theme: str = "auto") -> str:
    """Draw a space-time diagram.

    Parameters
    ----------
    chart : SpaceTime
        The diagram's data.
    width : float
        The width in pixels.
    theme : {"auto", "light", "dark"}
        `auto` follows the viewer.

    Examples
    --------
    >>> spacetime_svg(SpaceTime("demo", 0.0, 1.0)).startswith("<svg")
    True
    """
    inner = width - 2 * PAD
    caption, below = _caption(chart), []
    if svg.measure(caption, 11) > inner - svg.measure("SPACE-TIME", 11.6) - 12:
        caption, below = "", svg.wrapped(caption, inner, 11, MAX_LINES + 1)
    parts = [svg.group(PAD, PAD, svg.caption(0, 11, "space-time", caption, inner))]
    parts += [svg.text(PAD, PAD + 27 + 15 * i, line, "m", 11) for i, line in enumerate(below)]
    y = PAD + 20 + 15 * len(below)
    summary = _lines(headline(chart), inner)
    parts += [svg.text(PAD, y + 13 + 17 * i, line, "t", 12, width=inner) for i, line in enumerate(summary)]
    y += 17 * len(summary) + 4
    rows = chart.nodes[:MAX_ROWS]
    if not rows:
        parts.append(svg.text(PAD, y + 22, "nothing has happened", "m", 12))
        return svg.document(width, y + 44, "".join(parts), describe(chart), theme)
    widest = max(svg.measure(node, 11.5) for node in rows) + 14
    side = min(max(widest, NAMES_PX[0]), NAMES_PX[1], inner * 0.3)
    bands = _bands(chart, rows, inner - side - 4)
    for band in bands:
        drawn = BandDrawing(chart, rows, band, side)
        parts.append(svg.group(PAD, y, drawn.body()))
        y += drawn.height
    if len(chart.nodes) > len(rows):
        parts.append(
            svg.text(
                PAD, y + 8, f"and {len(chart.nodes) - len(rows)} more nodes; select with nodes=", "m", 10.5
            )
        )
        y += 16
    key, high = legend(chart, inner, any(piece.quiet for band in bands for piece in band.pieces))
    parts.append(svg.group(PAD, y + 4, key))
    return svg.document(width, y + high + 12, "".join(parts), describe(chart), theme)


def strip_svg(chart: SpaceTime, band: Band, width: float) -> str:
    """Draw a diagram as a single band without background or styles, for embedding in the player.

    Its height depends only on the number of nodes, so the layout does not shift during playback.

    Examples
    --------
    >>> strip_svg(SpaceTime("demo", 0.0, 1.0, ("a",)), axis(0, 1, [], 100)[0], 200)[:24]
    "<svg viewBox='0 0 200 90"
    """
    drawn = BandDrawing(chart, chart.nodes[:MAX_ROWS], band, SIDE, steady=True)
    return (
        f"<svg viewBox='0 0 {n(width)} {n(drawn.height)}' role='img' aria-label='{escape(describe(chart))}'>"
        f"{drawn.body()}</svg>"
    )


def heading(chart: SpaceTime, room: float, size: float) -> list[str]:
    """Return the lines that say what is not shown and what happened, for an axis that has its own title and range."""
    text = " · ".join(filter(None, [*_hidden(chart), headline(chart)]))
    return svg.wrapped(text, room, size, MAX_LINES) if text else []


def _lines(summary: str, room: float) -> list[str]:
    """Wrap a headline into at most three lines, breaking between its parts."""
    lines: list[str] = []
    for part in filter(None, summary.split(" · ")):
        longer = f"{lines[-1]} · {part}" if lines else part
        if lines and (len(lines) == MAX_LINES or svg.measure(longer, 12) <= room):
            lines[-1] = longer
        else:
            lines.append(part)
    return lines


def _caption(chart: SpaceTime) -> str:
    text = [svg.fit(chart.title, TITLE_PX, 11)] if chart.title else []
    lost = f", {chart.lost:,} lost" if chart.lost else ""
    start, end = chart.when(chart.start), chart.when(chart.end)
    span = (
        f"{_instant(start)} to {_instant(end)}"
        if end > start or not chart.clock
        else f"all at {_instant(start)}"
    )
    events = f"{plural(len(chart.clock), 'event')} in order, " if chart.clock else ""
    text.append(f"{events}{span}, {plural(len(chart.hops), 'message')}{lost}")
    return " · ".join([*text, *_hidden(chart)])


def _hidden(chart: SpaceTime) -> list[str]:
    if not chart.hidden:
        return []
    hidden = ", ".join(f"{count:,} {_MANY.get(family, family)}" for family, count in chart.hidden)
    return [f"no room for {hidden}: narrow with start= or end=" if chart.thinned else f"not shown: {hidden}"]


def _instant(at: float, digits: int = 4) -> str:
    """Format a time with few digits, but without an exponent, and to the millisecond late in a run."""
    return f"{at:.{digits}g} s" if at < 100 else f"{round(at, 3):.12g} s"


def _bands(chart: SpaceTime, rows: Sequence[str], room: float) -> list[Band]:
    if chart.clock:
        return in_order(len(chart.clock), room)
    return axis(chart.start, chart.end, happenings(chart, rows), room)


def happenings(chart: SpaceTime, rows: Sequence[str]) -> list[tuple[float, float]]:
    """Return the start and end of everything that the time axis must leave room for."""
    shown = frozenset(rows)
    instants = [mark.time for mark in chart.marks]
    instants += [cut.start for cut in chart.cuts] + [cut.end for cut in chart.cuts if cut.end is not None]
    instants += [s.start for s in chart.stretches if s.node in shown and s.start > chart.start]
    flights = [(hop.sent, hop.sent if hop.ended is None else hop.ended) for hop in chart.hops]
    return [(at, at) for at in instants] + flights
