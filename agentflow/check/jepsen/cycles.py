"""Finds and classifies cycles in a graph of dependencies between transactions (Adya 1999).

The search is linear in the size of the graph. Whether a level's forbidden cycles exist is decided exactly, from strongly
connected components. Only the choice of a short example in each component has a budget.
"""

from __future__ import annotations

from array import array
from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from itertools import count
from typing import Any, Final

WW: Final = "ww"
WR: Final = "wr"
RW: Final = "rw"
REALTIME: Final = "realtime"
ONWARD: Final = "onward"
"""The kind of an edge that leaves a junction. It continues the edge that entered the junction."""

EXAMPLES_EDGES_MAX: Final = 100_000
"""In a larger component with a G0 or G1c, weaker cycles are not sought. Every level that forbids them is violated
already."""

Edge = tuple[int, int, str, Any, Any, Any]
"""Source, target, kind, key, the source's value and the target's value."""


class Graph:
    """Dependencies between transactions, which are numbered from 0.

    Higher numbers are junctions, which connect m transactions to n others with m + n edges.
    """

    def __init__(self, transactions: int) -> None:
        self.transactions = self.size = transactions
        self.edges: list[Edge] = []

    def junction(self) -> int:
        """Add a junction and return its number."""
        self.size += 1
        return self.size - 1


def find_cycles(graph: Graph) -> Iterator[list[Edge]]:
    """Yield a cycle of each class from each component, if the search finds one.

    If there is a G0, a G1c, a cycle without adjacent rw edges, or any cycle, then one of that or an earlier class is found.
    """
    size = graph.size
    components = _components(graph.edges, size)
    flows = _components([edge for each in components for edge in each if edge[2] in (WW, WR)], size)
    for component in _components([edge for each in flows for edge in each if edge[2] == WW], size):
        yield from _Search(graph, component).shortest(component)
    for component in flows:
        yield from _Search(graph, component).shortest([edge for edge in component if edge[2] == WR])
    in_flows = {component[0][0] for component in flows}
    undecided: list[Edge] = []
    for component in components:
        has_flow = any(edge[0] in in_flows for edge in component)
        if has_flow and len(component) > EXAMPLES_EDGES_MAX:
            continue
        search, starts = _Search(graph, component), [edge for edge in component if edge[2] == RW]
        after_flow = {edge[1] for edge in component if edge[2] in (WW, WR)}
        apart = [edge for edge in starts if edge[0] in after_flow]
        found = search.shortest(apart, "G-single") or search.shortest(apart, "G-nonadjacent")
        yield from found
        after_rw = {edge[1] for edge in component if edge[2] in (RW, ONWARD)}
        yield from search.shortest([edge for edge in starts if edge[0] in after_rw], "G2")
        if not (found or has_flow):
            undecided += component
    # The most expensive step, so it is left to the components that snapshot isolation might still allow.
    for component in _components(_without_adjacent_rw(undecided, size), 2 * size):
        search, starts = _Search(graph, component), [edge for edge in component if edge[2] == RW]
        yield from search.shortest(starts, "G-single") or search.shortest(starts)


def find_any_cycles(graph: Graph) -> Iterator[list[Edge]]:
    """Yield one cycle from each component."""
    for component in _components(graph.edges, graph.size):
        # Real time alone has no cycle, so every cycle has one of these edges.
        yield from _Search(graph, component).shortest([edge for edge in component if edge[2] in (WW, WR, RW)])


def classify(cycle: Sequence[Edge]) -> str:
    """Return the name of a cycle's anomaly.

    Examples
    --------
    >>> [classify([(0, 0, kind, None, None, None) for kind in kinds.split()]) for kinds in ("ww wr", "rw wr rw")]
    ['G1c', 'G2']
    """
    kinds = [edge[2] for edge in cycle]
    if RW not in kinds:
        return "G1c" if WR in kinds else "G0"
    if kinds.count(RW) == 1:
        return "G-single"
    return "G2" if any(kinds[at - 1] == kind == RW for at, kind in enumerate(kinds)) else "G-nonadjacent"


def _without_adjacent_rw(edges: Sequence[Edge], size: int) -> list[Edge]:
    """Return a graph of the walks that never take two rw edges in a row.

    Snapshot isolation forbids exactly these cycles (Cerone and Gotsman 2016). An rw edge leads to a copy of its target,
    numbered `size` higher, that has no rw edges of its own.
    """
    copied = {edge[1] for edge in edges if edge[2] in (RW, ONWARD)}
    result: list[Edge] = []
    for edge in edges:
        source, target, kind, key, old, new = edge
        if kind in (RW, ONWARD):
            result.append((source if kind == RW else source + size, target + size, kind, key, old, new))
            continue
        result.append(edge)
        if source in copied:
            result.append((source + size, target, kind, key, old, new))
    return result


