"""The ring of masters. The live panel, its saved picture and films share its layout."""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence
from typing import Final

from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.masters import role_label
from agentflow.notebook.pictures.svg import n
from agentflow.notebook.pictures.theme import term_class
from agentflow.observe.status import ClusterStatus, MasterStatus

WIDTH: Final = 380.0
MAX_MASTERS: Final = 15
MAX_UNCROWDED: Final = 7
"""A larger ring has small discs, with the names around it. `static/nodes.js` has the same."""


class Ring:
    """The size of a ring, and the centre of each master's disc, clockwise from the top.

    Examples
    --------
    >>> Ring(["a", "b", "c"]).at["a"]
    (190.0, 66.0)
    """

    def __init__(self, names: Sequence[str], width: float = WIDTH) -> None:
        count = len(names)
        self.is_crowded = count > MAX_UNCROWDED
        self.width = width
        self.height = 244.0 if count <= 5 else 290.0
        if self.is_crowded:
            self.radius = max(4.0, min(15.0, 330 / count - 1.5))
            top = self.radius + 25
            bottom = self.height - top
            across = min(width / 2 - 85, 125.0)
        else:
            self.radius = 24.0
            # There is room for a name and a role above and below.
            top = self.radius + 42
            bottom = self.height - self.radius - 36
            across = min(width / 2 - 46, 30.0 + 18 * count)
        angles = [2 * math.pi * i / count for i in range(count)]
        depth = max((1 - math.cos(angle) for angle in angles), default=0.0)
        self.at: dict[str, tuple[float, float]] = {}
        for name, angle in zip(names, angles, strict=True):
            down = (1 - math.cos(angle)) / depth if depth else 0.5
            x = width / 2 + across * math.sin(angle)
            self.at[name] = (round(x, 1), round(top + (bottom - top) * down, 1))

    def master(self, master: MasterStatus, *, is_cut_off: bool = False, disk: str = "") -> str:
        """Draw a master in its place, with its name. The term of a crashed one is known only if `disk` describes it."""
        label = self._name_outside(master) if self.is_crowded else self._name_and_role(master, is_cut_off)
        tip = f"{master.id}: {role_label(master)}"
        if disk:
            tip += f"; {disk}"
        elif master.state in ("up", "paused"):
            tip += f", term {master.term}" + (f", commit {master.commit}" if master.commit else "")
        return svg.hint(tip, disc(master, *self.at[master.id], self.radius, has_disk=bool(disk)), label)

    def _name_outside(self, master: MasterStatus) -> str:
        x, y = self.at[master.id]
        away = svg.unit(complex(x - self.width / 2, y - self.height / 2))
        anchor = "middle"
        if abs(away.real) > 0.15:
            anchor = "start" if away.real > 0 else "end"
        x += (self.radius + 8) * away.real
        y += (self.radius + 13) * away.imag + 3
        return svg.text(x, y, master.id, "t halo", 10, anchor, 58)

    def _name_and_role(self, master: MasterStatus, is_cut_off: bool) -> str:
        """Draw them away from the centre, where the links are. A follower's role goes without saying."""
        x, y = self.at[master.id]
        word = "cut off" if is_cut_off else role_label(master)
        has_word = word != "follower"
        if y < self.height / 2:
            y -= self.radius + (29 if has_word else 12)
        else:
            y += self.radius + 19
        room = min(118.0, 2 * x, 2 * (self.width - x))
        name = svg.text(x, y, master.id, "t halo", 12, "middle", room)
        if not has_word:
            return name
        look = {"cut off": "bad", "crashed": "bad", "leader": "t b"}.get(word, "m")
        return name + svg.text(x, y + 13, word, f"{look} halo", 11, "middle", room)


def ring_note(count: int) -> str:
    """Return the subtitle of a ring of that many masters."""
    if count > MAX_UNCROWDED:
        return "filled: the leader · number: term"
    return "elect a leader for a term; it assigns the tasks"


