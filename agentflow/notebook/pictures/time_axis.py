"""A time axis for bursty events, in which idle intervals are compressed to narrow breaks.

An axis is wrapped into bands, and each band fills the available width. Outside the breaks, a band has a
constant scale.
A break keeps its start and end, so its duration can be labelled. An axis that is legible without breaks has none.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Iterable, Sequence
from statistics import median
from typing import Final

import msgspec

from agentflow.notebook.pictures import svg

QUIET_PX: Final = (66.0, 44.0, 30.0, 18.0)
"""The candidate maximum widths of an idle interval. The first that leaves messages enough width is used."""

BREAK_THRESHOLD: Final = 1.6
"""An idle interval is compressed only if it would otherwise exceed this multiple of the maximum width."""

BREAK_SHARE: Final = 0.6
"""The fraction of that maximum width used by the break itself. The rest is drawn to scale on both sides."""

MIN_MESSAGE_PX: Final = 18.0
"""The minimum width of a typical message, if it can be reached within the limit on bands."""

LONGEST_SHARE: Final = 0.25
"""The maximum width of a typical message, as a fraction of the band, unless the events would not span the band."""

LONG: Final = 8.0
"""A message that takes this many times the typical latency may span a break."""

MAX_BANDS: Final = 5

GAP_PX: Final = 40.0
"""The width of a break in the player's strip."""

BURST_PX: Final = 16.0
"""The padding of a burst in the player's strip, half on each side."""

QUIET_FACTOR: Final = 5.0
"""In the player's strip, an interval without events is idle after this many typical latencies."""

TICK_PX: Final = 64.0

EVENT_PX: Final = 44.0
"""The minimum width of an event in a diagram laid out by events."""


class Piece(msgspec.Struct, frozen=True):
    """An interval of a band. A `quiet` piece is a break and is not to scale."""

    start: float
    end: float
    x: float
    wide: float
    quiet: bool = False


class Tick(msgspec.Struct, frozen=True):
    """A tick on the axis: its time, position and label."""

    time: float
    x: float
    label: str


class Band(msgspec.Struct, frozen=True):
    """One line of a wrapped time axis."""

    pieces: tuple[Piece, ...]
    last: bool = True

    def holds(self, time: float) -> bool:
        """Whether a time lies on this band. The boundary between two bands belongs to the later one."""
        return self.start <= time < self.end or (self.last and time == self.end)

    @property
    def start(self) -> float:
        """The band's start time."""
        return self.pieces[0].start

    @property
    def end(self) -> float:
        """The band's end time."""
        return self.pieces[-1].end

    @property
    def right(self) -> float:
        """The x position of the band's end."""
        return self.pieces[-1].x + self.pieces[-1].wide

    def x(self, time: float) -> float:
        """Return the x position of a time, clamped to the band."""
        time = min(max(time, self.start), self.end)
        piece = next((each for each in self.pieces if time <= each.end), self.pieces[-1])
        span = piece.end - piece.start
        return piece.x + (piece.wide * (time - piece.start) / span if span > 0 else 0.0)

    def time(self, x: float) -> float:
        """Return the time at an x position."""
        x = min(max(x, 0.0), self.right)
        piece = next((each for each in self.pieces if x <= each.x + each.wide), self.pieces[-1])
        return piece.start + (piece.end - piece.start) * (x - piece.x) / (piece.wide or 1.0)

    def stretched(self, room: float) -> Band:
        """Return the band widened to `room`. Its breaks keep their width, unless there is nothing else.

        Examples
        --------
        >>> band = Band((Piece(0, 1, 0, 10), Piece(1, 9, 10, 40, quiet=True), Piece(9, 10, 50, 10)))
        >>> [(piece.x, piece.wide) for piece in band.stretched(100).pieces]
        [(0.0, 30.0), (30.0, 40), (70.0, 30.0)]
        """
        if len(self.pieces) == 1:
            return Band((msgspec.structs.replace(self.pieces[0], wide=max(room, self.right)),), self.last)
        factor, x, pieces = self.slack(room), 0.0, []
        for piece in self.pieces:
            wide = piece.wide if piece.quiet else piece.wide * factor
            pieces.append(msgspec.structs.replace(piece, x=x, wide=wide))
            x += wide
        return Band(tuple(pieces), self.last)

    def slack(self, room: float) -> float:
        """Return the factor by which the scale must grow to fill `room`; at least 1."""
        to_scale = sum(piece.wide for piece in self.pieces if not piece.quiet)
        return 1.0 + max(0.0, room - self.right) / to_scale if to_scale else 1.0

    def ticks(self, apart: float = TICK_PX) -> list[Tick]:
        """Return ticks at round times, at least `apart` pixels apart. A burst too short for one uses a finer step."""
        true = [piece for piece in self.pieces if not piece.quiet and piece.end > piece.start]
        if not true:
            return []
        step = svg.round_step(apart * max((p.end - p.start) / p.wide for p in true))
        found: list[Tick] = []
        for piece in true:
            fine = step
            while not (times := svg.multiples(fine, piece.start, piece.end)):
                fine = svg.round_step(fine / 3)
            for at in times:
                x = self.x(at)
                if not found or x - found[-1].x >= apart * 0.9:
                    found.append(Tick(at, x, svg.instant(at, fine, self.end)))
        return found


