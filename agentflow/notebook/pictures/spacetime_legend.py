"""The heads of arrows, and the legend of the space-time diagram: only the marks that occur."""

from __future__ import annotations

import math
from typing import Final

from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.marks import mark
from agentflow.notebook.pictures.svg import n
from agentflow.observe.status.spacetime import SpaceTime


def tip(
    x1: float, y1: float, x2: float, y2: float, answer: bool, family: str, lined: str, filled: str
) -> str:
    """A head for what is asked or told, a ring for an answer, a dot for a heartbeat."""
    length = math.hypot(x2 - x1, y2 - y1) or 1.0
    ux, uy = (x2 - x1) / length, (y2 - y1) / length
    if family == "heartbeat":
        return svg.circle(x2, y2, 1.8, filled)
    if answer:
        x, y = x2 - 3 * ux, y2 - 3 * uy
        return svg.circle(x, y, 2.6, "bg") + svg.circle(x, y, 2.6, f"{lined} none", 1.2)
    bx, by = x2 - 8 * ux, y2 - 8 * uy
    d = f"M{n(x2)} {n(y2)}L{n(bx - 3 * uy)} {n(by + 3 * ux)}L{n(bx + 3 * uy)} {n(by - 3 * ux)}Z"
    return svg.path(d, filled, 0)


_MARKS: Final = {
    "ask": "told by its user",
    "answer": "answers its user",
    "timer": "timer rings",
    "log": "log",
    "decide": "decides",
    "violation": "violation",
}


def legend(story: SpaceTime, width: float, quiet: bool) -> tuple[str, float]:
    """The marks that occur, and what they mean."""
    roles = {s.role for s in story.stretches}
    states = {s.state for s in story.stretches}
    keys: list[tuple[str, str]] = []
    if "leader" in roles:
        keys.append((svg.rect(0, -8, 22, 9, "t0", 2), "leader"))
    if "follower" in roles:
        keys.append((svg.path("M0 -4H22", "a0", 3.2), "follower"))
    if any("candidate" in role for role in roles):
        keys.append((svg.rect(0, -8, 22, 8, "a0 none dash", 2, " stroke-width='1.4'"), "candidate"))
    if "down" in states:
        keys.append((svg.path("M0 -4H22", "down dot", 1.4), "down"))
    if "paused" in states:
        keys.append((svg.path("M0 -6H22M0 -2H22", "wire", 1.2), "paused"))
    if any(not hop.saying.answer for hop in story.hops):
        keys.append(
            (
                svg.path("M0 -4H16", "ink", 1.2) + tip(0, -4, 22, -4, False, "", "ink", "inkfill"),
                "message",
            )
        )
    if any(hop.saying.answer for hop in story.hops):
        keys.append(
            (svg.path("M0 -4H17", "ink", 0.9) + tip(0, -4, 23, -4, True, "", "ink", "inkfill"), "answer")
        )
    if any(hop.saying.trial for hop in story.hops):
        keys.append((svg.path("M0 -4H22", "ink dot", 1.4), "pre-vote"))
    if story.lost:
        keys.append((svg.path("M0 -4H18", "ink dash", 1.2) + svg.cross(20, -4, 3.4), "lost"))
    said = {each.kind for each in story.marks}
    keys += [
        (mark(kind, 14, 1 if kind in ("ask", "answer") else -4), words)
        for kind, words in _MARKS.items()
        if kind in said
    ]
    if story.cuts:
        keys.append(
            (svg.rect(0, -9, 22, 10, "zone") + svg.path("M0 -9H22M0 1H22", "badline none dash", 1), "cut off")
        )
    if quiet:
        keys.append((svg.rect(0, -9, 22, 11, "soft"), "quiet time, shortened"))
    parts, x, y = [], 0.0, 12.0
    for shape, word in keys:
        wide = 28 + svg.measure(word, 10) + 16
        if x + wide > width and x > 0:
            x, y = 0.0, y + 16
        parts.append(svg.group(x, y, shape, svg.text(28, 0, word, "m", 10)))
        x += wide
    return "".join(parts), y + 6
