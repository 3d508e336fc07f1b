"""Draws one band of a space-time diagram (node lines, messages, faults and labels), and the diagram's legend.

Labels for elections, losses and partitions are placed first. Text that does not fit remains available as
a tooltip.
"""

from __future__ import annotations

import bisect
import itertools
import math
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final, Literal, TypeAlias

from agentflow.core.record import NO_SUCH_NODE
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.labels import Box, Label, beside, placed
from agentflow.notebook.pictures.marks import TONES, mark
from agentflow.notebook.pictures.svg import n
from agentflow.notebook.pictures.theme import TERMS, term_class
from agentflow.notebook.pictures.time_axis import Band
from agentflow.observe.status.message_labels import describe_loss, message_name
from agentflow.observe.status.spacetime import Cut, Hop, Incident, Phase, SpaceTime, Stretch

BAR: Final = 7.5
"""Half the height of a leader's or candidate's bar, which is tall enough for its label."""

LINE: Final = 2.0
TICKS_PX: Final = 16.0
HEADS_PX: Final = 14.0
SMALL: Final = 10.0
BESIDE_PX: Final = 130.0
"""The longest value that is written beside its bar when it does not fit inside."""

TURN: Final = 5.0
"""The corner radius of a message that a node sends to itself."""

_SIDES: Final = ("side0", "side1", "side2")
_LINED: Final = {"client": "blue", "agent": "blue", "work": "ink", "other": "ink", "heartbeat": "down"}
_FILLED: Final = {"client": "bluefill", "agent": "bluefill", "heartbeat": "m"}


