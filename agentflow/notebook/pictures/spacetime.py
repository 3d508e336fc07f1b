"""The space-time diagram: each node is a line, each message an arrow, and time runs left to right (Lamport 1978).

Messages can be distinguished without colour: requests end in arrowheads, replies in rings, and losses in crosses.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from agentflow._util.text import plural
from agentflow.notebook.html import escape
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.spacetime_band import BandDrawing, legend
from agentflow.notebook.pictures.svg import n
from agentflow.notebook.pictures.time_axis import Band, axis, in_order
from agentflow.observe.status.narration import headline
from agentflow.observe.status.spacetime import SpaceTime

WIDE: Final = 960.0
PAD: Final = 16.0
ROWS_AT_MOST: Final = 24
LINES_AT_MOST: Final = 3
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


def describe(story: SpaceTime) -> str:
    """Describe the diagram in a sentence, for screen readers."""
    return (
        f"{story.title or 'space-time'}: {plural(len(story.hops), 'message')} between "
        f"{plural(len(story.nodes), 'node')}, {story.lost} lost, "
        f"from {story.when(story.start):.3g} s to {story.when(story.end):.3g} s"
    )


def spacetime_svg(story: SpaceTime, width: float = WIDE, theme: str = "auto") -> str:
    """Draw a space-time diagram.

    Parameters
    ----------
    story : SpaceTime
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
    parts = [svg.group(PAD, PAD, svg.caption(0, 11, "space-time", _caption(story), inner))]
    y = PAD + 20
    told = _lines(headline(story), inner)
    parts += [svg.text(PAD, y + 13 + 17 * i, line, "t", 12, width=inner) for i, line in enumerate(told)]
    y += 17 * len(told) + 4
    rows = story.nodes[:ROWS_AT_MOST]
    if not rows:
        parts.append(svg.text(PAD, y + 22, "nothing has happened", "m", 12))
        return svg.document(width, y + 44, "".join(parts), describe(story), theme)
    widest = max(svg.measure(node, 11.5) for node in rows) + 14
    side = min(max(widest, NAMES_PX[0]), NAMES_PX[1], inner * 0.3)
    bands = _bands(story, rows, inner - side - 4)
    for band in bands:
        drawn = BandDrawing(story, rows, band, side)
        parts.append(svg.group(PAD, y, drawn.body()))
        y += drawn.height
    if len(story.nodes) > len(rows):
        parts.append(
            svg.text(
                PAD, y + 8, f"and {len(story.nodes) - len(rows)} more nodes; select with nodes=", "m", 10.5
            )
        )
        y += 16
    key, high = legend(story, inner, any(piece.quiet for band in bands for piece in band.pieces))
    parts.append(svg.group(PAD, y + 4, key))
    return svg.document(width, y + high + 12, "".join(parts), describe(story), theme)


def strip_svg(story: SpaceTime, band: Band, width: float) -> str:
    """Draw a diagram as a single band without background or styles, for embedding in the player.

    Its height depends only on the number of nodes, so the layout does not shift during playback.

    Examples
    --------
    >>> strip_svg(SpaceTime("demo", 0.0, 1.0, ("a",)), axis(0, 1, [], 100)[0], 200)[:24]
    "<svg viewBox='0 0 200 90"
    """
    drawn = BandDrawing(story, story.nodes[:ROWS_AT_MOST], band, SIDE, steady=True)
    return (
        f"<svg viewBox='0 0 {n(width)} {n(drawn.height)}' role='img' aria-label='{escape(describe(story))}'>"
        f"{drawn.body()}</svg>"
    )


def _lines(told: str, room: float) -> list[str]:
    """Wrap a headline into at most three lines, breaking between its parts."""
    lines: list[str] = []
    for part in filter(None, told.split(" · ")):
        longer = f"{lines[-1]} · {part}" if lines else part
        if lines and (len(lines) == LINES_AT_MOST or svg.measure(longer, 12) <= room):
            lines[-1] = longer
        else:
            lines.append(part)
    return lines


def _caption(story: SpaceTime) -> str:
    said = [svg.fit(story.title, TITLE_PX, 11)] if story.title else []
    lost = f", {story.lost:,} lost" if story.lost else ""
    start, end = story.when(story.start), story.when(story.end)
    span = f"{start:.4g} s to {end:.4g} s" if end > start or not story.clock else f"all at {start:.4g} s"
    events = f"{plural(len(story.clock), 'event')} in order, " if story.clock else ""
    said.append(f"{events}{span}, {plural(len(story.hops), 'message')}{lost}")
    if story.hidden:
        hidden = ", ".join(f"{count:,} {_MANY.get(family, family)}" for family, count in story.hidden)
        said.append(
            f"no room for {hidden}: narrow with start= or end=" if story.thinned else f"not shown: {hidden}"
        )
    return " · ".join(said)


def _bands(story: SpaceTime, rows: Sequence[str], room: float) -> list[Band]:
    if story.clock:
        return in_order(len(story.clock), room)
    shown = frozenset(rows)
    instants = [mark.time for mark in story.marks]
    instants += [cut.start for cut in story.cuts] + [cut.end for cut in story.cuts if cut.end is not None]
    instants += [s.start for s in story.stretches if s.node in shown and s.start > story.start]
    happenings = [(at, at) for at in instants]
    happenings += [(hop.sent, hop.sent if hop.ended is None else hop.ended) for hop in story.hops]
    return axis(story.start, story.end, happenings, room)
