"""The player's space-time diagram: the still one's drawing, of the time around the cursor.

Law: it tells what the trace knows, later events too; the browser veils what lies after the cursor. A message under
way is drawn to where it will arrive, as long as nobody interferes.
"""

from __future__ import annotations

import bisect
import math
import time
from collections import Counter
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from agentflow._util.text import plural
from agentflow.check import Verdict
from agentflow.cluster.bad_moment import with_violations
from agentflow.core.raft.events import RoleChanged
from agentflow.core.record import Record
from agentflow.notebook.live.play_head import flying
from agentflow.notebook.pictures.spacetime import SIDE, strip_svg
from agentflow.notebook.pictures.time_axis import BURST_PX, GAP_PX, Band, Piece, busy_times, strip
from agentflow.observe.status.message_labels import saying
from agentflow.observe.status.spacetime import NodeLines, SpaceTime, spacetime

COMMON: Final = frozenset(
    {"send", "deliver", "timer", "persist", "persisted", "commit", "apply", "ask", "answer"}
)
"""Kinds of which a diagram needs those of its own time only."""

TELLING: Final = frozenset(
    {"crash", "stop", "remove", "pause", "resume", "restart", "error", "fault", "role"}
)
ROWS: Final = 12
"""Lines of nodes in the diagram."""

WIDTHS: Final = (340, 1250)
MARGIN: Final = 16.0
REDRAW_SECS: Final = 0.3
"""While time moves. A drawing takes 12 to 23 kB, of the 60 that a view may send in a second."""

QUIET_REDRAW_SECS: Final = 1.0
"""While time moves and nothing happens."""


class Happenings:
    """When something happens in a simulation, and to whom; heartbeats count only if they are shown."""

    def __init__(self) -> None:
        self.beats = False
        self._of: tuple[Any, bool] = (None, False)
        self._clear()

    def _clear(self) -> None:
        self._upto = 0
        self.instants: list[float] = []
        self.rare: list[Record] = []
        self.faults = NodeLines(math.inf, None)
        """Crashes, pauses, restarts and cuts of the network."""
        self._telling: set[int] = set()
        self._asking: dict[str, None] = {}
        self._others: dict[str, None] = {}

    def look(self, trace: Any) -> None:
        """Read the new records; after a `rewind`, read from the beginning."""
        if self._of != (trace, self.beats) or trace.next < self._upto:
            self._clear()
            self._of = (trace, self.beats)
        for record in trace.since(self._upto):
            if record.kind not in COMMON:
                self.rare.append(record)
            if record.kind in TELLING:
                self.faults.take(record)
            if self._tells(record):
                self.instants.append(record.time)
        self._upto = trace.next

    def _tells(self, record: Record) -> bool:
        if record.kind == "send":
            said = saying(record)
            if said.family == "heartbeat" and not self.beats:
                return False
            self._telling.add(record.message)
            (self._asking if said.family == "client" and not said.answer else self._others)[record.source] = (
                None
            )
            self._others[record.destination] = None
            return True
        if record.kind in ("deliver", "drop"):
            return record.message in self._telling
        started = isinstance(record.payload, RoleChanged) and record.payload.cause == "start"
        return record.kind in TELLING and not started and record.time > 0

    def rows(self, masters: Sequence[str]) -> list[str]:
        """All nodes that take part: clients above, masters next, the rest below."""
        named = [*self._asking, *masters, *self._others]
        return list(dict.fromkeys(node for node in named if node))

    def share_at(self, at: float, end: float) -> float:
        """Which share of all that happens lies before an instant: where a slider stands.

        Quiet time counts as one more thing that happens, however long it is.
        """
        marks = [0.0, *self.instants, end]
        place = min(bisect.bisect_right(marks, at), len(marks) - 1)
        first, last = marks[place - 1], marks[place]
        inside = (at - first) / (last - first) if last > first else 1.0
        return min(1.0, (place - 1 + inside) / (len(marks) - 1))

    def at_share(self, share: float, end: float) -> float:
        """Return the instant at which a slider stands."""
        marks = [0.0, *self.instants, end]
        place, inside = divmod(share * (len(marks) - 1), 1.0)
        first = marks[int(place)]
        last = marks[min(int(place) + 1, len(marks) - 1)]
        return min(end, first + (last - first) * inside)


