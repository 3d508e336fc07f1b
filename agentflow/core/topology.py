"""Network topologies of custom nodes: each node's neighbours, and its position in a drawing.

A topology is the name of a shape, or an adjacency mapping as in networkx. Neighbours and positions depend
only on the topology and the order of the names, so they are the same in every run.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, TypeAlias

from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId

__all__ = ["SHAPES", "Topology", "checked_topology", "named_nodes", "neighbours", "places", "weights_of"]

Topology: TypeAlias = str | Mapping[NodeId, Collection[NodeId]]
"""The name of a shape, or the nodes to which each node can send: a tuple, or a dict with the weights of the edges."""

Point: TypeAlias = tuple[float, float]

SHAPES: Final = ("complete", "ring", "line", "star", "tree", "grid")

_PAIR_BUDGET: Final = 100_000
"""The number of node pairs that the layout of a graph may visit."""


def checked_topology(given: Any) -> Topology:
    """Validate and normalize a topology: a shape's name, a networkx graph, or a mapping from nodes to neighbours.

    Raises
    ------
    InvalidConfig
        If it is none of these.

    Examples
    --------
    >>> checked_topology("ring"), checked_topology({"a": ["b"]})
    ('ring', {'a': ('b',), 'b': ()})
    >>> import networkx
    >>> checked_topology(networkx.path_graph(3))
    {'0': ('1',), '1': ('0', '2'), '2': ('1',)}
    >>> checked_topology(networkx.Graph([("a", "b", {"weight": 7})]))
    {'a': {'b': 7}, 'b': {'a': 7}}
    """
    if isinstance(given, str) and given in SHAPES:
        return given
    adjacency = given if isinstance(given, Mapping) else getattr(given, "adj", None)
    if not isinstance(adjacency, Mapping):
        raise InvalidConfig(
            f"topology must be one of {', '.join(SHAPES)}, or a graph of networkx, not {given!r}",
            field="topology",
        )
    is_multigraph = hasattr(given, "is_multigraph") and given.is_multigraph()
    found: dict[NodeId, dict[NodeId, Any]] = {}
    for node, others in adjacency.items():
        if isinstance(others, str) or not isinstance(others, Iterable):
            raise InvalidConfig(
                f"topology must map each node to its neighbours, as in {{'a': ['b', 'c']}}, not {node!r}: {others!r}",
                field="topology",
            )
        edges = found.setdefault(_name(node), {})
        for other in others:
            edge = others[other] if isinstance(others, Mapping) else None
            edges[_name(other)] = (
                min(map(_weight, edge.values())) if edge and is_multigraph else _weight(edge)
            )
        edges.pop(_name(node), None)
    for other in [other for others in found.values() for other in others]:
        found.setdefault(other, {})
    if any(weight != 1 for edges in found.values() for weight in edges.values()):
        return found
    return {node: tuple(edges) for node, edges in found.items()}


def _weight(edge: Any) -> Any:
    """Return the weight of an edge that is given as its attributes, or as the weight itself."""
    weight = edge.get("weight") if isinstance(edge, Mapping) else edge
    if weight is None:
        return 1
    return weight.item() if getattr(weight, "shape", None) == () else weight  # a number of NumPy


def weights_of(topology: Topology, name: NodeId) -> Mapping[NodeId, Any]:
    """Return the weights of a node's edges by neighbour; empty if all edges of the topology weigh 1.

    Examples
    --------
    >>> weights_of({"a": {"b": 7}, "b": {}}, "a"), weights_of("ring", "a")
    ({'b': 7}, {})
    """
    edges = () if isinstance(topology, str) else topology[name]
    return edges if isinstance(edges, Mapping) else {}


def _name(node: Any) -> NodeId:
    """Return a node's name. networkx labels the nodes of a grid with pairs, which become `0,1`."""
    return ",".join(map(str, node)) if isinstance(node, tuple) else str(node)


