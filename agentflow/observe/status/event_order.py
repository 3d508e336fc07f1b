"""Events in their order, each with a place of its own: how a run is laid out whose time stands still.

Law: a place is one event at one node, with all that came of it there at once: what the node sent, logged and decided.
"""

from __future__ import annotations

import bisect
from collections.abc import Iterable
from typing import Final

import msgspec

from agentflow.core.record import Record
from agentflow.ids import NodeId

BEGINNING: Final = frozenset(
    {"start", "restart", "crash", "stop", "remove", "pause", "resume", "deliver", "ask", "timer", "fault"}
)
"""Kinds of records that begin an event; others belong to the last event of their node."""


class EventOrder:
    """Gives the records of a trace places instead of times.

    Attributes
    ----------
    clock : list of float
        The time of each place.
    events : list of int
        The number of the record that begins each.

    Examples
    --------
    >>> order = EventOrder()
    >>> told = [Record(0, 0.0, "a", "start"), Record(1, 0.0, "a", "log"), Record(2, 0.0, "b", "start")]
    >>> [record.time for record in order.placed(told)]
    [0.0, 0.0, 1.0]
    """

    def __init__(self) -> None:
        self.clock: list[float] = []
        self.events: list[int] = []
        self._last: dict[NodeId, int] = {}
        self._sent: dict[int, int] = {}

    def placed(self, records: Iterable[Record]) -> list[Record]:
        """Return the records with the number of their place as their time."""
        return [msgspec.structs.replace(record, time=float(self._place(record))) for record in records]

    def _place(self, record: Record) -> int:
        here = len(self.clock) - 1
        if record.kind == "drop":
            # What never leaves its sender has no event of its own.
            if self._sent.get(record.message, -1) == here >= 0:
                return here
        elif record.kind not in BEGINNING or (record.kind == "crash" and record.type == "error"):
            place = self._last.get(record.node, -1)
            if place >= 0 and self.clock[place] == record.time:
                self._sent[record.message] = place
                return place
        self.clock.append(record.time)
        self.events.append(record.seq)
        self._last[record.node] = self._sent[record.message] = here + 1
        return here + 1


class Ranks:
    """Places that are shown, numbered from 1 without gaps."""

    def __init__(self, shown: Iterable[float], order: EventOrder) -> None:
        self._shown = sorted(set(shown))
        self.clock = tuple(order.clock[int(place)] for place in self._shown)
        self.events = tuple(order.events[int(place)] for place in self._shown)

    def of(self, place: float) -> float:
        """Return the number of a place; of one that is not shown, what lies between its neighbours."""
        at = bisect.bisect_left(self._shown, place)
        is_shown = at < len(self._shown) and self._shown[at] == place
        return at + 1.0 if is_shown else at + 0.5
