"""The data of a picture of nodes on their graph: the links, and how each node looks after each record of the trace."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from enum import Enum
from typing import Final, NamedTuple, TypeAlias

from agentflow._util.data_repr import data_repr
from agentflow.core.custom_nodes.topology import Point
from agentflow.core.record import Record
from agentflow.ids import NodeId
from agentflow.observe.status.spacetime import Cut, Hop, spacetime

Link: TypeAlias = tuple[NodeId, NodeId]

VALUE_CHARS: Final = 2000
"""Values are told apart by this many characters, although fewer are shown."""

_STATUSES: Final = {
    "crash": "crashed",
    "stop": "stopped",
    "remove": "stopped",
    "pause": "paused",
    "resume": "up",
    "restart": "up",
}


class Graph(NamedTuple):
    """The nodes and their directed links. It is hashable, so that its layout can be cached.

    `weights` has a label for each link, and `positions` a point for each node, with y upwards. Either may be empty.
    """

    nodes: tuple[NodeId, ...]
    links: tuple[Link, ...]
    weights: tuple[str, ...] = ()
    positions: tuple[Point, ...] = ()
    byzantine: tuple[NodeId, ...] = ()

    @property
    def is_directed(self) -> bool:
        """Whether some link has none in the other direction."""
        return set(self.links) != {(b, a) for a, b in self.links}


class Look(NamedTuple):
    """What a picture shows of a node. `marked` has the other ends of the edges that it marks."""

    status: str = "up"
    value: str = ""
    marked: tuple[NodeId, ...] = ()
    violated: str = ""


class Step(NamedTuple):
    """A node's look from record `seq` on."""

    seq: int
    node: NodeId
    look: Look


class Frame(NamedTuple):
    """One moment of a run."""

    time: float
    looks: Mapping[NodeId, Look]
    flying: Sequence[Hop]
    lost: Sequence[Hop]
    cuts: Sequence[Cut]


class GraphRun(NamedTuple):
    """A run on a graph. The legend calls the values `state_name` and the marks `edges_name`, and ends with `notes`."""

    title: str
    now: float
    graph: Graph
    records: Sequence[Record]
    steps: Sequence[Step]
    state_name: str = "decided"
    edges_name: str = ""
    notes: Sequence[str] = ()

    def looks(self, before: int) -> dict[NodeId, Look]:
        """Return each node's look before the record with this number."""
        changed = {step.node: step.look for step in self.steps if step.seq < before}
        return {node: changed.get(node, Look()) for node in self.graph.nodes}

    def frame(self, time: float, before: int = sys.maxsize, lost_since: int = sys.maxsize) -> Frame:
        """Return the moment before a record, with the messages that were lost from record `lost_since` on."""
        records = (record for record in self.records if record.seq < before)
        chart, looks = spacetime(records, time, kinds="all", most=sys.maxsize), self.looks(before)
        hops = self.drawable(chart.hops)
        flying = [hop for hop in hops if hop.ended is None]
        lost = [hop for hop in hops if hop.lost and hop.ended_seq >= lost_since]
        return Frame(time, looks, flying, lost, [cut for cut in chart.cuts if cut.end is None])

    def drawable(self, hops: Iterable[Hop]) -> list[Hop]:
        """Return the messages between two different nodes of the graph."""
        nodes = set(self.graph.nodes)
        return [hop for hop in hops if len({hop.source, hop.destination} & nodes) == 2]


def value_text(value: object) -> str:
    """Format a node's value. Strings are not quoted, and a member of an enum has only its name."""
    if isinstance(value, Enum):
        return str(value.name)
    return str(value)[:VALUE_CHARS] if isinstance(value, str) else data_repr(value, VALUE_CHARS)


def value_label(text: str) -> str:
    """Round the long fractions in a value's text.

    Examples
    --------
    >>> value_label("(0.123456, 12345.6789, 2.5)")
    '(0.123, 12345.68, 2.5)'
    """

    def rounded(found: re.Match[str]) -> str:
        number = float(found[0])
        return f"{number:.3g}" if number < 1 else f"{number:.2f}"

    return re.sub(r"\d+\.\d{4,}", rounded, text)


def steps_of(
    graph: Graph, records: Iterable[Record], readings: Iterable[Step] = (), *, shows_decisions: bool = True
) -> list[Step]:
    """Merge the faults, decisions and violations of a trace with the values and marks that were read from the nodes.

    Examples
    --------
    >>> trace = [Record(0, 0.0, "a", "decide", payload=7), Record(1, 1.0, "a", "crash")]
    >>> [step.look[:2] for step in steps_of(Graph(("a",), ()), trace)]
    [('up', '7'), ('crashed', '7')]
    """
    looks = dict.fromkeys(graph.nodes, Look())
    events: list[Record | Step] = [*records, *readings]
    found: dict[tuple[int, NodeId], Look] = {}
    for event in sorted((each for each in events if each.node in looks), key=lambda each: each.seq):
        look = looks[event.node]
        if isinstance(event, Step):
            look = look._replace(
                value=look.value if shows_decisions else event.look.value, marked=event.look.marked
            )
        elif event.kind in _STATUSES:
            look = look._replace(status=_STATUSES[event.kind])
            if look.status in ("crashed", "stopped"):
                # The node's attributes are gone, but its decision still counts.
                look = look._replace(value=look.value if shows_decisions else "", marked=())
        elif event.kind == "decide" and shows_decisions:
            look = look._replace(value=value_text(event.payload))
        elif event.kind == "violation":
            look = look._replace(violated=str(event.payload))
        if look != looks[event.node]:
            looks[event.node] = found[event.seq, event.node] = look
    return [Step(seq, node, look) for (seq, node), look in found.items()]