class BandDrawing:
    """Draws one band. The height of a `steady` band does not depend on its events.

    `at` gives the y position of each row on a Matplotlib axis, which draws the ticks and the names itself.
    """

    def __init__(
        self,
        chart: SpaceTime,
        rows: Sequence[str],
        band: Band,
        side: float,
        *,
        steady: bool = False,
        at: Mapping[str, float] | None = None,
    ) -> None:
        self.chart, self.rows, self.band, self.side, self.steady = chart, rows, band, side, steady
        tall = 54.0 if len(rows) <= 5 else 44.0 if len(rows) <= 9 else 34.0
        self.cuts = [c for c in chart.cuts if c.start <= band.end and (c.end is None or c.end >= band.start)]
        self.vacant = [gap for gap in chart.vacant if gap[0] < band.end and gap[1] > band.start]
        heads = (
            steady
            or self.cuts
            or self.vacant
            or any(not m.node and band.holds(m.time) for m in chart.marks)
            or len({*chart.clock}) > 1
        )
        self.is_on_axis = at is not None
        self.top = (0.0 if self.is_on_axis else TICKS_PX) + (HEADS_PX if heads else 0.0)
        first = self.top + 24
        self.at = at or {node: first + tall * i for i, node in enumerate(rows)}
        self.bottom = max(self.at.values(), default=first - tall) + 18
        self.height = self.bottom + (18 if steady or any(piece.quiet for piece in band.pieces) else 8)
        self.right = side + band.right
        self.stretches = [
            s for s in chart.stretches if s.node in self.at and s.start <= band.end and s.end >= band.start
        ]
        self.lines = {node: [s for s in self.stretches if s.node == node] for node in rows}
        self.phases = [
            p for p in chart.phases if p.node in self.at and p.start < band.end and p.end > band.start
        ]
        self.boxes: list[Box] = []
        self.arrows: list[Box] = []
        self.labels: list[Label] = []
        self.looks: list[str] = []
        self.needed: list[bool] = []
        self.text: list[str] = []
        """The labels drawn inside state bars, which need no placement."""
        self.omitted = 0
        """The number of labels of messages, states and marks for which `body` found no room."""
        self.shifts = shifts(chart, band)
        self.spots = [self.x(m.time) + self.shifts.get(("mark", i), 0.0) for i, m in enumerate(chart.marks)]
        """The x position of each mark."""

    def x(self, time: float) -> float:
        """Return the x position of a time."""
        return self.side + self.band.x(time)

    def _long(self, start: float, end: float) -> str:
        """Format the duration between two positions on the axis."""
        return svg.seconds(self.chart.when(end) - self.chart.when(start))

    def body(self) -> str:
        """Draw the band from back to front. Labels come last, once all obstacles are known."""
        behind = [*self._quiet(), *self._cuts(), *self._ticks(), *self._vacancies()]
        names = [
            svg.text(self.side - 10, y + 4, node, "t", 11.5, "end", self.side - 12)
            for node, y in self.at.items()
            if not self.is_on_axis
        ]
        lines = [part for stretch in self.stretches for part in self._stretch(stretch)]
        marks = [
            part for each, x in zip(self.chart.marks, self.spots, strict=True) for part in self._mark(each, x)
        ]
        if self.phases:
            # Draw node lines behind the state bars to keep their text legible; messages go on top.
            behind += [*lines, *(self._phase(phase) for phase in self.phases)]
            lines = []
        hops = self._hops()
        within = (self.side - 4, 0.0, self.right + 4, self.height)
        found = placed(self.labels, within, self.boxes, self.arrows)
        self.omitted = sum(not put and is_needed for put, is_needed in zip(found, self.needed, strict=True))
        words = [put.svg(look) for put, look in zip(found, self.looks, strict=True) if put]
        return "".join([*behind, *names, *hops, *lines, *self.text, *marks, *words])

    def _add_label(self, label: Label, look: str, *, is_repeated: bool = False) -> None:
        self.labels.append(label)
        self.looks.append(look)
        is_time = look == "m"
        self.needed.append(not (is_time or is_repeated))

    # --- time -------------------------------------------------------------------------------------------

    def _quiet(self) -> list[str]:
        """Shade the compressed idle intervals, and label them with their duration."""
        parts = []
        for piece in self.band.pieces:
            if not piece.quiet:
                continue
            x, length = self.side + piece.x, svg.seconds(piece.end - piece.start)
            parts.append(
                svg.hint(
                    f"{length} without visible events, compressed",
                    svg.rect(x, self.top, piece.wide, self.bottom - self.top, "soft"),
                )
            )
            middle = (x + piece.wide / 2, self.bottom + 11, "middle")
            edges = [(x, self.bottom + 11, ""), (x + piece.wide, self.bottom + 11, "end")]
            self._add_label(Label(length, [middle, *edges], 0, SMALL), "m")
        return parts

    def _numbers(self) -> list[str]:
        """Draw the event numbers, and the time wherever it advances."""
        parts: list[str] = []
        for number in range(math.ceil(self.band.start), math.floor(self.band.end) + 1):
            x, when = self.x(number), self.chart.when(number)
            parts.append(svg.line(x, self.top, x, self.bottom, "grid dot"))
            if not self.is_on_axis:
                self._add_label(Label(str(number), [(x, self.top - 5, "middle")], 0, SMALL), "m")
            if number > 1 and when != self.chart.when(number - 1):
                self._head(x - 2, f"{when:.4g} s", "m")
        return parts

    def _ticks(self) -> list[str]:
        """Draw ticks at round times, outside the compressed intervals."""
        if self.chart.clock:
            return self._numbers()
        parts: list[str] = []
        for tick in () if self.is_on_axis else self.band.ticks():
            x, y = self.side + tick.x, self.top - 5
            parts.append(svg.line(x, self.top, x, self.bottom, "grid dot"))
            places = [(x, y, "middle"), (max(x, self.side), y, ""), (min(x, self.right), y, "end")]
            self._add_label(Label(tick.label, places, 0, SMALL), "m")
        return parts

    def _vacancies(self) -> list[str]:
        """Draw a red line above the rows for each interval without a leader."""
        parts = []
        for begin, end in self.vacant:
            x1, x2 = self.x(begin), self.x(end)
            # The player's window may end before the next election does.
            is_open = self.steady and end >= self.chart.end
            words = "no leader" if is_open else f"no leader for {self._long(begin, end)}"
            parts.append(svg.hint(words, svg.rect(x1, self.top - 1.5, x2 - x1, 3, "bad", 1.5)))
            if begin >= self.band.start or x2 - x1 > 60:
                self._head(x1 - 2, words, "bad")
        return parts

    # --- faults -----------------------------------------------------------------------------------------

    def _cuts(self) -> list[str]:
        parts = []
        for cut in self.cuts:
            end = self.chart.end if cut.end is None else cut.end
            x1, x2 = self.x(cut.start), self.x(end)
            length = "" if cut.end is None else f" for {self._long(cut.start, end)}"
            if cut.sides:
                parts.append(svg.hint(f"{cut.text}{length}", *self._sides(cut, x1, x2)))
            for node in cut.apart:
                if node in self.at:
                    y = self.at[node]
                    edge = f"M{n(x1)} {n(y - 17)}H{n(x2)}M{n(x1)} {n(y + 17)}H{n(x2)}"
                    zone = svg.rect(x1, y - 17, x2 - x1, 34, "zone")
                    parts.append(
                        svg.hint(f"{cut.text}{length}", zone, svg.path(edge, "badline none dash", 1))
                    )
            if self.band.holds(cut.start):
                parts.append(self._vertical_line(cut.start, f"{_partition_label(cut)}{length}", "bad"))
            elif x2 - x1 > 60:
                self._head(self.side, "still partitioned", "bad")
            if cut.end is not None and self.band.holds(end):
                follows = any(other.start == end for other in self.chart.cuts)
                parts.append(self._vertical_line(end, "" if follows else "healed", "good"))
        return parts

    def _sides(self, cut: Cut, x1: float, x2: float) -> list[str]:
        """Shade each row in the colour of its side, and draw a line between adjacent rows of different sides."""
        shades = [
            svg.rect(x1, y - 17, x2 - x1, 34, _SIDES[side % len(_SIDES)])
            for node, y in self.at.items()
            if (side := cut.side_of(node)) is not None
        ]
        return shades + [
            svg.path(f"M{n(x1)} {n((self.at[a] + self.at[b]) / 2)}H{n(x2)}", "badline none dash", 1)
            for a, b in itertools.pairwise(self.rows)
            if cut.separates(a, b)
        ]

    def _vertical_line(self, time: float, words: str, cls: str, line: str = "badline none dash") -> str:
        """Draw a vertical line through all rows, with a label above it."""
        x = self.x(time)
        if words:
            self._head(x, words, cls)
        return svg.path(f"M{n(x)} {n(self.top)}V{n(self.bottom)}", line, 1)

    def _head(self, x: float, words: str, cls: str) -> None:
        y = HEADS_PX - 4
        # Place short labels first: they have few positions, and long ones can be truncated.
        weight = 0.5 + len(words) / 1000
        places = [(x + 2, y, ""), (x - 2, y, "end")]
        self._add_label(Label(words, places, weight, 10, 400, least=110), cls)

    def _rows(self, y: float) -> tuple[float, float]:
        """Return the base lines of labels above and below a node's line, clear of the bars of its values."""
        return y - BAR - (5.5 if self.phases else 4), y + BAR + 11

    def _near(self, node: str) -> list[float]:
        """Return the x positions of a node's marks."""
        return [x for each, x in zip(self.chart.marks, self.spots, strict=True) if each.node == node]

    def _mark(self, each: Incident, x: float) -> list[str]:
        if not self.band.holds(each.time) or (each.node and each.node not in self.at):
            return []
        if not each.node:
            return [self._vertical_line(each.time, each.text, TONES.get(each.kind, "warn"), "wire none dot")]
        y = self.at[each.node]
        self.boxes.append((x - 5, y - 6, x + 5, y + 6))
        rows = self._rows(y)
        places = [place for at in rows for place in ((x - 4, at, ""), (x + 4, at, "end"), (x + 12, at, ""))]
        places += [(x + 8, y + 3.5, ""), (x - 8, y + 3.5, "end")]
        if each.kind == "violation":
            self._add_label(Label(each.text, places, 0.1, 10, 320, crossings=20, least=60), "bad b halo")
        else:
            self._add_label(
                Label(each.text, places, 1, 10, crossings=4), f"{TONES.get(each.kind, 'warn')} halo"
            )
        when = self.chart.when(each.time)
        return [svg.hint(f"{each.node}: {each.text} at {when:.3f} s", mark(each.kind, x, y))]

    # --- nodes ------------------------------------------------------------------------------------------

    def _stretch(self, stretch: Stretch) -> list[str]:
        x1, x2, y = self.x(stretch.start), self.x(stretch.end), self.at[stretch.node]
        if x2 <= x1 and stretch.end < self.band.end:
            return []
        half = _half(stretch)
        self.boxes.append((x1, y - half - 0.5, x2, y + half + 0.5))
        colour = term_class(stretch.term)
        lined = f"a{colour}" if stretch.term else "ink"
        if stretch.state == "down":
            shape = svg.path(f"M{n(x1)} {n(y)}H{n(x2)}", "down dot", 1.4)
        elif stretch.state == "paused":
            shape = svg.path(f"M{n(x1)} {n(y - 2)}H{n(x2)}M{n(x1)} {n(y + 2)}H{n(x2)}", "wire", 1.2)
        elif not stretch.role:
            shape = svg.path(f"M{n(x1)} {n(y)}H{n(x2)}", "ink", 1.2)
        elif half == BAR:
            shape = self._bar(stretch, x1, x2, y, lined)
        else:
            shape = svg.path(f"M{n(x1)} {n(y)}H{n(x2)}", f"a{colour}" if stretch.term else "wire", 3.2)
            if stretch.term and self.band.holds(stretch.start) and stretch.start > self.chart.start:
                places = [(x1 + 2, y + 14, ""), (x1 + 2, y - 7, "")]
                self._add_label(
                    Label(f"term {stretch.term}", places, 9, SMALL, crossings=0), "m halo", is_repeated=True
                )
        text = stretch.state if stretch.state != "up" else _role(stretch)
        when, long = self.chart.when(stretch.start), self._long(stretch.start, stretch.end)
        return [svg.hint(f"{stretch.node}: {text} from {when:.3f} s for {long}", shape)]

    def _phase(self, phase: Phase) -> str:
        """Draw a node's selected state as a labelled bar, with one colour for each value."""
        x1, x2, y = self.x(phase.start), self.x(phase.end), self.at[phase.node]
        colour = phase.number % len(TERMS)
        self.boxes.append((x1, y - BAR - 0.5, x2, y + BAR + 0.5))
        shape = svg.rect(x1, y - BAR, x2 - x1, 2 * BAR, "bg") + svg.rect(
            x1, y - BAR, x2 - x1, 2 * BAR, f"t{colour}", 0, " fill-opacity='.3'"
        )
        shape += svg.rect(x1, y - BAR, 2.5, 2 * BAR, f"t{colour}")
        mine = self._near(phase.node)
        left = max([x1 + 5, *(x + 10 for x in mine if abs(x - x1) < 30)])
        right = min([x2 - 4, *(x - 9 for x in mine if x > left)])
        wide = svg.measure(phase.text, 10)
        # Truncate long values inside their bar; beside it, they would seem to belong to another bar.
        if wide <= right - left or (wide > BESIDE_PX and right - left > 30):
            self.text.append(svg.text(left, y + 3.5, phase.text, "t", 10, width=right - left))
        elif self.band.holds(phase.start):
            places = [(x, at, a) for at in self._rows(y) for x, a in ((x1, ""), (x2, "end"))]
            self._add_label(Label(phase.text, places, 0.9, 10, BESIDE_PX, crossings=8), "t halo")
        return svg.hint(f"{phase.node}: {phase.text} from {self.chart.when(phase.start):.3f} s", shape)

    def _bar(self, stretch: Stretch, x1: float, x2: float, y: float, lined: str) -> str:
        """Draw a leader's or candidate's bar, with its label inside if it fits."""
        leads, colour = stretch.role == "leader", term_class(stretch.term)
        if leads:
            shape = svg.rect(x1, y - BAR, x2 - x1, 2 * BAR, f"t{colour}", 2)
        else:
            shape = svg.rect(x1, y - BAR, x2 - x1, 2 * BAR, "bg", 2) + svg.rect(
                x1, y - BAR, x2 - x1, 2 * BAR, f"{lined} none dash", 2, " stroke-width='1.4'"
            )
        candidates = _bar_labels(stretch)
        mine = self._near(stretch.node)
        left = 11 if any(abs(x - x1) < 10 for x in mine) else 5
        room = x2 - x1 - left - (12 if any(abs(x - x2) < 10 for x in mine) else 4)
        words = next((each for each in candidates if svg.measure(each, 10) <= room), "")
        if words:
            return shape + svg.text(x1 + left, y + 3.5, words, f"k{colour} b" if leads else "t", 10)
        if self.band.holds(stretch.start) or leads:
            places = [(x, at, a) for at in self._rows(y) for x, a in ((x1, ""), (x2, "end"))]
            self._add_label(Label(candidates[0], places, 2 if leads else 3, 10, crossings=3), "t halo")
        return shape

    # --- messages ---------------------------------------------------------------------------------------

    def _hops(self) -> list[str]:
        """Draw the arrows. A broadcast is labelled once, beside any of its arrows."""
        parts = []
        text: dict[tuple[str, float, str], list[Box]] = {}
        weights: dict[tuple[str, float, str], float] = {}
        for hop in self.chart.hops:
            way = self._way(hop)
            if way is None:
                continue
            arrow, whole = way
            parts.append(_arrow(hop, arrow, self.chart.when(hop.sent), self.chart.when(hop.ended or 0.0)))
            over = 2 * TURN if hop.source == hop.destination else 0.0
            self.arrows.append((arrow[0], arrow[1] - over, arrow[2], arrow[3] - over))
            if hop.message_label.label and (whole or (self.chart.clock and self.band.holds(hop.sent))):
                key = (hop.source, hop.sent, hop.message_label.label)
                text.setdefault(key, []).append(arrow)
                weights[key] = 4 + hop.message_label.weight * 0.5 + (1.5 if hop.message_label.trial else 0)
        crossings = 4 if self.is_on_axis else 1  # on paper, no tooltip stands in for a label
        for key, arrows in text.items():
            places = [place for arrow in arrows[:4] for place in beside(*arrow, SMALL)]
            # A message that a node sends to itself competes with the node's marks, so it has two more places.
            below = self._rows(self.at[key[0]])[1]
            for x1, y1, x2, y2 in arrows:
                if y1 == y2:
                    places += [((x1 + x2) / 2, y1 - 2 * TURN - 4, "middle"), (x1, below, "")]
            look = "bad halo" if key[2] == "no" else "m halo"
            self._add_label(Label(key[2], places, weights[key], SMALL, crossings=crossings), look)
        return parts

    def _way(self, hop: Hop) -> tuple[Box, bool] | None:
        """Return a message's line within this band and whether it lies entirely inside, or None if it is outside."""
        if hop.source not in self.at or hop.destination not in self.at:
            return None
        band, sent, ended = self.band, hop.sent, hop.ended
        y1, y2 = self.at[hop.source], self.at[hop.destination]
        leaves, arrives = (
            self.shifts.get(("sent", hop.number), 0.0),
            self.shifts.get(("ended", hop.number), 0.0),
        )
        down = (y2 > y1) - (y2 < y1)
        y1 += down * self._edge(hop.source, sent)
        y2 -= down * self._edge(hop.destination, self.chart.end if ended is None else ended)
        if not down:
            y1 = y2 = y1 - self._edge(hop.source, sent)
        if hop.lost or ended is None:
            if not band.holds(sent):
                return None
            # A message dropped by the network ends halfway; one sent to a dead node almost arrives.
            share = 0.6 if ended is None else 0.82 if hop.lost in ("down", NO_SUCH_NODE) else 0.5
            x1 = self.x(sent) + leaves
            x2 = max(x1, min(x1 + 40 if ended is None else max(self.x(ended), x1 + 12), self.right))
            return (x1, y1, x1 + (x2 - x1) * share, y1 + (y2 - y1) * share), True
        if ended < band.start or sent > band.end or (sent == band.end and ended > sent):
            return None
        span = ended - sent
        a, b = max(sent, band.start), min(ended, band.end)
        from_, to = ((a - sent) / span, (b - sent) / span) if span > 0 else (0.0, 1.0)
        whole = sent >= band.start and ended <= band.end
        x1 = self.x(a) + leaves
        return (x1, y1 + (y2 - y1) * from_, max(x1, self.x(b) + arrives), y1 + (y2 - y1) * to), whole

    def _edge(self, node: str, time: float) -> float:
        """Return half the thickness of a node's line at a time."""
        if any(each.node == node and each.start <= time <= each.end for each in self.phases):
            return BAR
        return max((_half(s) for s in self.lines[node] if s.start <= time <= s.end), default=LINE)


