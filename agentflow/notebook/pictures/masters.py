"""Draws the masters as a ring of discs, and the end of each one's log."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Final

from agentflow._util.text import plural
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.svg import n
from agentflow.notebook.pictures.theme import term_class
from agentflow.observe.status import ClusterStatus, MasterStatus

MAX_RING: Final = 15
MAX_ROWS: Final = 9
SHOWN: Final = {"leader": "●", "follower": "○", "candidate": "◌", "pre-candidate": "◌"}


def role_label(master: MasterStatus) -> str:
    """Return a master's role, or its state if it is not up."""
    words = {"down": "crashed", "paused": "paused", "starting": "starting"}
    return words.get(master.state, master.role)


def ring(status: ClusterStatus, width: float, height: float) -> str:
    """Draw the masters in a circle.

    The leader is filled, candidates are dashed, and crashed masters are crossed out.
    """
    masters = status.masters[:MAX_RING]
    count = len(masters)
    if not count:
        return svg.text(width / 2, height / 2, "no masters", "m", 12, "middle")
    r = 25 if count <= 5 else 20 if count <= 9 else 14
    cx, cy = width / 2, height / 2
    rx, ry = max(0.0, width / 2 - r - 62), max(0.0, height / 2 - r - 50)
    ry = min(ry, max(rx * 1.3, 60.0))
    at = {
        master.id: (
            cx + (rx * math.sin(2 * math.pi * i / count) if count > 1 else 0),
            cy - (ry * math.cos(2 * math.pi * i / count) if count > 1 else 0),
        )
        for i, master in enumerate(masters)
    }
    parts = _wires(status, at)
    for i, master in enumerate(masters):
        angle = 2 * math.pi * i / count
        way = (math.sin(angle), math.cos(angle)) if count > 9 else _beside(master.id, at, r)
        above, apart = at[master.id][1] < cy - ry / 2, master.id in status.cut_off
        parts.append(disc(master, *at[master.id], r, count, above, way, apart=apart))
    if len(status.masters) > count:
        parts.append(svg.text(cx, height - 6, f"and {len(status.masters) - count} more", "m", 11, "middle"))
    return "".join(parts)


def _beside(node: str, at: dict[str, tuple[float, float]], r: float) -> tuple[float, float] | None:
    """Return an outward direction for a name that would otherwise touch the disc below it, or None."""
    x, y = at[node]
    half = svg.measure(node, 12) / 2
    crowded = any(0 < y2 - y < 2 * r + 28 and abs(x2 - x) < half + r + 6 for x2, y2 in at.values())
    return (math.copysign(1.0, x - sum(x for x, _ in at.values()) / len(at)), 0.0) if crowded else None


def _wires(status: ClusterStatus, at: dict[str, tuple[float, float]]) -> list[str]:
    """Draw lines from the leader to its followers, and partitioned links as dashed red lines with a cross."""
    parts = []
    down = {master.id for master in status.masters if master.state == "down"}
    cuts = {frozenset(cut) for cut in status.cuts if not down.intersection(cut)}
    leader = status.leader
    if leader in at:
        x1, y1 = at[leader]
        parts += [
            svg.line(x1, y1, x2, y2, "wire", 1.2)
            for node, (x2, y2) in at.items()
            if node != leader and node not in down and frozenset((leader, node)) not in cuts
        ]
    for cut in list(cuts)[:60] if len(at) <= 9 else []:
        a, b = sorted(cut)
        if a in at and b in at:
            (x1, y1), (x2, y2) = at[a], at[b]
            parts.append(svg.line(x1, y1, x2, y2, "badline dash", 1.2))
            parts.append(svg.cross((x1 + x2) / 2, (y1 + y2) / 2, 4))
    return sorted(parts)