def named_nodes(nodes: Any, topology: Topology = "complete") -> dict[NodeId, Callable[[], Any]]:
    """Return the node classes by name. The names come from the mapping or the graph, or are `n1`, `n2` and so on.

    Parameters
    ----------
    nodes : mapping, sequence or class
        Classes by name; a list of classes, as in `5 * [Flood]`; or one class for all nodes of a graph.
    topology : str or mapping
        The result of `checked_topology`.

    Examples
    --------
    >>> list(named_nodes([dict, dict])), list(named_nodes(dict, {"a": ("b",), "b": ()}))
    (['n1', 'n2'], ['a', 'b'])
    """
    known = None if isinstance(topology, str) else list(topology)
    if isinstance(nodes, Mapping):
        found = dict(nodes)
    elif isinstance(nodes, list | tuple):
        names = [f"n{number}" for number in range(1, len(nodes) + 1)] if known is None else known
        if len(names) != len(nodes):
            raise InvalidConfig(
                f"the topology has {len(names)} nodes, and nodes= has {len(nodes)}; the numbers must be equal",
                field="nodes",
            )
        found = dict(zip(names, nodes, strict=True))
    elif callable(nodes) and known is not None:
        found = dict.fromkeys(known, nodes)
    else:
        how = f"5 * [{nodes.__name__}]" if isinstance(nodes, type) else "{'a': Echo, 'b': Echo}"
        raise InvalidConfig(
            f"nodes must be names with classes, as in {{'a': Echo}}, or a list of classes, not {nodes!r}; try nodes={how}",
            field="nodes",
        )
    if known is not None and set(known) != set(found):
        odd = sorted(set(known) ^ set(found), key=str)
        raise InvalidConfig(
            f"nodes= and topology= must name the same nodes; only one of them has {', '.join(map(str, odd))}",
            field="topology",
        )
    return found


def neighbours(topology: Topology, names: Sequence[NodeId]) -> dict[NodeId, tuple[NodeId, ...]]:
    """Return the nodes to which each node can send.

    Examples
    --------
    >>> neighbours("ring", "abcd")
    {'a': ('b', 'd'), 'b': ('a', 'c'), 'c': ('b', 'd'), 'd': ('a', 'c')}
    >>> neighbours("star", "abc")["a"], neighbours("tree", "abcd")["b"], neighbours("grid", "abcd")["a"]
    (('b', 'c'), ('a', 'd'), ('b', 'c'))
    """
    if not isinstance(topology, str):
        there = frozenset(names)
        return {name: tuple(other for other in topology[name] if other in there) for name in names}
    found: dict[NodeId, set[int]] = {name: set() for name in names}
    for one, other in _edges(topology, len(names)):
        found[names[one]].add(other)
        found[names[other]].add(one)
    return {name: tuple(names[at] for at in sorted(others)) for name, others in found.items()}