def _half(stretch: Stretch) -> float:
    """Return half the thickness of a stretch."""
    standing = stretch.role == "leader" or "candidate" in stretch.role
    return BAR if stretch.state == "up" and standing else LINE


def _role(stretch: Stretch) -> str:
    return f"{stretch.role} in term {stretch.term}" if stretch.role else "up"


def _bar_labels(stretch: Stretch) -> tuple[str, ...]:
    """Return the possible labels of a bar, longest first."""
    if stretch.role == "pre-candidate":
        return "pre-candidate", "pre"
    return f"{stretch.role}, term {stretch.term}", f"term {stretch.term}", f"{stretch.term}"


def _partition_label(cut: Cut) -> str:
    """Return the label of a partition; the tooltip has the full description."""
    if cut.sides:
        return "partition"
    return f"cut off: {', '.join(cut.apart)}" if cut.apart else cut.text


def _arrow(hop: Hop, arrow: Box, sent: float, ended: float) -> str:
    """Draw a message, with its content and timing in the tooltip."""
    x1, y1, x2, y2 = arrow
    message_label = hop.message_label
    lined, filled = _look(hop)
    thin = 0.9 if message_label.weight >= 5 or message_label.answer else 1.4
    dashed = " dash" if hop.lost else " dot" if message_label.trial or hop.ended is None else ""
    if hop.source == hop.destination:
        has_arrived = not hop.lost and hop.ended is not None
        shape = svg.path(_loop(x1, x2, y1, has_arrived=has_arrived), f"{lined} none{dashed}", thin)
        if hop.lost:
            shape += svg.cross(x2, y1 - 2 * TURN, 3.4)
    else:
        shape = svg.path(f"M{n(x1)} {n(y1)}L{n(x2)} {n(y2)}", f"{lined}{dashed}", thin)
        if hop.lost:
            shape += svg.cross(x2, y2, 3.4)
        elif hop.ended is not None:
            shape += tip(x1, y1, x2, y2, message_label.answer, message_label.family, lined, filled)
    took = "" if hop.ended is None else f", {svg.seconds(ended - sent)}"
    fate = f", lost{describe_loss(hop.lost)}" if hop.lost else took if took else ", in flight"
    words = f"{hop.source} → {hop.destination} at {sent:.4f} s{fate}: {message_name(hop.type)}, {message_label.text}"
    return svg.hint(words, shape)


