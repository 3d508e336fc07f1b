"""Finds and classifies cycles in a graph of dependencies between transactions (Adya 1999).

The search is linear in the size of the graph. Whether a level's forbidden cycles exist is decided exactly, from strongly
connected components. Only the choice of a short example in each component has a budget.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from typing import Any, Final

WW: Final = "ww"
WR: Final = "wr"
RW: Final = "rw"
REALTIME: Final = "realtime"
ONWARD: Final = "onward"
"""The kind of an edge that leaves a junction. It continues the edge that entered the junction."""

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
    edges = [edge for component in _components(graph.edges, graph.size) for edge in component]
    for name, kind, kinds in (("G0", WW, (WW,)), ("G1c", WR, (WW, WR))):
        for component in _components([edge for edge in edges if edge[2] in kinds], graph.size):
            yield from _shortest(graph, component, [edge for edge in component if edge[2] == kind], name)
    for component in _components(_without_adjacent_rw(edges, graph.size), 2 * graph.size):
        starts = [edge for edge in component if edge[2] == RW]
        single = _shortest(graph, [edge for edge in component if edge[2] != RW], starts, "G-single")
        yield from single or _shortest(graph, component, starts, "G-single", "G-nonadjacent")
    for component in _components(edges, graph.size):
        entered = {edge[1] for edge in component if edge[2] in (RW, ONWARD)}
        yield from _shortest(graph, component, [e for e in component if e[2] == RW and e[0] in entered], "G2")


def find_any_cycles(graph: Graph) -> Iterator[list[Edge]]:
    """Yield one cycle from each component."""
    for component in _components(graph.edges, graph.size):
        # Real time alone has no cycle, so every cycle has one of these edges.
        yield from _shortest(graph, component, [edge for edge in component if edge[2] in (WW, WR, RW)])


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
    low, clock = [0] * size, count(1)
    unassigned: list[int] = []
    for root in range(size):
        if low[root] or not successors[root]:
            continue
        low[root] = next(clock)
        path = [(root, low[root], iter(successors[root]), len(unassigned))]
        while path:
            node, number, rest, height = path[-1]
            for successor in rest:
                if not low[successor]:
                    low[successor] = next(clock)
                    path.append((successor, low[successor], iter(successors[successor]), len(unassigned)))
                    break
                if low[successor] < low[node]:
                    low[node] = low[successor]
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
        if low[edge[0]] == low[edge[1]]:
            inside[low[edge[0]]].append(edge)
    return list(inside.values())


def _shortest(graph: Graph, edges: Sequence[Edge], starts: Sequence[Edge], *names: str) -> list[list[Edge]]:
    """Return the shortest cycle found that leaves by one of `starts` and returns along `edges`, in a list, or none.

    With `names`, it must be of one of those classes. The first start is always searched to the end.
    """
    if not starts:
        return []
    leaving: dict[int, list[Edge]] = defaultdict(list)
    for edge in edges:
        leaving[edge[0]].append(edge)
    best: list[Edge] = []
    budget = 500 + len(edges) // 2
    for start in starts:
        walk, visited = _way_back(start, leaving, lambda node: node % graph.size >= graph.transactions)
        cycle = _simple(_joined(walk, graph.size))
        if cycle and (not names or classify(cycle) in names) and (not best or len(cycle) < len(best)):
            best = cycle
        budget -= visited
        if len(best) == 2 or budget < 0:
            break
    return [best] if best else []


def _way_back(
    start: Edge, leaving: dict[int, list[Edge]], is_junction: Callable[[int], bool]
) -> tuple[list[Edge], int]:
    """Return a closed walk from `start` through the fewest transactions, if any, and how many edges were examined."""
    reached_by = {start[1]: start}
    queue, work = deque([start[1]]), 1
    while queue and start[0] not in reached_by:
        edges = leaving[queue.popleft()]
        work += len(edges)
        for edge in edges:
            if edge[1] not in reached_by:
                reached_by[edge[1]] = edge
                (queue.appendleft if is_junction(edge[1]) else queue.append)(edge[1])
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
