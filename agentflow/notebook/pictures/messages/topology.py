"""The picture of custom nodes on their graph. The still, the film and the player are all composed of its parts."""

from __future__ import annotations

import cmath
import math
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Final

from agentflow._util.text import distinguished, plural
from agentflow.ids import NodeId
from agentflow.notebook.pictures import svg
from agentflow.notebook.pictures.labels import SHARES, Label, placed
from agentflow.notebook.pictures.marks import mark
from agentflow.notebook.pictures.messages.topology_layout import layout
from agentflow.notebook.pictures.messages.topology_legend import (
    DISTINCT,
    Entry,
    Palette,
    legend,
    message_classes,
    message_type,
    swatch,
)
from agentflow.notebook.pictures.picture import Picture
from agentflow.observe.status.graph_run import Frame, Graph, GraphRun, Link, Look, value_label
from agentflow.observe.status.spacetime import Cut, Hop

PAD: Final = 16.0
TOP: Final = 38.0
FEW: Final = 12
"""A graph with up to this many nodes is drawn narrower, and has labels on its messages."""

CROWD: Final = 24
"""Beside more nodes than this, values are written only if there are too many to tell their colours apart."""

DENSE_EDGES: Final = 400
"""More edges than this are drawn faintly and without weights."""

COMPLETE_NODES: Final = 32
"""The edges of a larger complete graph would merge into an area, so a note replaces them."""

LABEL_PX: Final = 90.0
QUEUED: Final = 4
"""The most messages that a still shows on one link."""

BADGES: Final = {"crashed": "crash", "paused": "pause"}


def usual_width(graph: Graph) -> float:
    """Return the default width of a graph's picture."""
    return 640.0 if len(graph.nodes) <= FEW else 960.0


def describe(run: GraphRun) -> str:
    """Describe the graph in a few words."""
    edges = len(run.graph.links) // (1 if run.graph.is_directed else 2)
    return f"{run.title or 'a run'}, {plural(len(run.graph.nodes), 'node')} and {plural(edges, 'edge')}"


def still(run: GraphRun, frame: Frame, width: float | None = None, note: str = "") -> Picture:
    """Return the picture of one moment."""
    words, wide = f"{describe(run)}, at {frame.time:.6g} s", width or usual_width(run.graph)

    def draw(theme: str) -> str:
        body, height = Stage(run, wide - 2 * PAD).moment(frame)
        body = svg.caption(PAD, PAD + 11, "topology", words, wide - 2 * PAD) + svg.group(PAD, TOP, body)
        return svg.with_note(svg.document(wide, TOP + height + 10, body, f"topology of {words}", theme), note)

    return Picture(draw, f"topology of {words}")