def _loop(x1: float, x2: float, y: float, *, has_arrived: bool) -> str:
    """Return the path data of a message that a node sends to itself. Only one that arrives returns to the line."""
    t = n(TURN)
    rise = f"M{n(x1)} {n(y)}v-{t}q0-{t} {t}-{t}"
    if not has_arrived:
        return f"{rise}H{n(max(x2, x1 + TURN))}"
    if x2 - x1 <= 2 * TURN:
        return f"M{n(x1)} {n(y)}c-8 -14 8 -14 4 0"
    return f"{rise}H{n(x2 - TURN)}q{t} 0 {t} {t}v{t}m-2.5-4l2.5 4 2.5-4"


def _look(hop: Hop) -> tuple[str, str]:
    """Return the CSS classes of an arrow's line and head, by its term or else its family."""
    family = hop.message_label.family
    if family in ("election", "append") and hop.message_label.term:
        colour = term_class(hop.message_label.term)
        return f"a{colour}", f"h{colour}"
    return _LINED.get(family, "ink"), _FILLED.get(family, "inkfill")


# --- spreading out the events of one instant ----------------------------------------------------------------

MARK_PX: Final = 13.0
"""The distance between simultaneous marks, if there is space."""

Point: TypeAlias = tuple[Literal["mark", "sent", "ended"], int]
"""A mark by its index in the chart, or one end of a message by the message's number."""

