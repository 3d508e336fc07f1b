"""The player's space-time diagram, which shows the time around the cursor.

It includes events after the cursor, which the browser dims, unless the future is hidden. A message in flight is
drawn to its scheduled arrival.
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
from agentflow.cluster.checking import with_violations
from agentflow.core.raft.events import RoleChanged
from agentflow.core.record import Record
from agentflow.notebook.live.players.play_head import flying
from agentflow.notebook.pictures.messages.spacetime import SIDE, strip_svg
from agentflow.notebook.pictures.time_axis import BURST_PX, GAP_PX, Band, Piece, busy_times, strip
from agentflow.observe.status.message_labels import message_label
from agentflow.observe.status.spacetime import NodeLines, SpaceTime, spacetime
from agentflow.simulation.simulation import world_of

COMMON: Final = frozenset(
    {"send", "deliver", "timer", "persist", "persisted", "commit", "apply", "ask", "answer"}
)
"""Frequent record kinds, which the diagram needs only for its visible range."""

NOTABLE: Final = frozenset(
    {"crash", "stop", "remove", "pause", "resume", "restart", "error", "fault", "role"}
)
ROWS: Final = 12
"""The maximum number of node lines."""

WIDTHS: Final = (340, 1250)
MARGIN: Final = 16.0
REDRAW_SECS: Final = 0.3
"""The redraw interval during playback. A drawing is 12 to 23 kB, and a view may send 60 kB per second."""

QUIET_REDRAW_SECS: Final = 1.0
"""The redraw interval during playback when there are no new events."""


class EventIndex:
    """An index of a simulation's visible events and the nodes involved. Heartbeats count only if shown."""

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
        self._visible_messages: set[int] = set()
        self._clients: dict[str, None] = {}
        self._others: dict[str, None] = {}

    def look(self, trace: Any) -> None:
        """Read the new records; after a `rewind`, read from the beginning."""
        if self._of != (trace, self.beats) or trace.next < self._upto:
            self._clear()
            self._of = (trace, self.beats)
        for record in trace.since(self._upto):
            if record.kind not in COMMON:
                self.rare.append(record)
            if record.kind in NOTABLE:
                self.faults.take(record)
            if self._is_visible(record):
                self.instants.append(record.time)
        self._upto = trace.next

    def _is_visible(self, record: Record) -> bool:
        if record.kind == "send":
            text = message_label(record)
            if text.family == "heartbeat" and not self.beats:
                return False
            self._visible_messages.add(record.message)
            (self._clients if text.family == "client" and not text.answer else self._others)[
                record.source
            ] = None
            self._others[record.destination] = None
            return True
        if record.kind in ("deliver", "drop"):
            return record.message in self._visible_messages
        started = isinstance(record.payload, RoleChanged) and record.payload.cause == "start"
        return record.kind in NOTABLE and not started and record.time > 0

    def rows(self, masters: Sequence[str]) -> list[str]:
        """Return the nodes involved: clients first, then masters, then the rest."""
        named = [*self._clients, *masters, *self._others]
        return list(dict.fromkeys(node for node in named if node))

    def share_at(self, at: float, end: float) -> float:
        """Convert a time to a slider position between 0 and 1.

        The slider spaces events evenly, so an idle interval takes one step however long it is.
        """
        marks = [0.0, *self.instants, end]
        place = min(bisect.bisect_right(marks, at), len(marks) - 1)
        first, last = marks[place - 1], marks[place]
        inside = (at - first) / (last - first) if last > first else 1.0
        return min(1.0, (place - 1 + inside) / (len(marks) - 1))

    def at_share(self, share: float, end: float) -> float:
        """Convert a slider position to a time."""
        marks = [0.0, *self.instants, end]
        place, inside = divmod(share * (len(marks) - 1), 1.0)
        first = marks[int(place)]
        last = marks[min(int(place) + 1, len(marks) - 1)]
        return min(end, first + (last - first) * inside)


