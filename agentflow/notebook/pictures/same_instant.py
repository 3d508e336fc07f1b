"""Spreads the events of one instant along their nodes' lines, so that their marks do not cover each other.

Law: order is kept. A message leaves at or after the marks that precede it and arrives at or after it leaves, and
nothing is moved past a later instant of its node.
"""

from __future__ import annotations

import bisect
from collections import defaultdict
from typing import Final, Literal, TypeAlias

from agentflow.notebook.pictures.time_axis import Band
from agentflow.observe.status.spacetime import SpaceTime

MARK_PX: Final = 13.0
"""The distance between two marks of one instant, if there is room."""

Point: TypeAlias = tuple[Literal["mark", "sent", "ended"], int]
"""A mark by its index in the story, or one end of a message by the message's number."""

_Event: TypeAlias = tuple[int, bool, str, Point]
"""The number of its record, whether it is a mark, its node, and which point it is."""


def shifts(story: SpaceTime, band: Band) -> dict[Point, float]:
    """Return how many pixels points stand to the right of their instant; points that are not moved are left out.

    Examples
    --------
    >>> from agentflow.observe.status.spacetime import Incident
    >>> from agentflow.notebook.pictures.time_axis import Piece
    >>> marks = (Incident("a", 0.0, "ask", "told x", 0), Incident("a", 0.0, "ask", "told y", 1))
    >>> shifts(SpaceTime("", 0.0, 1.0, marks=marks), Band((Piece(0.0, 1.0, 0.0, 500.0),)))
    {('mark', 1): 13.0}
    """
    events: dict[float, list[_Event]] = defaultdict(list)
    limits: dict[str, list[float]] = defaultdict(list)
    for index, mark in enumerate(story.marks):
        events[mark.time].append((mark.seq, True, mark.node, ("mark", index)))
        limits[mark.node].append(mark.time)
    for hop in story.hops:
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
    """Return where the next of some instants is; beyond the band there is room for one more mark."""
    at = bisect.bisect_right(times, time)
    return band.x(times[at]) if at < len(times) and times[at] <= band.end else band.right + 2 * MARK_PX