_Event: TypeAlias = tuple[int, bool, str, Point]
"""(sequence number, whether it is a mark, node, point)."""


def shifts(chart: SpaceTime, band: Band) -> dict[Point, float]:
    """Spread simultaneous events along their nodes' lines so that their marks do not overlap.

    Return the rightward offset in pixels of each point that moves. Order is preserved: a message leaves no
    earlier than the marks before it, arrives no earlier than it leaves, and no point moves past a later event
    of its node.

    Examples
    --------
    >>> from agentflow.observe.status.spacetime import Incident
    >>> from agentflow.notebook.pictures.time_axis import Piece
    >>> marks = (Incident("a", 0.0, "ask", "request x", 0), Incident("a", 0.0, "ask", "request y", 1))
    >>> shifts(SpaceTime("", 0.0, 1.0, marks=marks), Band((Piece(0.0, 1.0, 0.0, 500.0),)))
    {('mark', 1): 13.0}
    """
    events: dict[float, list[_Event]] = defaultdict(list)
    limits: dict[str, list[float]] = defaultdict(list)
    for index, each in enumerate(chart.marks):
        events[each.time].append((each.seq, True, each.node, ("mark", index)))
        limits[each.node].append(each.time)
    for hop in chart.hops:
        events[hop.sent].append((hop.sent_seq, False, hop.source, ("sent", hop.number)))
        limits[hop.source].append(hop.sent)
        if hop.ended is not None and not hop.lost:
            events[hop.ended].append((hop.ended_seq, False, hop.destination, ("ended", hop.number)))
            limits[hop.source].append(hop.ended)
            limits[hop.destination].append(hop.ended)
    for times in limits.values():
        times.sort()
    found: dict[Point, float] = {}
    for time, here in events.items():
        if len(here) > 1 and band.holds(time) and (slots := _slots(here)):
            nodes = {node for _, _, node, point in here if point in slots}
            room = min(_next(limits[node], time, band) for node in nodes) - band.x(time)
            step = min(MARK_PX, room / (max(slots.values()) + 1))
            found |= {point: slot * step for point, slot in slots.items()}
    return found


