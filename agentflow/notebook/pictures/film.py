"""An animation of the masters, their messages and their logs, with captions.

It is a single SVG without scripts, so it plays wherever images do. Time slows down while messages are in
flight, and idle intervals are skipped.
"""

from __future__ import annotations

import bisect
import itertools
import json
import math
from statistics import median
from typing import Final

from agentflow._util.text import plural
from agentflow.notebook.html import escape
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.logs import LEGEND, Cell, cell, overwritten_mark
from agentflow.notebook.pictures.picture import FILM_OF
from agentflow.notebook.pictures.ring import WIDTH, Ring
from agentflow.notebook.pictures.svg import n
from agentflow.notebook.pictures.theme import style_within, term_class
from agentflow.notebook.pictures.time_axis import axis
from agentflow.observe.status.film_script import NEVER, FilmScript, Position, TimerSpan
from agentflow.observe.status.narration import headline
from agentflow.observe.status.spacetime import Hop, SpaceTime

WIDE: Final = 960.0
NOTHING: Final = "nothing has happened"
STACKED: Final = 620.0
"""Below this width the logs are drawn under the masters."""

PAD: Final = 16.0
FLIGHT_SECS: Final = 0.9
"""The playing time of a typical message."""

READING_SECS: Final = 2.2
"""The minimum playing time of a caption, unless the film would be too long."""

STAGE: Final = WIDTH + 2 * PAD
"""The width of a film that shows only the nodes."""

SECONDS: Final = (6.0, 90.0)
"""The minimum and maximum length of a film."""

LAST_CHANGE: Final = 0.999
"""The fraction of the film by which an event at its very end has taken effect."""

LOST_SECS: Final = 0.5
CELL_PX: Final = 26.0
LINE_PX: Final = 20.0
BOX_PX: Final = 84.0
"""The width of a node that is not a master."""

MAX_ROWS: Final = 3
"""The maximum number of rows of such nodes."""

LINES: Final = 3

Place = tuple[float, float]


def describe(chart: SpaceTime) -> str:
    """Describe the film in a sentence, for screen readers."""
    summary = headline(chart)
    return f"{FILM_OF}{chart.title or 'a run'}, {chart.start:.4g} s to {chart.end:.4g} s" + (
        f": {summary}" if summary else ""
    )


def film_svg(
    chart: SpaceTime, course: FilmScript, width: float = WIDE, theme: str = "auto", *, moving: bool = True
) -> str:
    """Draw a film, or only its final frame.

    Parameters
    ----------
    chart : SpaceTime
        The nodes and messages.
    course : FilmScript
        The masters' states and logs, and the captions.
    width : float
        The width in pixels.
    theme : {"auto", "light", "dark"}
        `auto` follows the viewer's theme.
    moving : bool
        If false, draw only the final frame.
    """
    return _Film(chart, course, width, moving).document(theme)


def stage_svg(chart: SpaceTime, course: FilmScript) -> str:
    """Draw only the nodes and messages of a film, in the colours of the live view that plays and narrates it."""
    return _Film(chart, course, STAGE, True, flight_secs=0.0).stage_document()


