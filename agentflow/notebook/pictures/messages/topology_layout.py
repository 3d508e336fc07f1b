"""Places the nodes of a graph in a picture. A point is a complex number, with y downwards.

Law: the layout depends only on the graph and the width, and no two discs overlap.

NumPy and networkx are imported on first use, because most displays need neither.
"""

from __future__ import annotations

import cmath
import functools
import itertools
import math
import random
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from agentflow.ids import NodeId
from agentflow.observe.status.graph_run import Graph

MARGIN: Final = 36.0
RADIUS: Final = 18.0
CIRCLE_NODES: Final = 48
"""More nodes than this alternate between two circles."""

ROW_NODES: Final = 12
TREE_LEAVES: Final = 16
"""A tree with more leaves, or with more levels than half of this, is laid out like any other graph."""

STRETCH: Final = 1.6
"""How much a graph may be widened to use the picture."""


class TopologyLayout(NamedTuple):
    """The centres of the nodes, their radius, and the height of the drawing."""

    places: Mapping[NodeId, complex]
    radius: float
    height: float


@functools.lru_cache(maxsize=16)
def layout(graph: Graph, width: float) -> TopologyLayout:
    """Lay out a graph. Nodes with given positions move only if they are too close to a node or an edge.

    Examples
    --------
    >>> layout(Graph(("a", "b"), (("a", "b"),)), 272)
    TopologyLayout(places={'a': (36+36j), 'b': (236+36j)}, radius=18.0, height=72.0)
    """
    import numpy as np

    count = len(graph.nodes)
    if count < 2:
        return TopologyLayout(dict.fromkeys(graph.nodes, complex(width / 2, MARGIN)), RADIUS, 2 * MARGIN)
    number = {node: at for at, node in enumerate(graph.nodes)}
    edges = sorted({(min(number[a], number[b]), max(number[a], number[b])) for a, b in graph.links})
    regular = [complex(x, -y) for x, y in graph.positions] or _regular(count, edges)
    room = complex(
        width - 2 * MARGIN, min(60 + 70 * math.sqrt(max(count, len(edges) * 0.75)), 640) * max(1, width / 960)
    )
    keeps_shape = bool(regular) and count <= 20
    points = _fitted(np.array(regular or _by_stress(count, edges)), room, 1 if keeps_shape else STRETCH)
    gap = min(
        52.0 if regular else 70.0, (0.5 if regular else 0.66) * math.sqrt(room.real * room.imag / count)
    )
    # Given positions may be in a row. In a dense graph, there is no place that is clear of all edges.
    may_hide_edges = not regular or (keeps_shape and bool(graph.positions))
    avoided = edges if may_hide_edges and len(edges) <= 3 * count else []
    points = _spread(points, room, gap, avoided)
    places = [
        complex(round(each.real + MARGIN, 1), round(each.imag - points.imag.min() + MARGIN, 1))
        for each in points
    ]
    nearest = min(abs(a - b) for a, b in itertools.combinations(places, 2))
    radius = min(RADIUS if count <= 20 and nearest > 4 * RADIUS else 14.0, 0.36 * nearest)
    return TopologyLayout(
        dict(zip(graph.nodes, places, strict=True)), radius, max(each.imag for each in places) + MARGIN
    )


def _undirected(count: int, edges: Sequence[tuple[int, int]]) -> Any:
    import networkx

    graph = networkx.empty_graph(count)
    graph.add_edges_from(edges)
    return graph


def _regular(count: int, edges: Sequence[tuple[int, int]]) -> list[complex]:
    """Return the customary drawing of a path, a ring, a star, a small tree or a nearly complete graph, or else []."""
    if count > 2 and len(edges) > 0.85 * math.comb(count, 2):
        return _circle(count)
    import networkx

    graph = _undirected(count, edges)
    if not networkx.is_connected(graph):
        return [] if edges else _circle(count)
    hub, is_tree = max(graph, key=graph.degree), len(edges) == count - 1
    if graph.degree(hub) <= 2:
        order = networkx.dfs_preorder_nodes(graph, min(graph, key=graph.degree))
        found = dict(zip(order, _snake(count) if is_tree else _circle(count), strict=True))
        return [found[node] for node in graph]
    if is_tree and graph.degree(hub) == count - 1:
        around = _circle(count - 1)
        return [*around[:hub], 0j, *around[hub:]]
    return _levels(networkx.bfs_tree(graph, 0)) if is_tree else []