def _slots(events: list[_Event]) -> dict[Point, int]:
    """Number the events of one instant as a Lamport clock would, counting only marks; slot 0 is left out."""
    slots: dict[Point, int] = {}
    last: dict[str, int] = defaultdict(int)
    free: dict[str, int] = defaultdict(int)
    for _, is_mark, node, point in sorted(events):
        if is_mark:
            last[node] = free[node]
            free[node] += 1
        elif point[0] == "ended":
            last[node] = free[node] = max(free[node], slots.get(("sent", point[1]), 0))
        if last[node]:
            slots[point] = last[node]
    return slots


def _next(times: list[float], time: float, band: Band) -> float:
    """Return the x position of the next of `times`. Past the band's end there is space for one more mark."""
    at = bisect.bisect_right(times, time)
    return band.x(times[at]) if at < len(times) and times[at] <= band.end else band.right + 2 * MARK_PX


# --- arrowheads and the legend ------------------------------------------------------------------------------


def tip(
    x1: float, y1: float, x2: float, y2: float, answer: bool, family: str, lined: str, filled: str
) -> str:
    """Draw the end of an arrow: a head for a request, a ring for a reply, or a dot for a heartbeat."""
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
    "ask": "user request",
    "answer": "reply to user",
    "timer": "timer fires",
    "log": "log",
    "decide": "decision",
    "violation": "violation",
}