def axis(
    start: float,
    end: float,
    happenings: Iterable[tuple[float, float]],
    room: float,
    bands: int = MAX_BANDS,
) -> list[Band]:
    """Lay out the time from `start` to `end` on bands of equal width.

    Parameters
    ----------
    start, end : float
        The interval, in seconds.
    happenings : iterable of (float, float)
        The start and end of each message, or the same time twice for an instantaneous event.
    room : float
        The width of a band, in pixels.
    bands : int
        The maximum number of bands. More than one is used only if arrows would be too steep to follow.

    Examples
    --------
    >>> [band.pieces for band in axis(0, 1, [(0.3, 0.6)], 100)]
    [(Piece(start=0.0, end=1.0, x=0.0, wide=100.0, quiet=False),)]
    >>> [band] = axis(0, 30, [(1.0, 1.01), (29.0, 29.01)], 400)
    >>> [piece.quiet for piece in band.pieces]
    [True, False, True, False, True]
    >>> [tick.label for tick in band.ticks()]
    ['1 s', '1.01 s', '29 s', '29.01 s']
    """
    start, end = float(start), float(max(end, start + 1e-6))
    known = [(max(start, min(a, b)), min(end, max(a, b))) for a, b in happenings]
    known = sorted(each for each in known if each[0] <= end and each[1] >= start)
    usual = _usual(known, end - start)
    spans = _joined(known, usual * LONG)
    count = 1
    while count < bands and _scale(spans, start, end, count * room, usual)[0] * usual < MIN_MESSAGE_PX:
        count += 1
    edges = [start, *_cuts(_pieces(spans, start, end, count * room, usual), room, count), end]
    return [Band(_pieces(spans, a, b, room, usual), b == end) for a, b in itertools.pairwise(edges)]


def strip(start: float, end: float, instants: Iterable[float], usual: float, scale: float) -> Band:
    """Lay out time on a single band at a fixed scale, with no limit on its width.

    Parameters
    ----------
    start, end : float
        The interval, in seconds.
    instants : iterable of float
        The times of events, with the nearest one on each side, so that a part of a burst is not taken for idle.
    usual : float
        The typical message latency. A few times this without an event counts as idle.
    scale : float
        Pixels per second outside the breaks.

    Examples
    --------
    >>> band = strip(0, 9, [1.0, 1.1, 8.0], 0.1, 500)
    >>> [round(piece.wide) for piece in band.pieces]
    [40, 66, 40, 16, 40]
    """
    gaps = _gaps(busy_times(sorted(instants), usual), start, end)
    pieces = _laid(gaps, start, end, scale, GAP_PX + BURST_PX, GAP_PX, GAP_PX + BURST_PX / 2)
    return Band(pieces)


def in_order(count: int, room: float) -> list[Band]:
    """Lay out evenly spaced events. Event 1 is at position 1, and each band starts half an event early.

    Parameters
    ----------
    count : int
        The number of events.
    room : float
        The width of a band, in pixels.

    Examples
    --------
    >>> [(band.start, band.end, band.right) for band in in_order(5, 150)]
    [(0.5, 3.5, 150.0), (3.5, 5.5, 100.0)]
    """
    most = max(1, int(room / EVENT_PX))
    each = max(1, math.ceil(count / math.ceil(max(1, count) / most)))
    found = []
    for first in range(0, max(1, count), each):
        here = min(each, max(1, count) - first)
        piece = Piece(first + 0.5, first + here + 0.5, 0.0, room * here / each)
        found.append(Band((piece,), first + here >= count))
    return found


def busy_times(known: Sequence[float], usual: float) -> list[tuple[float, float]]:
    """Group sorted event times into bursts, and return the first and last time of each.

    Examples
    --------
    >>> busy_times([1.0, 1.2, 5.0], 0.1)
    [(1.0, 1.2), (5.0, 5.0)]
    """
    found: list[tuple[float, float]] = []
    for at in known:
        if found and at - found[-1][1] <= usual * QUIET_FACTOR:
            found[-1] = (found[-1][0], at)
        else:
            found.append((at, at))
    return found


def _usual(known: Sequence[tuple[float, float]], span: float) -> float:
    """Return the median duration or, if all durations are zero, half the median spacing."""
    lengths = [b - a for a, b in known if b > a]
    if lengths:
        return median(lengths)
    steps = [b[0] - a[0] for a, b in itertools.pairwise(known) if b[0] > a[0]]
    return median(steps) / 2 if steps else span / 10