def ring(status: ClusterStatus, width: float) -> tuple[str, float]:
    """Draw the masters and their links."""
    masters = status.masters[:MAX_MASTERS]
    if not masters:
        return svg.text(width / 2, 24, "no masters", "m", 12, "middle"), 40
    layout = Ring([each.id for each in masters], width)
    cut_off = status.cut_off
    parts = _wires(status, layout.at)
    parts += [layout.master(each, is_cut_off=each.id in cut_off) for each in masters]
    if hidden := len(status.masters) - len(masters):
        parts.append(svg.text(width / 2, layout.height / 2, f"and {hidden} more", "m halo", 11, "middle"))
    return "".join(parts), layout.height


def _wires(status: ClusterStatus, at: dict[str, tuple[float, float]]) -> list[str]:
    """Draw the links, the partitioned ones as dashed red lines with a cross."""
    parts = []
    cuts = {frozenset(cut) for cut in status.cuts}
    for a, b in itertools.combinations(at, 2):
        (x1, y1), (x2, y2) = at[a], at[b]
        if frozenset((a, b)) in cuts:
            parts.append(svg.line(x1, y1, x2, y2, "badline dash", 1.2))
            parts.append(svg.cross((x1 + x2) / 2, (y1 + y2) / 2, 4))
        elif len(at) <= MAX_UNCROWDED or status.leader in (a, b):
            parts.append(svg.line(x1, y1, x2, y2, "wire"))
    return parts


def disc(master: MasterStatus, x: float, y: float, r: float, *, has_disk: bool = False) -> str:
    """Draw a master with its term: filled if it leads, dashed and with its votes as dots if it is a candidate."""
    colour = term_class(master.term)
    outline = f"a{colour}" if master.term else "wire"
    parts = [svg.circle(x, y, r, "bg")]
    if master.state == "down" and has_disk and r >= 20:
        parts += [svg.circle(x, y, r, "down", 1.6), svg.cross(x, y - 9, 5.5, "down", 2)]
        parts.append(svg.text(x, y + 11, f"term {svg.term(master.term)}", "m", 11, "middle"))
    elif master.state == "down":
        parts += [svg.circle(x, y, r, "down", 1.6), svg.cross(x, y, r * 0.34, "down", 2)]
    elif master.state == "paused":
        parts.append(svg.circle(x, y, r, outline, 2.4))
        parts += [svg.rect(x + dx, y - r * 0.36, r * 0.2, r * 0.72, "inkfill") for dx in (-r * 0.3, r * 0.1)]
    elif master.role == "leader":
        parts = [
            svg.circle(x, y, r + 5, "bg"),
            svg.circle(x, y, r + 4, f"a{colour}", 1.8),
            svg.circle(x, y, r - 0.5, f"t{colour}"),
            _term(master.term, x, y, r, f"k{colour}"),
        ]
    else:
        dashed = " dash" if "candidate" in master.role else ""
        parts += [svg.circle(x, y, r, f"{outline}{dashed}", 2.6), _term(master.term, x, y, r, "t")]
        if not dashed and master.timeout_share > 0:
            parts.append(_arc(x, y, r + 4.5, master.timeout_share))
        votes = min(len(master.votes), 9)
        dot = f"h{colour}" if master.term else "inkfill"
        parts += [svg.circle(x + (i - (votes - 1) / 2) * 9, y - r - 9, 3, dot) for i in range(votes)]
    return "".join(parts)


def _term(term: int, x: float, y: float, r: float, ink: str) -> str:
    """Write the word "term" and its number in a disc, or only the number in a small one."""
    if r < 20:
        return svg.text(x, y + 4, term, f"{ink} b", 11, "middle")
    number = svg.text(x, y + 12, term, f"{ink} b", 14 if term < 1000 else 11, "middle")
    return svg.text(x, y - 3, "term", ink, 11, "middle") + number


def _arc(x: float, y: float, r: float, share: float) -> str:
    """Draw the elapsed fraction of the election timeout, clockwise from the top."""
    angle = 2 * math.pi * min(0.999, share)
    end = f"{n(x + r * math.sin(angle))} {n(y - r * math.cos(angle))}"
    return svg.path(f"M{n(x)} {n(y - r)}A{n(r)} {n(r)} 0 {int(share > 0.5)} 1 {end}", "ink", 1.4)
