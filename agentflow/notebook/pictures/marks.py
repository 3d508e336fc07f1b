"""The symbols for events on a node, shared by all pictures with a time axis.

Each kind has its own shape, so that none is distinguished by colour alone.
"""

from __future__ import annotations

from typing import Final

from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.svg import n

TONES: Final = {
    "crash": "bad",
    "stop": "bad",
    "remove": "bad",
    "error": "bad",
    "violation": "bad",
    "restart": "good",
    "resume": "good",
    "pause": "warn",
    "fault": "warn",
    "decide": "good",
    "ask": "bluefill",
    "answer": "bluefill",
    "timer": "t",
    "log": "t",
}
"""The CSS class of each kind's label."""


def vacancy(x: float, wide: float, top: float, height: float, text: str, thick: float = 2) -> str:
    """Shade an interval without a leader, with a red line along its top."""
    wide = max(1.5, wide)
    return svg.hint(
        text, svg.rect(x, top, wide, height, "zone"), svg.rect(x, top - thick / 2, wide, thick, "bad")
    )


def mark(kind: str, x: float, y: float) -> str:
    """Draw the symbol for an event.

    A cross is a crash or stop, a ring a restart or resume, two bars a pause, a wedge a fault, and a cross in
    a red disc a violation. For custom nodes, a diamond is a decision, a clock a timer, a sheet a log line,
    and arrowheads are a user's request and its reply.

    Examples
    --------
    >>> "badline" in mark("crash", 0, 0), "circle" in mark("restart", 0, 0)
    (True, True)
    """
    back = svg.circle(x, y, 7, "bg")
    if kind in ("restart", "resume"):
        return back + svg.circle(x, y, 4.5, "l-completed none", 2)
    if kind == "violation":
        return svg.circle(x, y, 7.5, "bad") + "".join(
            svg.rect(x - 5, y - 0.9, 10, 1.8, "bg", 0, f" transform='rotate({angle} {n(x)} {n(y)})'")
            for angle in (45, -45)
        )
    if kind == "pause":
        return back + svg.rect(x - 3.8, y - 5, 2.6, 10, "warn") + svg.rect(x + 1.2, y - 5, 2.6, 10, "warn")
    if kind == "fault":
        return svg.path(f"M{n(x)} {n(y - 6)}l5 9h-10z", "warn", 0)
    if kind == "decide":
        return svg.path(f"M{n(x)} {n(y - 7)}l7 7-7 7-7-7z", "good", 0)
    if kind in ("ask", "answer"):
        head = "l-4.5-8h9z" if kind == "ask" else "m0-9l-4.5 8h9z"
        return svg.path(f"M{n(x)} {n(y - 1)}{head}", "bluefill", 0)
    if kind == "timer":
        hands = svg.path(f"M{n(x)} {n(y - 3)}v3h2.5", "ink", 1.2)
        return svg.circle(x, y, 5.2, "bg") + svg.circle(x, y, 5.2, "ink", 1.4) + hands
    if kind == "log":
        lines = svg.path(f"M{n(x - 2)} {n(y - 2)}h4m-4 2.5h4", "ink", 1)
        return svg.rect(x - 4, y - 5, 8, 10, "bg", 1) + svg.rect(x - 4, y - 5, 8, 10, "ink", 1) + lines
    return back + svg.cross(x, y, 4, width=2)