def _edges(shape: str, count: int) -> list[tuple[int, int]]:
    """Return the edges of a shape. The first node is the centre of a star and the root of a tree."""
    numbers = range(count)
    if shape == "star":
        return [(0, at) for at in numbers[1:]]
    if shape == "tree":
        return [((at - 1) // 2, at) for at in numbers[1:]]
    if shape == "grid":
        width = _columns(count)
        beside = [(at - 1, at) for at in numbers if at % width]
        return beside + [(at - width, at) for at in numbers[width:]]
    if shape == "complete":
        return [(one, other) for one in numbers for other in numbers[one + 1 :]]
    closed = [(0, count - 1)] if shape == "ring" and count > 2 else []
    return [(at - 1, at) for at in numbers[1:]] + closed


def _columns(count: int) -> int:
    return max(1, math.ceil(math.sqrt(count)))


def places(topology: Topology, names: Sequence[NodeId]) -> dict[NodeId, Point]:
    """Return each node's position in the unit square, with x to the right and y downwards.

    Examples
    --------
    >>> places("line", "abc")
    {'a': (0.0, 0.5), 'b': (0.5, 0.5), 'c': (1.0, 0.5)}
    """
    count = len(names)
    if not isinstance(topology, str):
        found = _stress_layout(neighbours(topology, names))
    elif topology == "tree":
        levels = [(at + 1).bit_length() - 1 for at in range(count)]
        found = [((at + 1.5) / 2**level - 1, float(level)) for at, level in enumerate(levels)]
        found = [(x * max(levels, default=0) * 1.5, y) for x, y in found]
    elif topology == "grid":
        found = [(float(at % _columns(count)), float(at // _columns(count))) for at in range(count)]
    elif topology == "line":
        found = [(float(at), 0.0) for at in range(count)]
    elif topology == "star":
        found = [(0.0, 0.0), *_circle(count - 1)][:count]
    else:
        found = _circle(count)
    return dict(zip(names, _fit_square(found), strict=True))


def _circle(count: int) -> list[Point]:
    """Return evenly spaced points on the unit circle, starting at the top."""
    angles = [2 * math.pi * at / max(1, count) for at in range(count)]
    return [(math.sin(angle), -math.cos(angle)) for angle in angles]


def _fit_square(found: Sequence[Point]) -> list[Point]:
    """Scale and centre points to fit the unit square."""
    if not found:
        return []
    left, top = (min(place[axis] for place in found) for axis in (0, 1))
    width, height = (max(place[axis] for place in found) - least for axis, least in ((0, left), (1, top)))
    size = max(width, height) or 1.0
    dx, dy = (1 - width / size) / 2, (1 - height / size) / 2
    return [(round((x - left) / size + dx, 4), round((y - top) / size + dy, 4)) for x, y in found]


def _stress_layout(links: Mapping[NodeId, Sequence[NodeId]]) -> list[Point]:
    """Lay out a graph by stress majorization (Gansner, Koren and North 2004)."""
    names = list(links)
    count = len(names)
    apart = _distances(links)
    # Start slightly off the circle, or the nodes of a path would never leave it.
    found = [(x * (1 + 0.1 * at / count), y) for at, (x, y) in enumerate(_circle(count))]
    for _ in range(max(4, min(300, _PAIR_BUDGET // max(1, count * count)))):
        for i, (x, y) in enumerate(found):
            sum_x = sum_y = total = 0.0
            for j, (other_x, other_y) in enumerate(found):
                if i == j:
                    continue
                distance = apart[i][j]
                pull = distance**-2
                stretch = distance / (math.hypot(x - other_x, y - other_y) or 1e-9)
                sum_x += pull * (other_x + (x - other_x) * stretch)
                sum_y += pull * (other_y + (y - other_y) * stretch)
                total += pull
            if total:
                found[i] = (sum_x / total, sum_y / total)
    return _rotate_flat(found)


def _rotate_flat(found: Sequence[Point]) -> list[Point]:
    """Rotate points so that their principal axis is horizontal."""
    count = len(found) or 1
    middle = [sum(place[axis] for place in found) / count for axis in (0, 1)]
    away = [(x - middle[0], y - middle[1]) for x, y in found]
    angle = math.atan2(2 * sum(x * y for x, y in away), sum(x * x - y * y for x, y in away)) / 2
    cos, sin = math.cos(angle), math.sin(angle)
    return [(x * cos + y * sin, y * cos - x * sin) for x, y in away]


def _distances(links: Mapping[NodeId, Sequence[NodeId]]) -> list[list[float]]:
    """Return the number of hops between all pairs of nodes, ignoring the direction of links."""
    names = list(links)
    around: dict[NodeId, dict[NodeId, None]] = {name: {} for name in names}
    for name, others in links.items():
        for other in others:
            around[name][other] = around[other][name] = None
    table = []
    for name in names:
        hops, queue = {name: 0}, deque([name])
        while queue:
            here = queue.popleft()
            for other in around[here]:
                if other not in hops:
                    hops[other] = hops[here] + 1
                    queue.append(other)
        table.append([float(hops.get(other, max(2.0, math.sqrt(len(names))))) for other in names])
    return table