def _components(edges: Sequence[Edge], size: int) -> list[list[Edge]]:
    """Return the edges within each strongly connected component, by Tarjan's algorithm without recursion."""
    if not edges:
        return []
    successors: list[list[int]] = [[] for _ in range(size)]
    for edge in edges:
        successors[edge[0]].append(edge[1])
    # `low` is 0 before a node is visited. Once its component is complete, it is above `size` and names the component.
    # An array keeps these numbers in the processor's cache.
    low, clock = array("i", [0]) * size, count(1)
    unassigned: list[int] = []
    for root in range(size):
        if low[root] or not successors[root]:
            continue
        low[root] = next(clock)
        path = [(root, low[root], iter(successors[root]), len(unassigned))]
        while path:
            node, number, rest, height = path[-1]
            for successor in rest:
                if not (reached := low[successor]):
                    low[successor] = next(clock)
                    path.append((successor, low[successor], iter(successors[successor]), len(unassigned)))
                    break
                if reached < low[node]:
                    low[node] = reached
            else:
                path.pop()
                unassigned.append(node)
                if low[node] == number:
                    while len(unassigned) > height:
                        low[unassigned.pop()] = size + number
                elif low[node] < low[path[-1][0]]:
                    low[path[-1][0]] = low[node]
    inside: dict[int, list[Edge]] = defaultdict(list)
    for edge in edges:
        if (component := low[edge[0]]) == low[edge[1]]:
            inside[component].append(edge)
    return list(inside.values())


class _Search:
    """Breadth-first searches for short cycles within one component."""

    def __init__(self, graph: Graph, edges: Sequence[Edge]) -> None:
        self._graph = graph
        self._budget = 500 + len(edges) // 8
        self.leaving: dict[int, list[Edge]] = defaultdict(list)
        for edge in edges:
            self.leaving[edge[0]].append(edge)

    def shortest(self, starts: Sequence[Edge], name: str = "") -> list[list[Edge]]:
        """Return a list of the shortest cycle found that begins with one of `starts`, or an empty list.

        With a `name`, it must be of that class. The first start is always searched to the end, and the others while the
        budget lasts.
        """
        best: list[Edge] = []
        budget = self._budget
        for start in starts:
            walk, work = self._way_back(start, name)
            cycle = _simple(_joined(walk, self._graph.size))
            if cycle and name in ("", classify(cycle)) and (not best or len(cycle) < len(best)):
                best = cycle
            budget -= work
            if len(best) == 2 or budget < 0:
                break
        return [best] if best else []

    def _way_back(self, start: Edge, name: str) -> tuple[list[Edge], int]:
        """Return a closed walk through the fewest transactions, if any, and how many edges were examined."""
        size, transactions = self._graph.size, self._graph.transactions
        allows_rw = name not in ("G-single", "G-nonadjacent")
        reached_by = {start[1]: start}
        queue, work = deque([start[1]]), 1
        while queue and start[0] not in reached_by:
            node = queue.popleft()
            edges = self.leaving[node]
            allows_rw_inside = name == "G-nonadjacent" and reached_by[node][2] not in (RW, ONWARD)
            work += len(edges)
            for edge in edges:
                if (target := edge[1]) not in reached_by and (
                    edge[2] != RW or allows_rw or (allows_rw_inside and target != start[0])
                ):
                    reached_by[target] = edge
                    is_junction = target % size >= transactions
                    (queue.appendleft if is_junction else queue.append)(target)
        walk = [reached_by[start[0]]] if start[0] in reached_by else []
        while walk and walk[-1] is not start:
            walk.append(reached_by[walk[-1][0]])
        return walk[::-1], work


def _joined(walk: Sequence[Edge], size: int) -> list[Edge]:
    """Remove junctions from a walk, and replace copies by their originals."""
    result: list[Edge] = []
    for source, target, kind, key, old, new in walk:
        if kind == ONWARD:
            first = result.pop()
            result.append((first[0], target % size, first[2], first[3], first[4], new))
        else:
            result.append((source % size, target % size, kind, key, old, new))
    return result


def _simple(walk: Sequence[Edge]) -> list[Edge]:
    """Return a cycle within a closed walk, without making two rw edges adjacent."""
    path: list[Edge] = []
    position: dict[int, int] = {}
    for edge in walk:
        position[edge[0]] = len(path)
        path.append(edge)
        if (at := position.get(edge[1])) is not None:
            if edge is walk[-1] or not path[at][2] == edge[2] == RW:
                return path[at:]
            for dropped in path[at:]:
                del position[dropped[0]]
            del path[at:]
    return path
