"""What a space-time diagram is made of: messages, stretches of a node's life, marks, cuts.

Law: plain values. What draws them needs no trace.
"""

from __future__ import annotations

import msgspec

from agentflow.ids import NodeId
from agentflow.observe.status.message_labels import Saying


class Hop(msgspec.Struct, frozen=True):
    """One message on its way; `ended` is None while it is still under way.

    `sent_seq` and `ended_seq` are the numbers of its records, which order it among the events of the same instant.
    """

    number: int
    source: NodeId
    destination: NodeId
    sent: float
    ended: float | None
    lost: str
    type: str
    saying: Saying
    sent_seq: int = -1
    ended_seq: int = -1


class Stretch(msgspec.Struct, frozen=True):
    """A time during which a node was one thing: up as `role` in `term`, `down` or `paused`."""

    node: NodeId
    start: float
    end: float
    state: str = "up"
    role: str = ""
    term: int = 0


class Incident(msgspec.Struct, frozen=True):
    """Something that happened at an instant; `node` is empty if it happened to the network.

    `seq` is the number of its record.
    """

    node: NodeId
    time: float
    kind: str
    said: str
    seq: int = -1


class Cut(msgspec.Struct, frozen=True):
    """A time during which the network was cut; `apart` are those that the fewest can hear."""

    start: float
    end: float | None
    apart: tuple[NodeId, ...]
    said: str


class Phase(msgspec.Struct, frozen=True):
    """A time during which something that a node holds was the same; `number` tells different values apart."""

    node: NodeId
    start: float
    end: float
    said: str
    number: int = 0


class Change(msgspec.Struct, frozen=True):
    """From the record with this number on, a node held something else, in words; nothing if they are empty."""

    seq: int
    node: NodeId
    said: str


class SpaceTime(msgspec.Struct, frozen=True):
    """A stretch of a run.

    `hidden` counts messages that are not shown, by family; `vacant` are the times without a leader, of which the last
    may reach to the end. Where events are laid out in their order, all times are numbers of events, from 1, `clock`
    has the time of each, and `events` the number of the record that begins it.
    """

    title: str
    start: float
    end: float
    nodes: tuple[NodeId, ...] = ()
    stretches: tuple[Stretch, ...] = ()
    hops: tuple[Hop, ...] = ()
    marks: tuple[Incident, ...] = ()
    cuts: tuple[Cut, ...] = ()
    hidden: tuple[tuple[str, int], ...] = ()
    thinned: bool = False
    vacant: tuple[tuple[float, float], ...] = ()
    phases: tuple[Phase, ...] = ()
    clock: tuple[float, ...] = ()
    events: tuple[int, ...] = ()

    def when(self, place: float) -> float:
        """Return the second at which something is."""
        if not self.clock:
            return place
        return self.clock[min(max(round(place), 1), len(self.clock)) - 1]

    @property
    def stands_still(self) -> bool:
        """Whether things happen and no message takes time, so that they would stand above one another."""
        took = any(hop.ended is not None and hop.ended > hop.sent for hop in self.hops)
        return bool(self.hops or self.marks) and not took and not any(each.role for each in self.stretches)

    @property
    def lost(self) -> int:
        """How many of the messages shown were lost."""
        return sum(1 for hop in self.hops if hop.lost)