def _circle(count: int) -> list[complex]:
    inner = 0.84 if count > CIRCLE_NODES else 1
    return [-1j * cmath.rect(inner if at % 2 else 1, math.tau * at / count) for at in range(count)]


def _snake(count: int) -> list[complex]:
    columns = math.ceil(count / math.ceil(count / ROW_NODES))
    cells = (divmod(at, columns) for at in range(count))
    return [complex(columns - 1 - column if row % 2 else column, row) for row, column in cells]


def _levels(tree: Any) -> list[complex]:
    """Place each node of a tree above the middle of its children; return [] if the tree is too large for that."""
    found: dict[int, complex] = {}
    leaves = itertools.count()

    def place(node: int, depth: int) -> float:
        below = [place(child, depth + 1) for child in tree[node]] or [next(leaves)]
        found[node] = complex((below[0] + below[-1]) / 2, depth)
        return found[node].real

    place(0, 0)
    wide, deep = next(leaves), max(each.imag for each in found.values())
    if wide > TREE_LEAVES or deep > TREE_LEAVES / 2:
        return []
    return [complex(2 * found[node].real / wide, found[node].imag / deep) for node in sorted(found)]


def _by_stress(count: int, edges: Sequence[tuple[int, int]]) -> Any:
    """Lay out a graph by stress majorization (Gansner, Koren and North 2004), with its longest axis horizontal."""
    import networkx
    import numpy as np

    hops = networkx.floyd_warshall_numpy(_undirected(count, edges))
    hops[np.isinf(hops)] = 0.6 * hops[np.isfinite(hops)].max() + 1.5
    rng, tried = random.Random(0), []
    for _ in range(6 if count <= 40 else 2):
        points = np.array([complex(rng.random(), rng.random()) for _ in range(count)])
        # Equal weights unfold the graph as a whole. Weights that favour near nodes then even out its edges.
        for power in (0, -2):
            weights = np.maximum(hops, 1) ** power
            for _ in range(80):
                apart = points[:, None] - points
                wanted = points + apart * (hops / np.maximum(abs(apart), 1e-9))
                points = (weights * wanted).sum(axis=1) / weights.sum(axis=1)
        # Rounded, so that the last digits of a platform's arithmetic do not choose among mirror images.
        tried.append((round((weights * (abs(apart) - hops) ** 2).sum(), 3), points - points.mean()))
    best = min(tried, key=lambda each: each[0])[1]
    return best * cmath.rect(1, -cmath.phase((best**2).sum() + 1e-6) / 2)


def _fitted(points: Any, room: complex, stretch: float) -> Any:
    """Scale points to fit the room, and centre them."""
    x, y = (each - (each.min() + each.max()) / 2 for each in (points.real, points.imag))
    across, down = room.real / (2 * x.max() or 1e-12), room.imag / (2 * y.max() or 1e-12)
    return x * min(across, down * stretch) + 1j * y * min(across, down) + room / 2


def _spread(points: Any, room: complex, gap: float, edges: Sequence[tuple[int, int]]) -> Any:
    """Push the nodes `gap` apart, and off the edges of other nodes, which they would seem to be part of."""
    import numpy as np

    # Nodes at one position, such as twins, need a direction in which to part.
    points = points + 0.01 * np.exp(2.4j * np.arange(1, len(points) + 1))

    def push(away: Any, least: float) -> Any:
        distance = np.maximum(abs(away), 1e-9)
        return (away * (np.maximum(least - distance, 0) / distance)).sum(axis=1)

    for turn in range(120):
        moves = 0.4 * push(points[:, None] - points, gap)
        # The last turns only separate the nodes, which matters more.
        if edges and turn < 60:
            start, end = points[np.array(edges).T]
            along = (points[:, None] - start) / (end - start + 1e-9)
            is_beside = (along.real > 0.01) & (along.real < 0.99)
            moves += 0.25 * push(1j * along.imag * (end - start) * is_beside, 0.42 * gap)
        if abs(moves).max() < 0.05:
            break
        moved = points + moves
        inside = moved.real.clip(0, room.real) + 1j * moved.imag.clip(0, room.imag)
        # A hard border would put two nodes at exactly the same corner.
        points = inside + 0.02 * (moved - inside)
    return points