class Diagram:
    """What the player shows of the time around its cursor."""

    def __init__(self) -> None:
        self.window = TimeWindow()
        self.happenings = Happenings()
        self.width = 900.0
        self._drawn: tuple[Any, ...] = ()
        self._drawn_at = 0.0

    def resend(self) -> None:
        """Draw again even if nothing has changed."""
        self._drawn = ()

    def draw(
        self, sim: Any, at: float, broken: Sequence[Verdict] = (), *, grows: bool
    ) -> dict[str, Any] | None:
        """Return the diagram around an instant, or None if it is as it was.

        Parameters
        ----------
        sim : Simulation
            What is shown.
        at : float
            Where the cursor is.
        broken : sequence of Verdict
            The violations to mark.
        grows : bool
            Whether time is moving at its end.
        """
        happened = self.happenings
        happened.look(sim.trace)
        arrivals = dict(flying(sim, beats=happened.beats))
        horizon = max([sim.now, *arrivals.values()])
        instants = sorted([*happened.instants, *arrivals.values()])
        band = self.window.band(
            instants, usual_secs(sim), at, horizon, self.width - SIDE - MARGIN, grows=grows
        )
        key = (
            len(happened.instants),
            len(happened.rare),
            len(broken),
            self.width,
            happened.beats,
            tuple(sim.masters),
            band,
        )
        if key == self._drawn:
            return None
        clock = time.monotonic()
        pause = QUIET_REDRAW_SECS if key[:-1] == self._drawn[:-1] else REDRAW_SECS
        if grows and self._drawn and clock < self._drawn_at + pause:
            return None
        self._drawn, self._drawn_at = key, clock
        story = self._story(sim, arrivals, broken, band.start, band.end)
        return {
            "svg": strip_svg(story, band, self.width) if instants else "",
            "side": SIDE,
            "pieces": [[each.start, each.end, round(each.x, 2), round(each.wide, 2)] for each in band.pieces],
            "hidden": ", ".join(
                plural(count, family if family == "heartbeat" else f"{family} message")
                for family, count in story.hidden
            ),
        }

    def _story(
        self, sim: Any, arrivals: dict[int, float], broken: Sequence[Verdict], start: float, end: float
    ) -> SpaceTime:
        """Tell the window's time; what is under way ends when it will arrive."""
        records = sim.trace.since(0)
        first = bisect.bisect_left(records, start, key=lambda record: record.time)
        seq = records[first].seq if first < len(records) else sim.trace.next
        rows = self.happenings.rows([*sim.masters, *sim._world.nodes])
        there = {record.node for record in self.happenings.rare if record.time <= end}
        kept = [*(record for record in self.happenings.rare if record.seq < seq), *records[first:]]
        story = spacetime(
            with_violations(kept, broken),
            max(sim.now, end),
            start=start,
            end=end,
            nodes=[node for node in rows if node in there],
            kinds="all" if self.happenings.beats else None,
        )
        hops = tuple(
            hop if hop.ended is not None else msgspec.structs.replace(hop, ended=arrivals.get(hop.number))
            for hop in story.hops
        )
        # Nodes that come later have their place already, so that no line moves.
        return msgspec.structs.replace(story, hops=hops, nodes=tuple(rows_of(story, rows)))


def rows_of(story: SpaceTime, names: Sequence[str]) -> list[str]:
    """Return the nodes that have a line; where there are too many, those that have most to do.

    Examples
    --------
    >>> rows_of(SpaceTime("", 0.0, 1.0), ["a", "b"])
    ['a', 'b']
    """
    if len(names) <= ROWS:
        return list(names)
    busy = Counter(name for hop in story.hops for name in (hop.source, hop.destination))
    busy.update(mark.node for mark in story.marks)
    most = frozenset(sorted(names, key=lambda name: -busy[name])[:ROWS])
    return [name for name in names if name in most]


def usual_secs(sim: Any) -> float:
    """How long a usual message of a simulation takes."""
    low, high = sim.network.latency_ms
    return float(max(1e-4, (low + high) / 2000))


# --- choosing the visible time range ------------------------------------------------------------------------

MESSAGE_PX: Final = (28.0, 170.0)
"""What a usual message takes at least and at most, unless somebody zooms."""

