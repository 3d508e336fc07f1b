"""Network topologies of custom nodes: each node's neighbours, and the weights of its edges.

A topology is the name of a shape, or an adjacency mapping as in networkx. Neighbours depend
only on the topology and the order of the names, so they are the same in every run.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, TypeAlias

from agentflow.errors import InvalidConfig
from agentflow.ids import NodeId

Topology: TypeAlias = str | Mapping[NodeId, Collection[NodeId]]
"""The name of a shape, or the nodes to which each node can send: a tuple, or a dict with the weights of the edges."""

Point: TypeAlias = tuple[float, float]

SHAPES: Final = ("complete", "ring", "line", "star", "tree", "grid")


class Positioned(dict[NodeId, Collection[NodeId]]):
    """An adjacency mapping with the `pos` attributes of its graph. Only pictures read them, and `==` ignores them."""

    positions: Mapping[NodeId, Point]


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
    if isinstance(given, Positioned) or (isinstance(given, str) and given in SHAPES):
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
        edges = found.setdefault(vertex_name(node), {})
        for other in others:
            edge = others[other] if isinstance(others, Mapping) else None
            edges[vertex_name(other)] = (
                min(map(_weight, edge.values())) if edge and is_multigraph else _weight(edge)
            )
        edges.pop(vertex_name(node), None)
    for other in [other for others in found.values() for other in others]:
        found.setdefault(other, {})
    is_weighted = any(weight != 1 for edges in found.values() for weight in edges.values())
    links = {node: edges if is_weighted else tuple(edges) for node, edges in found.items()}
    positions = _positions(given)
    if not positions:
        return links
    positioned = Positioned(links)
    positioned.positions = positions
    return positioned


def _positions(graph: Any) -> dict[NodeId, Point]:
    """Return the first two coordinates of each vertex whose `pos` has them, as numbers or as Graphviz's `"x,y!"`."""
    vertices = getattr(graph, "nodes", None)
    found = {}
    for vertex, attributes in vertices.items() if isinstance(vertices, Mapping) else ():
        given = attributes.get("pos", ())
        try:
            x, y, *_ = map(float, given.strip('"!').split(",") if isinstance(given, str) else given)
        except (TypeError, ValueError):
            continue  # `pos` may mean something else in the user's graph, and the run does not depend on it
        if math.isfinite(x) and math.isfinite(y):
            found[vertex_name(vertex)] = (x, y)
    return found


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


def vertex_name(node: Any) -> NodeId:
    """Return a node's name. networkx labels the nodes of a grid with pairs, which become `0,1`."""
    return ",".join(map(str, node)) if isinstance(node, tuple) else str(node)


def naming_hint(node: Any) -> str:
    """Return the end of an error for a vertex of a graph that was given in place of its name, or else ""."""
    is_vertex = isinstance(node, int | tuple)
    return f"; names are strings, so write {vertex_name(node)!r} for the vertex {node!r}" if is_vertex else ""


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
        hint = next(filter(None, map(naming_hint, odd)), "")
        raise InvalidConfig(
            f"nodes= and topology= must name the same nodes; only one of them has {', '.join(map(repr if hint else str, odd))}{hint}",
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
        width = grid_columns(count)
        beside = [(at - 1, at) for at in numbers if at % width]
        return beside + [(at - width, at) for at in numbers[width:]]
    if shape == "complete":
        return [(one, other) for one in numbers for other in numbers[one + 1 :]]
    closed = [(0, count - 1)] if shape == "ring" and count > 2 else []
    return [(at - 1, at) for at in numbers[1:]] + closed


def grid_columns(count: int) -> int:
    """Return the number of columns of the shape `grid`."""
    return max(1, math.ceil(math.sqrt(count)))