def disc(
    master: MasterStatus,
    x: float,
    y: float,
    r: float,
    count: int,
    above: bool,
    way: tuple[float, float] | None,
    *,
    apart: bool = False,
) -> str:
    """Draw one master. The outline shows its role, the number its term, and the dots above it its votes."""
    colour = term_class(master.term)
    outline = f"a{colour}" if master.term else "wire"
    size = 14 if r > 18 and master.term < 1000 else 11
    back = svg.circle(x, y, r, "bg")
    if master.state == "down":
        body = [back, svg.circle(x, y, r, "down", 1.6), svg.cross(x, y, r * 0.34, "down", 2)]
    elif master.state == "paused":
        bars = "".join(
            svg.rect(x + dx, y - r * 0.36, r * 0.2, r * 0.72, "inkfill") for dx in (-r * 0.3, r * 0.1)
        )
        body = [back, svg.circle(x, y, r, outline, 2.4), bars]
    elif master.role == "leader":
        body = [
            svg.circle(x, y, r + 5, "bg"),
            svg.circle(x, y, r + 4, f"a{colour}", 1.8),
            svg.circle(x, y, r - 0.5, f"t{colour}"),
            svg.text(x, y + size * 0.36, master.term, f"k{colour} b", size, "middle"),
        ]
    else:
        dashed = " dash" if "candidate" in master.role else ""
        body = [back, svg.circle(x, y, r, f"{outline}{dashed}", 2.6)]
        if not dashed and master.timeout_share > 0:
            body.append(_arc(x, y, r + 4.5, master.timeout_share))
        body.append(svg.text(x, y + size * 0.36, master.term, "t b", size, "middle"))
        body += [
            svg.circle(
                x + (i - (len(master.votes) - 1) / 2) * 9,
                y - r - 9,
                3,
                f"h{colour}" if master.term else "inkfill",
            )
            for i in range(len(master.votes[:9]))
        ]
    room = 118 if count <= 9 else 76
    word = role_label(master)
    odd = apart or word not in ("leader", "follower")
    # Place the name away from the centre, where the links are.
    first = y - r - (30 if odd or master.votes else 12) if above else y + r + 19
    label = svg.text(x, first, master.id, "t halo", 12 if r > 18 else 10, "middle", room)
    side = "middle"
    if way is not None:
        # In a crowded ring, names go outside it.
        along, up = way
        side = "middle" if abs(along) < 0.2 else "start" if along > 0 else "end"
        x, first = x + (r + 8) * along, y - (r + 9) * up + 3
        label = svg.text(x, first, master.id, "t halo", 11.5 if r > 18 else 10, side, 58)
    if odd and count <= 9 and (way is None or side != "middle" or not master.votes):
        cls = "bad halo" if apart or word == "crashed" else "m halo"
        label += svg.text(x, first + 13, "cut off" if apart else word, cls, 10.5, side, room)
    return svg.hint(f"{master.id}: {word}, term {master.term}, commit {master.commit}", *body, label)


def _arc(x: float, y: float, r: float, share: float) -> str:
    """Draw the elapsed fraction of the election timeout, clockwise from the top."""
    angle = 2 * math.pi * min(0.999, share)
    end = f"{n(x + r * math.sin(angle))} {n(y - r * math.cos(angle))}"
    return svg.path(f"M{n(x)} {n(y - r)}A{n(r)} {n(r)} 0 {int(share > 0.5)} 1 {end}", "ink", 1.4)


def logs(masters: Sequence[MasterStatus], width: float) -> tuple[str, float]:
    """Draw a row for each master: its last entries, solid if committed, and its commit and last index."""
    parts = [svg.caption(0, 11, "replicated log", "solid: known to be committed", width)]
    shown = masters[:MAX_ROWS]
    names, numbers, cell = 118.0, 112.0, 25.0
    last = max((master.last for master in shown), default=0)
    numbers = max(numbers, svg.measure(f"{last:,} / {last:,}", 12) + 8)
    room = max(1, int((width - names - numbers - 34) // cell))
    first = max(1, last - room + 1)
    for i, master in enumerate(shown):
        y = 26 + i * 36
        parts.append(_log_row(master, y, width, names, cell, first, last))
        if i:
            parts.append(svg.line(0, y - 3, width, y - 3, "grid"))
    height = 26 + len(shown) * 36
    if len(masters) > len(shown):
        parts.append(svg.text(0, height + 10, f"and {len(masters) - len(shown)} more masters", "m", 11))
        height += 16
    return "".join(parts), height


def _log_row(
    master: MasterStatus, y: float, width: float, names: float, cell: float, first: int, last: int
) -> str:
    word = role_label(master)
    mark = "✕" if word == "crashed" else "‖" if word == "paused" else SHOWN.get(master.role, "○")
    tail = [entry for entry in master.tail if entry[0] >= first]
    before = (tail[0][0] if tail else master.last + 1) - 1
    earlier = f"+{svg.brief(before)}"
    # A long count of earlier entries takes space from the name.
    named = min(names - 19, names + 9 - svg.measure(earlier, 10))
    parts = [
        svg.text(0, y + 12, mark, "m" if word == "crashed" else "t", 11),
        svg.text(15, y + 12, master.id, "t", 12, width=named),
        svg.text(15, y + 25, word, "bad" if word == "crashed" else "m", 10.5, width=names - 19),
    ]
    if word == "crashed":
        parts.append(
            svg.text(names, y + 17, "its log is read from disk at restart", "m", 11, width=width - names)
        )
        return "".join(parts)
    x = names
    if before > 0:
        parts.append(svg.text(x + 26, y + 18, earlier, "m", 10, "end"))
    x += 31
    if not tail and last > master.last:
        behind = plural(last - master.last, "entry", "entries")
        parts.append(svg.text(x + 4, y + 18, f"{behind} behind", "m", 11, width=width - x - 120))
    for index, term in tail:
        at = x + (index - first) * cell
        colour = term_class(term)
        done = index <= master.commit
        text = svg.term(term)
        if done:
            box = svg.rect(at, y + 4, 22, 20, f"t{colour}", 3)
            number = svg.text(at + 11, y + 18, text, f"k{colour}", 10.5, "middle", 21)
        else:
            box = svg.rect(at + 0.5, y + 4.5, 21, 19, f"a{colour} dash", 3, " stroke-width='1.3'")
            number = svg.text(at + 11, y + 18, text, "t", 10.5, "middle", 21)
        parts.append(box + number)
    parts.append(svg.text(width, y + 18, f"{master.commit:,} / {master.last:,}", "m", 12, "end"))
    return "".join(parts)