GROWTH: Final = 0.7
"""The share of the width that is filled at first while more is to come."""


class Frame(msgspec.Struct, frozen=True):
    """A window on time: from `start` to `end`, or to whatever comes, at so many pixels a second."""

    start: float
    end: float | None
    scale: float


class TimeWindow:
    """The window of one diagram.

    Attributes
    ----------
    zoom : float
        How much larger than what fits; 1 is what fits.
    """

    def __init__(self) -> None:
        self.zoom = 1.0
        self._frame: Frame | None = None

    def refit(self) -> None:
        """Choose anew at the next look."""
        self._frame = None

    def band(
        self, instants: Sequence[float], usual: float, at: float, horizon: float, room: float, *, grows: bool
    ) -> Band:
        """Return the axis around an instant.

        Parameters
        ----------
        instants : sequence of float
            When something happens, in order.
        usual : float
            How long a usual message takes.
        at : float
            Where the cursor is.
        horizon : float
            Up to when anything is known.
        room : float
            Pixels.
        grows : bool
            Whether more is about to happen at the horizon.
        """
        if not instants:
            return Band((Piece(0.0, max(horizon, usual), 0.0, room),))
        if self._frame is not None:
            band = self._strip(self._frame, instants, usual, horizon)
            # What ends one window begins the next.
            inside = band.start <= at and (at < band.end or self._frame.end is None)
            if inside and band.right <= room + 1:
                return band
        width = room * GROWTH if grows else room
        self._frame = fitted(busy_times(instants, usual), usual, at, width, self.zoom)
        band = self._strip(self._frame, instants, usual, horizon)
        breaks = sum(piece.wide for piece in band.pieces if piece.quiet)
        larger = self._frame.scale * (width - breaks) / max(1.0, band.right - breaks)
        if larger > self._frame.scale:
            scale = max(self._frame.scale, min(larger, MESSAGE_PX[1] * self.zoom / usual))
            self._frame = msgspec.structs.replace(self._frame, scale=scale)
            band = self._strip(self._frame, instants, usual, horizon)
        return band

    def _strip(self, frame: Frame, instants: Sequence[float], usual: float, horizon: float) -> Band:
        end = horizon if frame.end is None else min(frame.end, horizon)
        first, last = bisect.bisect_left(instants, frame.start), bisect.bisect_right(instants, end)
        return strip(frame.start, max(end, frame.start + usual), instants[first:last], usual, frame.scale)


def fitted(bursts: Sequence[tuple[float, float]], usual: float, at: float, room: float, zoom: float) -> Frame:
    """Fit the burst at an instant into the room, and as many of its neighbours as there is room for.

    Examples
    --------
    >>> fitted([(1.0, 1.0625), (60.0, 60.03125)], 0.0078125, 1.02, 736.625, 1.0)
    Frame(start=0.0, end=60.0, scale=10250.0)
    """
    focus = max(0, bisect.bisect_right(bursts, at, key=lambda burst: burst[0]) - 1)
    least, most = MESSAGE_PX
    first, last = bursts[focus]
    # Quiet stretches stand before and after.
    inner = room - 2 * GAP_PX - BURST_PX
    scale = min(most / usual, max(least / usual, inner / max(last - first, 1e-9))) * zoom
    if (last - first) * scale > inner + 1:
        # It is longer than the picture: a page of it, with more room for what is to come.
        span = room / scale
        start = min(max(first, at - 0.3 * span), max(first, last - span))
        return Frame(start, start + span, scale)
    low = high = focus
    used = _width(bursts[focus], scale) + GAP_PX
    grown = True
    while grown:
        grown = False
        for place in (low - 1, high + 1):
            if 0 <= place < len(bursts) and used + _width(bursts[place], scale) <= room:
                used += _width(bursts[place], scale)
                low, high = min(low, place), max(high, place)
                grown = True
    start = bursts[low - 1][1] if low else 0.0
    return Frame(start, bursts[high + 1][0] if high + 1 < len(bursts) else None, scale)


def _width(burst: tuple[float, float], scale: float) -> float:
    """A burst with the quiet time beside it."""
    return (burst[1] - burst[0]) * scale + BURST_PX + GAP_PX