class _Film:
    """Draws the parts of a film on a shared timeline."""

    def __init__(
        self,
        chart: SpaceTime,
        course: FilmScript,
        width: float,
        moving: bool,
        flight_secs: float = FLIGHT_SECS,
    ) -> None:
        self.chart, self.course, self.width = chart, course, width
        self.inner = width - 2 * PAD
        happenings = [(hop.sent, hop.sent if hop.ended is None else hop.ended) for hop in chart.hops]
        happenings += [(each.time, each.time) for each in course.lines]
        [self.band] = axis(chart.start, chart.end, happenings, self.inner, 1)
        self.captioned = [Position(each.time, each.seq) for each in course.lines]
        begins_with_caption = bool(self.captioned) and self.captioned[0].time <= chart.start
        opening = [] if begins_with_caption else [Position(chart.start)]
        self.edges = [*opening, *self.captioned, Position(chart.end, math.inf)]
        """The positions between which the steps lie. Each caption begins a step."""
        self.edges_px = [self.band.x(each.time) for each in self.edges]
        played = list(itertools.accumulate(self._step_secs(flight_secs), initial=0.0))
        self.shares = [each / played[-1] for each in played]
        """The fraction of the film that has played at each of the `edges`."""
        self.frames = Keyframes(min(max(played[-1] / (1 - HOLD), SECONDS[0]), SECONDS[1]), moving=moving)
        names = {phase.master.id for phase in course.phases}
        self.masters = [node for node in chart.nodes if node in names]
        self.others = [node for node in chart.nodes if node not in names]
        stacked = width < STACKED
        self.stage = self.inner if stacked else self.inner * 0.42
        self.side = 0.0 if stacked else self.stage + 20
        count = len(self.masters)
        self.ring = Ring(self.masters, self.stage)
        self.r = self.ring.radius
        self.high = self.ring.height
        if self.side:
            # Match the height of the logs and captions beside the ring.
            self.high = max(self.high, 27.0 * count + LINES * LINE_PX + 72)
        self.at = self._places()

    def _step_secs(self, flight_secs: float) -> list[float]:
        """Return the playing time of each step: enough to follow its messages, and to read its caption."""
        flights = [self.band.x(hop.ended) - self.band.x(hop.sent) for hop in self.chart.hops if hop.ended]
        usual = median(flights) if flights else 0.0
        secs_per_px = min(flight_secs / usual, SECONDS[1] / self.inner) if usual > 0 else 0.0
        widths = (right - left for left, right in itertools.pairwise(self.edges_px))
        return [max(READING_SECS, width * secs_per_px) for width in widths]

    def share(self, at: Position) -> float:
        """Return the fraction of the film that has played at a position."""
        step = bisect.bisect_right(self.edges, at, 1, len(self.edges) - 1) - 1
        left, right = self.edges_px[step : step + 2]
        if right > left:
            within = min(1.0, max(0.0, (self.band.x(at.time) - left) / (right - left)))
        else:
            # No time passes in this step. What follows its caption leads up to the next one, if there is one.
            within = float(at > self.edges[step] and step + 2 < len(self.edges))
        return self.shares[step] + within * (self.shares[step + 1] - self.shares[step])

    def _steps(self) -> str:
        """List the steps, each with its caption."""
        captions = [each.text for each in self.course.lines]
        opening = ["the initial state"] * (len(self.edges) - 1 - len(captions))
        return self.frames.steps(self.shares, opening + captions)

    def stage_document(self) -> str:
        """Return the SVG of the nodes and messages alone."""
        stage = self._stage()
        return (
            f"<svg width='{n(self.stage)}' height='{n(self.high)}' viewBox='0 0 {n(self.stage)} {n(self.high)}' "
            f"role='img' aria-label='{escape(describe(self.chart))}'>"
            f"<style>{style_within('svg')}</style>{self.frames.css()}{self._steps()}{stage}</svg>"
        )

    def during(self, begin: Position, end: Position, part: str) -> str:
        """Show a part between two positions. It is in the final frame only if it ends after the film."""
        first = min(self.share(begin), LAST_CHANGE)
        last = 1.0 if end.time > self.chart.end else min(self.share(end), LAST_CHANGE)
        return self.frames.shown(first, last, part) if first < last else ""

    def document(self, theme: str) -> str:
        """Return the complete SVG."""
        text = f"{self.chart.title} · " if self.chart.title else ""
        text += f"{self.chart.start:.4g} s to {self.chart.end:.4g} s, slowed while messages are in flight"
        hidden = len(self.chart.nodes) - len(self.at)
        text += f", {plural(hidden, 'node')} hidden: select with nodes=" if hidden else ""
        text += ", some messages omitted" if self.chart.thinned else ""
        logs, tall = self._logs()
        column = self.inner - self.side
        beside = int((self.high - tall - 30) // LINE_PX) if self.side else 0
        lines = max(LINES, beside)
        words = svg.group(0, tall + 26, self._lines(lines, column))
        parts = [
            svg.caption(0, 11, "replay", text, self.inner),
            svg.group(
                0, 20, self._stage() if self.at else svg.text(0, 20, NOTHING, "m", 12, width=self.inner)
            ),
            svg.group(self.side, 36 if self.side else 36 + self.high, logs, words),
        ]
        right = 36 + tall + 32 + lines * LINE_PX
        y = max(20 + self.high, right) + 10 if self.side else self.high + right + 10
        parts.append(svg.group(0, y, self._clock()))
        body = svg.group(PAD, PAD, *parts, self._steps())
        return svg.document(self.width, y + 48, self.frames.css() + body, describe(self.chart), theme)

    # --- the nodes ---------------------------------------------------------------------------------------

    def _places(self) -> dict[str, Place]:
        """Position the masters on a ring, and the other nodes in rows below."""
        found = dict(self.ring.at)
        fits = max(1, int(self.stage // BOX_PX))
        del self.others[fits * MAX_ROWS :]
        for first in range(0, len(self.others), fits):
            row = self.others[first : first + fits]
            self.high += 42 if not first else 30
            for i, node in enumerate(row):
                found[node] = (self.stage * (i + 0.5) / len(row), self.high - 14)
        return found

    def _stage(self) -> str:
        parts = []
        if not self.ring.is_crowded:
            parts += [
                svg.line(*self.at[a], *self.at[b], "wire")
                for i, a in enumerate(self.masters)
                for b in self.masters[i + 1 :]
            ]
        for cut in self.chart.cuts:
            ends = {*self.masters, *cut.apart, *itertools.chain(*cut.sides)}
            walls = "".join(
                svg.line(*self.at[a], *self.at[b], "badline dash", 1.4)
                for a, b in itertools.combinations(self.at, 2)
                if cut.separates(a, b) and (a in self.masters or b in self.masters) and {a, b} <= ends
            )
            healed = NEVER if cut.end is None else Position(cut.end, cut.end_seq)
            parts.append(self.during(Position(cut.start, cut.start_seq), healed, walls))
        for phase in self.course.phases:
            if phase.master.id in self.at:
                parts.append(
                    self.during(phase.start, phase.end, self.ring.master(phase.master, disk=phase.disk))
                )
        parts += [self._timer(each) for each in self.course.timers if each.master in self.at]
        for node in self.others:
            x, y = self.at[node]
            half = min(BOX_PX - 6, svg.measure(node, 10.5) + 12) / 2
            parts.append(svg.rect(x - half, y - 11, 2 * half, 22, "bg", 4))
            parts.append(svg.rect(x - half, y - 11, 2 * half, 22, "wire none", 4))
            parts.append(svg.text(x, y + 4, node, "t", 10.5, "middle", 2 * half - 6))
        summary: set[tuple[str, float, str]] = set()
        for hop in self.chart.hops:
            # A broadcast is labelled only once.
            text = (hop.source, hop.sent, hop.message_label.label)
            parts.append(self._flight(hop, "" if text in summary else hop.message_label.label))
            summary.add(text)
        return "".join(parts)

    def _timer(self, timer: TimerSpan) -> str:
        """Animate an election timer as an arc around its master, which closes at the timeout."""
        (x, y), r = self.at[timer.master], self.r + 5
        arc = f"<path d='M{n(x)} {n(y - r)}a{n(r)} {n(r)} 0 0 1 0 {n(2 * r)}a{n(r)} {n(r)} 0 0 1 0 {n(-2 * r)}' class='ink none' stroke-width='2' pathLength='1'/>"
        start = Position(timer.start, math.inf)
        drawn = self.frames.draws(self.share(start), self.share(Position(timer.due)), timer.share, arc)
        return self.during(start, Position(timer.end), drawn)

    # --- messages -------------------------------------------------------------------------------------------

    def _flight(self, hop: Hop, label: str) -> str:
        """Animate a message from sender to receiver. A lost message ends halfway in a cross."""
        if hop.source not in self.at or hop.destination not in self.at or hop.source == hop.destination:
            return ""
        (x1, y1), (x2, y2) = self.at[hop.source], self.at[hop.destination]
        long = math.hypot(x2 - x1, y2 - y1) or 1.0
        dx, dy = (x2 - x1) / long * (self.r + 4), (y2 - y1) / long * (self.r + 4)
        x1, y1, x2, y2 = x1 + dx, y1 + dy, x2 - dx, y2 - dy
        room = min(x1, x2) - svg.measure(label, 10) > 8
        outside = "end" if x1 + x2 < self.stage - 1 and room else ""
        begin = self.share(self._departure(hop))
        end = self.share(self.edges[-1] if hop.ended is None else Position(hop.ended, hop.ended_seq))
        lost = ""
        if hop.lost:
            x2, y2 = (x1 + x2) / 2, (y1 + y2) / 2
            end = max(end, begin + 0.6 * READING_SECS / self.frames.seconds)
            until = min(1.0 - 1e-6, end + LOST_SECS / self.frames.seconds)
            lost = self.frames.shown(end, until, svg.cross(x2, y2, 5, width=2.2))
        end = max(end, begin + 0.2 / self.frames.seconds)
        return self.frames.flies(begin, min(end, 1.0), (x1, y1, x2, y2), _message(hop, label, outside)) + lost

    def _departure(self, hop: Hop) -> Position:
        """Return when a message sets off. A vote leaves as it is cast, although it is first written to disk."""
        sent = Position(hop.sent, hop.sent_seq)
        if hop.type != "MsgVoteResp":
            return sent
        request = ("MsgVote", hop.destination, hop.source)
        arrivals = (
            Position(each.ended, each.ended_seq)
            for each in self.chart.hops
            if (each.type, each.source, each.destination) == request and each.ended is not None
        )
        return max((at for at in arrivals if at <= sent), default=sent)

    # --- logs -----------------------------------------------------------------------------------------------

    def _logs(self) -> tuple[str, float]:
        room = self.inner - self.side
        names = min(110.0, max([svg.measure(node, 12) + 12 for node in self.masters], default=0.0))
        parts = [svg.caption(0, 0, "logs", LEGEND, room)]
        last = max((each.index for each in self.course.held), default=0)
        first = max(1, last - int((room - names) // CELL_PX) + 1)
        if first > 1:
            parts.append(svg.text(names, 16, f"from entry {first:,}", "m", 10))
        row = {node: 24.0 + 27 * i for i, node in enumerate(self.masters)}
        parts += [svg.text(0, y + 15, node, "t", 12, width=names - 6) for node, y in row.items()]
        for each in self.course.held:
            if each.index >= first and each.master in row:
                x, y = names + (each.index - first) * CELL_PX, row[each.master]
                drawn = cell(Cell(each.index, each.term, each.committed), x, y)
                parts.append(self.during(each.start, each.end, drawn))
        for line, (begin, end) in zip(self.course.lines, self._caption_spans(0), strict=True):
            marks = [
                overwritten_mark(index, term, names + (index - first) * CELL_PX, row[line.node])
                for index, term in line.overwritten
                if index >= first and line.node in row
            ]
            parts += [self.during(begin, end, each) for each in marks]
        return "".join(parts), 24.0 + 27 * len(row)

    # --- captions and time axis -------------------------------------------------------------------------------------

    def _caption_spans(self, back: int) -> list[tuple[Position, Position]]:
        """Return for each caption the interval in which exactly `back` others have followed it."""
        begins = [*self.captioned, *[NEVER] * (back + 1)]
        return list(itertools.pairwise(begins[back:]))

    def _lines(self, count: int, room: float) -> str:
        """Draw the scrolling captions, with the newest at the bottom in bold."""
        spans = [self._caption_spans(back) for back in range(count)]
        parts = []
        for i, caption in enumerate(self.course.lines):
            when = self._time_label(caption.time)
            for back in range(min(count, len(self.captioned) - i)):
                line = svg.text(60, 0, caption.text, "m" if back else "t b", 12, width=room - 60)
                drawn = svg.group(0, LINE_PX * (count - back), svg.text(0, 0, when, "m", 11), line)
                parts.append(self.during(*spans[back][i], drawn))
        return "".join(parts)

    def _time_label(self, time: float) -> str:
        """Write the time of a caption. It is rounded up, because the caption is not true any earlier."""
        if self.chart.end < 1:
            return f"{math.ceil(round(time * 10_000, 6)) / 10:.1f} ms"
        return f"{math.ceil(round(time * 1000, 6)) / 1000:.3f} s"

    def _clock(self) -> str:
        """Draw the time axis with a moving playhead."""
        right = self.band.right
        parts = [
            svg.hint(
                f"{svg.seconds(piece.end - piece.start)} without a message, skipped",
                svg.rect(piece.x, 0, piece.wide, 8, "soft"),
                svg.line(piece.x, 4, piece.x + piece.wide, 4, "down dot", 1.2),
            )
            if piece.quiet
            else svg.rect(piece.x, 2, piece.wide, 4, "p1", 2)
            for piece in self.band.pieces
        ]
        for tick in self.band.ticks(72):
            half = svg.measure(tick.label, 10) / 2
            x = min(max(tick.x, half), right - half)
            parts.append(svg.line(tick.x, 0, tick.x, 8, "wire"))
            parts.append(svg.text(x, 20, tick.label, "m", 10, "middle"))
        stops = list(zip(self.shares, self.edges_px, strict=True))
        parts.append(self.frames.runs(stops, svg.rect(-1.5, -4, 3, 16, "bluefill", 1.5)))
        return "".join(parts)


def _message(hop: Hop, label: str, anchor: str) -> str:
    """Draw a labelled message at the origin: a disc for a request, a ring for a reply."""
    family, answer = hop.message_label.family, hop.message_label.answer
    if family == "heartbeat":
        return svg.circle(0, 0, 2.6, "m")
    term = (
        term_class(hop.message_label.term)
        if family in ("election", "append") and hop.message_label.term
        else None
    )
    fill, line = ("bluefill", "blue") if term is None else (f"h{term}", f"a{term}")
    shape = (
        svg.circle(0, 0, 4.5, "bg") + svg.circle(0, 0, 4.5, f"{line} none", 2)
        if answer
        else svg.circle(0, 0, 5, fill)
    )
    if not label:
        return shape
    look = "bad halo" if label == "no" else "t halo"
    return shape + svg.text(-8 if anchor else 8, 3.5, label, look, 10, anchor)


# --- CSS animation ------------------------------------------------------------------------------------------

HOLD: Final = 0.12
"""The fraction of the film for which the final frame is held before it loops."""


class Keyframes:
    """The looping CSS animations of one film.

    All animations start together and have the same duration, so they stay in sync. Viewers that do not play
    animations, or that prefer reduced motion, show the final frame.

    Parameters
    ----------
    seconds : float
        The length of the film.
    moving : bool
        If false, produce only the final frame.

    Examples
    --------
    >>> frames = Keyframes(10)
    >>> frames.shown(0.0, 0.5, "<b/>")
    "<g class='f' style='animation-name:k0' visibility='hidden'><b/></g>"
    >>> frames.shown(0.0, 1.0, "<b/>")
    '<b/>'
    """

    def __init__(self, seconds: float, *, moving: bool = True) -> None:
        self.seconds, self.moving = seconds, moving
        self._names: dict[str, str] = {}

    def shown(self, begin: float, end: float, part: str) -> str:
        """Show a part from `begin` to `end`, which are fractions of the film's length."""
        if begin <= 0 and end >= 1:
            return part
        if not self.moving:
            return part if end >= 1 else ""
        steps = [f"0%{{visibility:{'visible' if begin <= 0 else 'hidden'}}}"]
        if begin > 0:
            steps.append(f"{_at(begin)}{{visibility:visible}}")
        if end < 1:
            steps.append(f"{_at(end)}{{visibility:hidden}}")
        # The last step holds to the end.
        rule = "".join([*steps[:-1], steps[-1].replace("{", ",to{", 1)])
        still = "" if end >= 1 else " visibility='hidden'"
        return f"<g class='f' style='animation-name:{self._name(rule)}'{still}>{part}</g>"

    def flies(self, begin: float, end: float, way: tuple[float, float, float, float], part: str) -> str:
        """Move a part, drawn at the origin, along a line. It is visible only while it moves."""
        if not self.moving:
            return ""
        x1, y1, x2, y2 = way
        there = f"transform:translate({n(x2)}px,{n(y2)}px)"
        rule = (
            f"0%,{_at(begin)}{{transform:translate({n(x1)}px,{n(y1)}px);visibility:hidden}}"
            f"{_at(begin, 0.01)}{{visibility:visible}}{_at(end)}{{{there};visibility:visible}}"
            f"{_at(end, 0.01)},to{{{there};visibility:hidden}}"
        )
        return f"<g class='f m' style='animation-name:{self._name(rule)}' visibility='hidden'>{part}</g>"

    def draws(self, begin: float, end: float, share: float, path: str) -> str:
        """Draw a share of a path of length 1, from `begin` to `end`."""
        if not self.moving:
            return ""
        rule = f"0%,{_at(begin)}{{stroke-dasharray:0 1}}{_at(end, 0.01)},to{{stroke-dasharray:{share:g} 1}}"
        return f"<g class='f' style='animation-name:{self._name(rule)};animation-timing-function:linear'>{path}</g>"

    def runs(self, stops: list[tuple[float, float]], part: str) -> str:
        """Move a part to the right throughout the film. Each stop is a fraction of the film and a distance."""
        distance = n(stops[-1][1])
        if not self.moving:
            return f"<g transform='translate({distance} 0)'>{part}</g>"
        rule = "".join(f"{_at(share)}{{transform:translate({n(x)}px)}}" for share, x in stops)
        rule += f"to{{transform:translate({distance}px)}}"
        return f"<g class='f m' style='animation-name:{self._name(rule)}'>{part}</g>"

    def steps(self, shares: list[float], captions: list[str]) -> str:
        """List the steps between fractions of the film for `film.js`, with their playing times in milliseconds."""
        if not self.moving:
            return ""
        played = [round(1000 * share * self.seconds * (1 - HOLD)) for share in shares]
        steps = [
            {"start": start, "end": end, "text": text}
            for text, (start, end) in zip(captions, itertools.pairwise(played), strict=True)
        ]
        return f"<g data-steps='{escape(json.dumps(steps))}'/>"

    def css(self) -> str:
        """Return the style sheet of all animations."""
        if not self._names:
            return ""
        last = f"{self.seconds * (1 - HOLD / 2):.2f}s"
        rules = "".join(f"@keyframes {name}{{{rule}}}" for rule, name in self._names.items())
        return (
            f"<style>.f{{animation:{self.seconds:.2f}s step-end infinite}}.f.m{{animation-timing-function:linear}}"
            f"@media(prefers-reduced-motion:reduce){{.f{{animation-play-state:paused;animation-delay:-{last}}}}}"
            f"{rules}</style>"
        )

    def _name(self, rule: str) -> str:
        return self._names.setdefault(rule, f"k{len(self._names)}")


def _at(share: float, later: float = 0.0) -> str:
    """Convert a fraction of the film to a keyframe percentage, allowing for `HOLD`, plus `later` percent."""
    return f"{min(1.0, share) * (1 - HOLD) * 100 + later:.2f}".rstrip("0").rstrip(".") + "%"