def _joined(known: Iterable[tuple[float, float]], longest: float) -> list[tuple[float, float]]:
    """Merge overlapping durations into busy intervals. A very long duration counts only at its two ends."""
    ends = [(a, b) for a, b in known if b - a <= longest]
    ends += [(at, at) for a, b in known if b - a > longest for at in (a, b)]
    found: list[tuple[float, float]] = []
    for a, b in sorted(ends):
        if found and a <= found[-1][1]:
            found[-1] = (found[-1][0], max(found[-1][1], b))
        else:
            found.append((a, b))
    return found


def _gaps(spans: Sequence[tuple[float, float]], start: float, end: float) -> list[tuple[float, float]]:
    """Return the idle intervals between the busy ones."""
    edges = [start, *(at for span in spans for at in span if start <= at <= end), end]
    if any(a < start <= b for a, b in spans):
        edges = edges[1:]
    if any(a <= end < b for a, b in spans):
        edges = edges[:-1]
    return [(a, b) for a, b in zip(edges[::2], edges[1::2], strict=False) if b > a]


def _scale(
    spans: Sequence[tuple[float, float]], start: float, end: float, room: float, usual: float
) -> tuple[float, float]:
    """Return the pixels per second and the maximum gap width with which the axis fills `room`."""
    gaps = sorted(b - a for a, b in _gaps(spans, start, end))
    busy = end - start - sum(gaps)
    scale, most = 0.0, QUIET_PX[0]
    for most in QUIET_PX:
        true = busy
        for i in range(len(gaps) + 1):
            left = len(gaps) - i
            scale = (room - left * most) / true if true > 0 else math.inf
            if not left or gaps[i] * scale >= most * BREAK_THRESHOLD:
                break
            true += gaps[i]
        if scale * usual >= MIN_MESSAGE_PX:
            break
    return scale, most


def _pieces(
    spans: Sequence[tuple[float, float]], start: float, end: float, room: float, usual: float
) -> tuple[Piece, ...]:
    """Lay out an interval so that it fills `room`."""
    gaps = _gaps(spans, start, end)
    if gaps == [(start, end)]:
        return (Piece(start, end, 0.0, float(room)),)
    scale, most = _scale(spans, start, end, room, usual)
    narrow, longest = most * BREAK_SHARE, most * BREAK_THRESHOLD
    # However few the events are, they span the band: the waits before and after them get no more than a break.
    outer = [(a, b) for a, b in gaps if a == start or b == end]
    active = end - start - _total(outer)
    has_extent = len(gaps) > len(outer) or any(start <= a < b <= end for a, b in spans)
    spanning = (room - len(outer) * most) / active if has_extent else 0.0
    highest = max(LONGEST_SHARE * room / usual, room / (end - start), spanning)
    if scale > highest:
        # Messages do not need all the width, so the idle intervals get the rest.
        scale = highest
        most = _filled([(b - a) * scale for a, b in gaps], room - scale * (end - start - _total(gaps)))
        longest = most
    return _laid(
        [gap for gap in gaps if (gap[1] - gap[0]) * scale > longest * 0.999],
        start,
        end,
        scale,
        most,
        narrow,
        most,
    )


def _laid(
    gaps: Iterable[tuple[float, float]],
    start: float,
    end: float,
    scale: float,
    most: float,
    narrow: float,
    edge: float,
) -> tuple[Piece, ...]:
    """Lay out time at one scale, with a break for each gap wider than `most`, or than `edge` at either end."""
    found: list[Piece] = []
    at, x = start, 0.0
    for a, b in gaps:
        outer = a == start or b == end
        if (b - a) * scale <= (edge if outer else most) * 1.001:
            continue
        pad = (edge - narrow if outer else (most - narrow) / 2) / scale
        first, last = a if a == start else a + pad, b if b == end else b - pad
        if first > at:
            found.append(Piece(at, first, x, (first - at) * scale))
            x += found[-1].wide
        found.append(Piece(first, last, x, narrow, True))
        at, x = last, x + narrow
    if end > at:
        found.append(Piece(at, end, x, (end - at) * scale))
    return tuple(found)


def _total(gaps: Iterable[tuple[float, float]]) -> float:
    return sum(b - a for a, b in gaps)


def _filled(widths: Iterable[float], room: float) -> float:
    """Return the cap on each width at which their sum equals `room`."""
    ordered = sorted(widths)
    for i, wide in enumerate(ordered):
        share = room / (len(ordered) - i)
        if wide >= share:
            return share
        room -= wide
    return math.inf


def _cuts(pieces: Sequence[Piece], room: float, count: int) -> list[float]:
    """Return the times at which to wrap one long band into several, preferring the ends of breaks."""
    found: list[float] = []
    right = pieces[-1].x + pieces[-1].wide
    at = 0.0
    for left in range(count, 1, -1):
        desired = at + (right - at) / left
        ends = [piece for piece in pieces if piece.quiet and abs(piece.x + piece.wide - desired) < room * 0.2]
        if ends:
            best = min(ends, key=lambda piece: abs(piece.x + piece.wide - desired))
            at = best.x + best.wide
            found.append(best.end)
        else:
            at = desired
            found.append(Band(tuple(pieces)).time(at))
    return found