class Stage:
    """Draws the parts of a run's picture. Places and colours are chosen for the whole run, and never change."""

    def __init__(self, run: GraphRun, width: float) -> None:
        self.run, self.width = run, width
        graph, count = run.graph, len(run.graph.nodes)
        self.at, self.radius, self.height = layout(graph, width)
        self._palette = Palette(step.look.value for step in run.steps)
        self._types = {each.seq: message_type(each) for each in run.records if each.kind == "send"}
        self._classes = message_classes(self._types.values())
        self._links = set(graph.links)
        self._edges = [(a, b) for a, b in graph.links if a < b or (b, a) not in self._links]
        self._arcs = graph.links if graph.is_directed else ()
        self._notes = list(run.notes)
        if count > COMPLETE_NODES and len(graph.links) == count * (count - 1):
            self._edges = []
            self._notes.append("all nodes are neighbours; their edges are not drawn")
        widest = max((svg.measure(node[:40], 1) for node in graph.nodes), default=0) or 1
        self._name_size = min(13.0, (2 * self.radius - 1) / widest)
        self._has_names_inside = self._name_size >= svg.MIN_FONT_SIZE
        names = distinguished(
            [node[:200] for node in graph.nodes], lambda name: svg.measure(name, 11) <= LABEL_PX
        )
        self._names = dict(zip(graph.nodes, names, strict=True))
        beside, weights = self._node_labels(), self._weight_labels()
        r = self.radius * 0.85
        discs = [(at.real - r, at.imag - r, at.real + r, at.imag + r) for at in self.at.values()]
        spots = placed([*beside.values(), *weights], (-PAD / 2, 0, width + PAD / 2, self.height), discs)
        self._spots = dict(zip(beside, spots, strict=False))
        self._weights = [spot for spot in spots[len(beside) :] if spot]
        if graph.weights and (not weights or len(self._weights) < len(weights)):
            self._notes.append("weights that do not fit are left out")

    # --- labels ---------------------------------------------------------------------------------------------

    def _caption(self, node: NodeId, value: str) -> str:
        """Return the text beside a node: its value, after its name if that does not fit the disc."""
        name = "" if self._has_names_inside else self._names[node]
        if len(self.at) > CROWD and len(self._palette.fills) <= len(DISTINCT):
            return name
        return ": ".join(filter(None, [name, svg.fit(value_label(value[:80]), LABEL_PX, 11)]))

    def _node_labels(self) -> dict[NodeId, Label]:
        """Reserve room for each node's longest caption, preferably in the widest angle between its edges."""
        values = {node: {""} for node in self.at}
        for step in self.run.steps:
            values[step.node].add(step.look.value)
        taken = defaultdict(list)
        for a, b in self._edges:
            taken[a].append(svg.unit(self.at[b] - self.at[a]))
            taken[b].append(-taken[a][-1])
        found, ways = {}, [1j * cmath.rect(1, -math.tau * at / 8) for at in range(8)]
        for node, centre in self.at.items():
            words = max(
                (self._caption(node, each) for each in sorted(values[node])),
                key=partial(svg.measure, size=11),
            )
            free = {way: round(min((abs(way - each) for each in taken[node]), default=0), 2) for way in ways}
            places = []
            for way in sorted(ways, key=free.__getitem__, reverse=True):
                at = centre + way * (self.radius + 7)
                anchor = "middle" if abs(way.real) < 0.1 else "end" * (way.real < 0)
                places.append((at.real, at.imag + 4 + 5 * way.imag, anchor))
            if words:
                found[node] = Label(words, places, 1, 11, 2 * LABEL_PX + 10)
        return found

    def _weight_labels(self) -> list[Label]:
        """Return a label for each edge or, if its directions weigh differently, one near the source of each."""
        if not 0 < len(self._edges) <= DENSE_EDGES:
            return []
        weights, found = dict(zip(self.run.graph.links, self.run.graph.weights, strict=False)), []
        lines = [(self.at[a], self.at[b]) for a, b in self._edges if len(self.at) <= CROWD]
        for (a, b), weight in weights.items():
            back = weights.get((b, a))
            if a < b or back != weight:
                start, end = self._between(a, b)
                shares = SHARES if back in (None, weight) else (0.2, 0.3, 0.1)
                points = [start + (end - start) * share for share in shares]
                # At a crossing, a weight would seem to belong to either edge.
                points.sort(key=lambda point: sum(_is_near(point, *line) for line in lines))
                found.append(Label(weight, [(at.real, at.imag + 3.5, "middle") for at in points], 2))
        return found

    def weights(self) -> str:
        """Draw the weights, each on a patch of background, because a halo is too thin on a marked edge."""
        parts = []
        for spot in self._weights:
            wide = svg.measure(spot.words, spot.size) + 4
            parts += [svg.rect(spot.x - wide / 2, spot.y - 10, wide, 13, "bg", 5), spot.svg("m")]
        return "".join(parts)

    # --- edges ----------------------------------------------------------------------------------------------

    def _between(self, a: NodeId, b: NodeId) -> tuple[complex, complex]:
        """Return the ends of the line from the rim of one disc to that of another."""
        rim = svg.unit(self.at[b] - self.at[a]) * self.radius
        return self.at[a] + rim, self.at[b] - rim

    def _lines(self, links: Iterable[Link], cls: str, width: float) -> str:
        ends = (self._between(*link) for link in links)
        data = "".join(f"M{svg.xy(start)}L{svg.xy(end)}" for start, end in ends)
        return svg.path(data, cls, width) if data else ""

    def edges(self) -> str:
        """Draw the edges, with an arrowhead for each link if the graph is directed."""
        arcs = (self._between(*link) for link in self._arcs)
        heads = "".join(svg.arrowhead(end, 8 * svg.unit(start - end), "m") for start, end in arcs)
        is_dense = len(self._edges) > DENSE_EDGES
        return self._lines(self._edges, "wire" if is_dense else "down", 0.5 if is_dense else 0.8) + heads

    def marked(self, a: NodeId, b: NodeId, looks: Mapping[NodeId, Look]) -> str:
        """Draw the mark between two nodes, if any: an arrow from the one that marks it, or a line if both do."""
        ways = [(one, other) for one, other in ((a, b), (b, a)) if other in looks[one].marked]
        if not ways:
            return ""
        (start, end), head, sign = self._between(*ways[0]), "", " ↔ "
        if len(ways) == 1:
            back = svg.unit(start - end) * min(0.75 * self.radius, abs(start - end))
            head, end, sign = svg.arrowhead(end, back, "inkfill"), end + 0.9 * back, " → "
        cls = "ink" if self._links & {(a, b), (b, a)} else "ink dash"
        return svg.hint(
            sign.join(ways[0]), svg.path(f"M{svg.xy(start)}L{svg.xy(end)}", cls, self.radius / 4.5), head
        )

    def pairs(self, node: NodeId, others: Iterable[NodeId]) -> list[Link]:
        """Return the pairs of a node with those others that are drawn, each in alphabetical order."""
        return [(min(node, other), max(node, other)) for other in others if other in self.at]

    def cut(self, cut: Cut) -> str:
        """Draw the edges that a partition blocks in either direction."""
        blocked = [
            (a, b) for a, b in self._edges if cut.separates(a, b) or (a, b) in cut.ways or (b, a) in cut.ways
        ]
        return self._lines(blocked, "badline none dash", 1.8)

    # --- nodes and messages ---------------------------------------------------------------------------------

    def node(self, node: NodeId, look: Look) -> str:
        """Draw a node with its name and value."""
        at, r = self.at[node], self.radius
        x, y, fill = at.real, at.imag, self._palette.fills.get(look.value)
        parts = [swatch(at, r, fill) if fill else svg.circle(x, y, r, "soft")]
        parts.append(svg.circle(x, y, r, "ink" if look.status == "up" else "down dot", 1.2))
        if node in self.run.graph.byzantine:
            parts.append(svg.circle(x, y, r + 3, "badline none dash", 1.6))
        if self._has_names_inside:
            parts.append(
                svg.text(
                    x, y + 0.35 * self._name_size, node, "k1" if fill else "t", self._name_size, "middle"
                )
            )
        if spot := self._spots.get(node):
            parts.append(svg.text(spot.x, spot.y, self._caption(node, look.value), "t halo", 11, spot.anchor))
        if look.status in BADGES:
            parts.append(mark(BADGES[look.status], x + 0.8 * r, y - 0.8 * r))
        if look.violated:
            parts.append(mark("violation", x - 0.8 * r, y - 0.8 * r))
        return svg.hint(self.tooltip(node, look), *parts)

    def tooltip(self, node: NodeId, look: Look) -> str:
        """Describe a node."""
        value = f", {self.run.state_name} {look.value[:200]}" if look.value else ""
        return f"{node[:200]}: {look.status}{value}"

    def way(self, hop: Hop) -> tuple[complex, complex]:
        """Return where a message starts and ends. It keeps to the right, and a lost one gets halfway."""
        start, end = self._between(hop.source, hop.destination)
        aside = svg.unit(end - start) * 0.3j * self.radius
        return start + aside, ((start + end) / 2 if hop.lost else end) + aside

    def message_class(self, hop: Hop) -> str:
        """Return the CSS class for a message's type."""
        return self._classes.get(self._types[hop.sent_seq], "m")

    def message(self, hop: Hop, at: complex = 0j) -> str:
        """Draw a message as a dart that points to its receiver."""
        back = svg.unit(self.at[hop.source] - self.at[hop.destination]) * max(10, 0.85 * self.radius)
        return _dart(at, back, self.message_class(hop))

    def loss(self, hop: Hop) -> str:
        """Draw a cross where a message was lost."""
        _, end = self.way(hop)
        return svg.cross(end.real, end.imag, 4.5, width=2.2)

    def _queues(self, hops: Iterable[Hop]) -> str:
        """Draw the messages in flight on each link, the oldest in front."""
        queues = defaultdict(list)
        for hop in hops:
            queues[hop.source, hop.destination].append(hop)
        parts = []
        for queue in queues.values():
            for place, hop in enumerate(queue[:QUEUED]):
                start, end = self.way(hop)
                tip = f"{hop.message_label.label} from {hop.source} to {hop.destination}"
                parts.append(svg.hint(tip, self.message(hop, start + (end - start) * (0.72 - 0.17 * place))))
        return "".join(parts)

    # --- the whole ------------------------------------------------------------------------------------------

    def moment(self, frame: Frame, *, draws_messages: bool = True) -> tuple[str, float]:
        """Draw a frame with its legend, and return its height too."""
        looks = frame.looks
        pairs = sorted({pair for node, look in looks.items() for pair in self.pairs(node, look.marked)})
        key, height = self.legend(list(looks.values()), [*frame.flying, *frame.lost], frame.cuts)
        parts = [
            self.edges(),
            *(self.marked(a, b, looks) for a, b in pairs),
            *map(self.cut, frame.cuts),
            self.weights(),
            *(self.node(node, look) for node, look in looks.items()),
            *dict.fromkeys(map(self.loss, frame.lost)),
            self._queues(frame.flying if draws_messages else ()),
        ]
        return "".join(parts) + key, height

    def legend(self, looks: Sequence[Look], hops: Sequence[Hop], cuts: Sequence[Cut]) -> tuple[str, float]:
        """Draw the legend for what a picture shows below the graph, and return its lower edge too."""
        run = self.run
        nodes = self._palette.entries(dict.fromkeys(look.value for look in looks if look.value))
        if nodes:
            nodes.insert(0, Entry("", f"{run.state_name}:"))
        others = [Entry(svg.line(-8, 0, 8, 0, "ink", 3.5), run.edges_name)] if run.edges_name else []
        if others and self._arcs:  # a mark may point against its link
            others.append(Entry(svg.line(-8, 0, 8, 0, "down") + svg.arrowhead(8, -8, "m"), "link"))
        statuses = {look.status for look in looks}
        others += [Entry(mark(kind, 0, 0), status) for status, kind in BADGES.items() if status in statuses]
        if "stopped" in statuses:
            others.append(Entry(svg.circle(0, 0, 6, "down dot", 1.2), "stopped"))
        if run.graph.byzantine:
            others.append(Entry(svg.circle(0, 0, 6, "badline none dash", 1.6), "Byzantine twin"))
        if cuts:
            others.append(Entry(svg.line(-9, 0, 9, 0, "badline dash", 1.8), "partition"))
        violated = sorted({look.violated for look in looks} - {""})
        others += [Entry(mark("violation", 0, 0), f"violated: {name}") for name in violated]
        if violated:
            others.append(Entry("", "(at the last event, not its cause)"))
        shown = {self._types[hop.sent_seq] for hop in hops}
        types = {cls: name for name, cls in self._classes.items() if name in shown}
        if len(types) < len(shown):
            types["m"] = "other"
        others += [Entry(_dart(0, -12, cls), name) for cls, name in types.items()]
        if any(hop.lost for hop in hops):
            others.append(
                Entry(svg.line(-9, 0, 9, 0, "down") + svg.cross(0, 0, 4.5, width=2.2), "lost message")
            )
        return legend([nodes, others], self._notes, self.height, self.width)


def _dart(centre: complex, back: complex, cls: str) -> str:
    """Draw the symbol of a message, whose notch shows its direction. `static/player.js` has the same."""
    corners = (centre + back * each for each in (-0.5, 0.5 + 0.4j, 0.25, 0.5 - 0.4j))
    return svg.path(f"M{'L'.join(map(svg.xy, corners))}Z", cls, 1.5)


def _is_near(point: complex, start: complex, end: complex) -> bool:
    """Whether a short label at a point would touch a line."""
    along = (point - start) / (end - start)
    return 0 < along.real < 1 and abs(along.imag * (end - start)) < 9