def legend(chart: SpaceTime, width: float, quiet: bool) -> tuple[str, float]:
    """Draw the legend for the symbols that occur in a diagram, and return it with its height."""
    roles = {s.role for s in chart.stretches}
    states = {s.state for s in chart.stretches}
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
    if any(not hop.message_label.answer for hop in chart.hops):
        keys.append(
            (
                svg.path("M0 -4H16", "ink", 1.2) + tip(0, -4, 22, -4, False, "", "ink", "inkfill"),
                "message",
            )
        )
    if any(hop.message_label.answer for hop in chart.hops):
        keys.append(
            (svg.path("M0 -4H17", "ink", 0.9) + tip(0, -4, 23, -4, True, "", "ink", "inkfill"), "reply")
        )
    if any(hop.message_label.trial for hop in chart.hops):
        keys.append((svg.path("M0 -4H22", "ink dot", 1.4), "pre-vote"))
    if chart.lost:
        keys.append((svg.path("M0 -4H18", "ink dash", 1.2) + svg.cross(20, -4, 3.4), "lost"))
    text = {each.kind for each in chart.marks}
    keys += [
        (mark(kind, 14, 1 if kind in ("ask", "answer") else -4), words)
        for kind, words in _MARKS.items()
        if kind in text
    ]
    if any(cut.sides for cut in chart.cuts):
        shades = svg.rect(0, -10, 22, 6, _SIDES[0]) + svg.rect(0, -4, 22, 6, _SIDES[1])
        keys.append((shades + svg.path("M0 -4H22", "badline none dash", 1), "sides of a partition"))
    if any(cut.apart for cut in chart.cuts):
        keys.append(
            (svg.rect(0, -9, 22, 10, "zone") + svg.path("M0 -9H22M0 1H22", "badline none dash", 1), "cut off")
        )
    if quiet:
        keys.append((svg.rect(0, -9, 22, 11, "soft"), "idle time, compressed"))
    parts, x, y = [], 0.0, 12.0
    for shape, word in keys:
        wide = 28 + svg.measure(word, 10) + 16
        if x + wide > width and x > 0:
            x, y = 0.0, y + 16
        parts.append(svg.group(x, y, shape, svg.text(28, 0, word, "m", 10)))
        x += wide
    return "".join(parts), y + 6