class Diagram:
    """Draws the diagram around the player's cursor, and remembers what was drawn last."""

    def __init__(self) -> None:
        self.window = TimeWindow()
        self.event_index = EventIndex()
        self._drawn_index = EventIndex()
        """Of the simulation that is drawn, which ends at the cursor while the future is hidden."""
        self.width = 900.0
        self._drawn: tuple[Any, ...] = ()
        self._drawn_at = 0.0

    def resend(self) -> None:
        """Force the next call of `draw` to redraw."""
        self._drawn = ()

    def draw(
        self, sim: Any, at: float, broken: Sequence[Verdict] = (), *, grows: bool
    ) -> dict[str, Any] | None:
        """Return the diagram around a time, or None if it has not changed.

        Parameters
        ----------
        sim : Simulation
            The simulation to show.
        at : float
            The time of the cursor.
        broken : sequence of Verdict
            The violations to mark.
        grows : bool
            Whether the simulation is playing at its end.
        """
        happened = self._drawn_index
        happened.beats = self.event_index.beats
        happened.look(sim.trace)
        arrivals = dict(flying(sim, beats=happened.beats))
        horizon = max([sim.now, *arrivals.values()])
        instants = sorted([*happened.instants, *arrivals.values()])
        band = self.window.band(
            instants, typical_latency(sim), at, horizon, self.width - SIDE - MARGIN, grows=grows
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
        chart = self._chart(sim, arrivals, broken, band.start, band.end)
        return {
            "svg": strip_svg(chart, band, self.width) if instants else "",
            "side": SIDE,
            "pieces": [[each.start, each.end, round(each.x, 2), round(each.wide, 2)] for each in band.pieces],
            "hidden": ", ".join(
                plural(count, family if family == "heartbeat" else f"{family} message")
                for family, count in chart.hidden
            ),
        }

    def _chart(
        self, sim: Any, arrivals: dict[int, float], broken: Sequence[Verdict], start: float, end: float
    ) -> SpaceTime:
        """Build the diagram of the visible range. Messages in flight end at their scheduled arrival."""
        records = sim.trace.since(0)
        first = bisect.bisect_left(records, start, key=lambda record: record.time)
        seq = records[first].seq if first < len(records) else sim.trace.next
        rows = self._drawn_index.rows([*sim.masters, *world_of(sim).nodes])
        there = {record.node for record in self._drawn_index.rare if record.time <= end}
        kept = [*(record for record in self._drawn_index.rare if record.seq < seq), *records[first:]]
        chart = spacetime(
            with_violations(kept, broken),
            max(sim.now, end),
            start=start,
            end=end,
            nodes=[node for node in rows if node in there],
            kinds="all" if self.event_index.beats else None,
        )
        hops = tuple(
            hop if hop.ended is not None else msgspec.structs.replace(hop, ended=arrivals.get(hop.number))
            for hop in chart.hops
        )
        # Nodes that start later already have a line, so that lines do not shift.
        return msgspec.structs.replace(chart, hops=hops, nodes=tuple(rows_of(chart, rows)))


def rows_of(chart: SpaceTime, names: Sequence[str]) -> list[str]:
    """Return the nodes that get a line: all of them, or the busiest if there are too many.

    Examples
    --------
    >>> rows_of(SpaceTime("", 0.0, 1.0), ["a", "b"])
    ['a', 'b']
    """
    if len(names) <= ROWS:
        return list(names)
    busy = Counter(name for hop in chart.hops for name in (hop.source, hop.destination))
    busy.update(mark.node for mark in chart.marks)
    most = frozenset(sorted(names, key=lambda name: -busy[name])[:ROWS])
    return [name for name in names if name in most]


def typical_latency(sim: Any) -> float:
    """Return the mean latency of a simulation's network."""
    low, high = sim.network.latency_ms
    return float(max(1e-4, (low + high) / 2000))


# --- choosing the visible time range ------------------------------------------------------------------------

MESSAGE_PX: Final = (28.0, 170.0)
"""The minimum and maximum width of a typical message, before zooming and before a short run is stretched."""

GROWTH: Final = 0.7
"""The fraction of the width to fill at first when more events are expected."""


class Frame(msgspec.Struct, frozen=True):
    """A visible time range, and its scale in pixels per second. It grows with the simulation if `end` is None."""

    start: float
    end: float | None
    scale: float


class TimeWindow:
    """Chooses the diagram's time range: the burst of messages at the cursor, and its neighbours.

    The scale keeps messages legible however long the run is. The range stays fixed while the cursor and
    all events fit.

    Attributes
    ----------
    zoom : float
        The magnification relative to the automatic scale.
    """

    def __init__(self) -> None:
        self.zoom = 1.0
        self._frame: Frame | None = None

    def refit(self) -> None:
        """Choose a new range at the next call of `band`."""
        self._frame = None

    def band(
        self, instants: Sequence[float], usual: float, at: float, horizon: float, room: float, *, grows: bool
    ) -> Band:
        """Return the time axis around the cursor.

        Parameters
        ----------
        instants : sequence of float
            The times of events, sorted.
        usual : float
            The typical message latency.
        at : float
            The time of the cursor.
        horizon : float
            The latest known time.
        room : float
            The available width in pixels.
        grows : bool
            Whether more events are expected at the horizon.
        """
        if not instants:
            return Band((Piece(0.0, max(horizon, usual), 0.0, room),))
        if self._frame is None or not _holds(self._frame, instants, usual, at, horizon, room):
            self._frame = self._fit(instants, usual, at, horizon, room, grows=grows)
        band = _strip(self._frame, instants, usual, horizon)
        # While events are added, the scale stays fixed so that the earlier ones do not move.
        return band if grows else band.stretched(room)

    def _fit(
        self, instants: Sequence[float], usual: float, at: float, horizon: float, room: float, *, grows: bool
    ) -> Frame:
        width = room * GROWTH if grows else room
        bursts, zoom = busy_times(instants, usual), self.zoom
        if zoom > 1 and not grows:
            # The user magnifies what was shown, which may have been stretched.
            zoom *= _strip(fitted(bursts, usual, at, width, 1.0), instants, usual, horizon).slack(width)
        frame = fitted(bursts, usual, at, width, zoom)
        filling = frame.scale * _strip(frame, instants, usual, horizon).slack(width)
        scale = max(frame.scale, min(filling, MESSAGE_PX[1] * zoom / usual))
        return msgspec.structs.replace(frame, scale=scale)


def _holds(
    frame: Frame, instants: Sequence[float], usual: float, at: float, horizon: float, room: float
) -> bool:
    """Return whether a range has the cursor, and fits into the picture."""
    band = _strip(frame, instants, usual, horizon)
    # The end of a range belongs to the next range.
    has_cursor = band.start <= at and (at < band.end or frame.end is None)
    return has_cursor and band.right <= room + 1


def _strip(frame: Frame, instants: Sequence[float], usual: float, horizon: float) -> Band:
    end = horizon if frame.end is None else min(frame.end, horizon)
    first, last = bisect.bisect_left(instants, frame.start), bisect.bisect_right(instants, end)
    if end <= frame.start:  # all events are at one instant
        end = frame.start + usual
    return strip(frame.start, end, instants[max(0, first - 1) : last + 1], usual, frame.scale)


def fitted(bursts: Sequence[tuple[float, float]], usual: float, at: float, room: float, zoom: float) -> Frame:
    """Return the range that shows the burst at time `at`, and as many neighbouring bursts as fit.

    Examples
    --------
    >>> fitted([(1.0, 1.0625), (60.0, 60.03125)], 0.0078125, 1.02, 736.625, 1.0)
    Frame(start=0.0, end=60.0, scale=10250.0)
    """
    focus = max(0, bisect.bisect_right(bursts, at, key=lambda burst: burst[0]) - 1)
    least, most = MESSAGE_PX
    first, last = bursts[focus]
    # Leave space for an idle gap on each side.
    inner = room - 2 * GAP_PX - BURST_PX
    scale = min(most / usual, max(least / usual, inner / max(last - first, 1e-9))) * zoom
    if (last - first) * scale > inner + 1:
        # The burst is wider than the picture: show one page, with most of it after the cursor.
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
    """Return the width of a burst and its idle gap."""
    return (burst[1] - burst[0]) * scale + BURST_PX + GAP_PX
