"""The order of a graph's tasks, judged by the peak number of live values beside that of `dask.order`."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentflow.core.scheduling.memory_order import memory_order


class Graph(list):
    """For each task, the positions of its inputs."""

    def add(self, *inputs):
        self.append(tuple(dict.fromkeys(inputs)))
        return len(self) - 1

    def sources(self, count):
        return [self.add() for _ in range(count)]

    def map(self, *columns):
        return [self.add(*row) for row in zip(*columns, strict=True)]

    def reduce(self, level, width=4):
        while len(level) > 1:
            level = [self.add(*level[i : i + width]) for i in range(0, len(level), width)]
        return level[0]

    def overlap(self, level, reach=1):
        return [self.add(*level[max(0, i - reach) : i + reach + 1]) for i in range(len(level))]

    def shuffled(self, rng):
        """The same graph with its tasks, and the inputs of each, in another order."""
        place = rng.sample(range(len(self)), len(self))
        rows = {
            place[i]: tuple(place[each] for each in rng.sample(row, len(row))) for i, row in enumerate(self)
        }
        return [rows[i] for i in range(len(self))]


def fold(g, n, rng):
    total = g.add()
    for each in g.sources(n):
        total = g.add(total, each)


def two_reductions(g, n, rng):
    sources = g.sources(n)
    g.reduce(g.map(sources)), g.reduce(g.map(sources))


def centered(g, n, rng):
    sources = g.sources(n)
    g.reduce(g.map(sources, [g.reduce(g.map(sources))] * n))


def shuffle(g, n, rng):
    parts = [g.map([each] * int(n**0.5)) for each in g.sources(int(n**0.5))]
    g.reduce(g.map(*parts), 2)


def stencil(g, n, rng):
    side = range(int(n**0.5))
    cells = {(i, j): g.add() for i in side for j in side}
    around = [(0, 0), (-1, 0), (1, 0), (0, -1), (0, 1)]
    g.reduce([g.add(*[cells[i + a, j + b] for a, b in around if (i + a, j + b) in cells]) for i, j in cells])


def layers(g, n, rng):
    layer = g.sources(n // 5)
    for _ in range(10):
        layer = [g.add(*rng.sample(layer, 2)) for _ in layer]


def random_graph(g, n, rng):
    for i in range(2 * n):
        g.add(*rng.sample(range(max(0, i - 20), i), min(i, rng.choice([0, 1, 1, 2, 3]))))


def random_tree(g, n, rng):
    level = g.sources(n)
    while len(level) > 1:
        rng.shuffle(level)
        width = rng.choice([1, 2, 2, 3])
        level = [*level[width:], g.add(*level[:width])]


BOUNDED = {
    "chains": lambda g, n, rng: g.map(g.map(g.sources(n))),
    "pairs": lambda g, n, rng: g.map(g.map(g.sources(n), g.sources(n))),
    "neighbors": lambda g, n, rng: g.map(g.overlap(g.sources(n))),
    "fold": fold,
}
"""Shapes whose need for memory does not grow with their size."""

SHAPES = {
    **BOUNDED,
    "tree": lambda g, n, rng: g.reduce(g.sources(n), 2),
    "three overlaps": lambda g, n, rng: g.reduce(g.overlap(g.overlap(g.overlap(g.sources(n))))),
    "wide overlap": lambda g, n, rng: g.reduce(g.overlap(g.sources(n), 3)),
    "shared input": lambda g, n, rng: g.reduce(g.map(g.map(g.sources(n)), [g.add()] * n)),
    "diamonds": lambda g, n, rng: g.reduce([g.add(g.add(each), g.add(each)) for each in g.sources(n)]),
    **{
        each.__name__: each
        for each in (two_reductions, centered, shuffle, stencil, layers, random_graph, random_tree)
    },
}


def peak(graph, order):
    """Run the tasks in an order, which must respect the graph; return the most values that were alive at once."""
    assert sorted(order) == list(range(len(graph)))
    readers = [0] * len(graph)
    for inputs in graph:
        for each in inputs:
            readers[each] += 1
    live, most = set(), 0
    for task in order:
        assert live.issuperset(graph[task])
        live.add(task)
        most = max(most, len(live))
        for each in graph[task]:
            readers[each] -= 1
        live -= {each for each in (task, *graph[task]) if not readers[each]}
    return most


def dask_order(graph):
    order = pytest.importorskip("dask.order").order
    # Dask breaks ties by the order of sets, so keys with a string in them would make it depend on the hash seed.
    places = order({(0, task): (max, *[(0, each) for each in inputs]) for task, inputs in enumerate(graph)})
    return [task for _, task in sorted(places, key=places.get)]


def make(shape, size):
    graph = Graph()
    SHAPES[shape](graph, size, random.Random(size))
    return graph


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("shape", SHAPES)
def test_it_keeps_about_as_few_values_alive_as_dask(shape):
    for size in (30, 300):
        built = make(shape, size)
        for graph in (built, built.shuffled(random.Random(size))):
            assert peak(graph, memory_order(graph)) <= 1.25 * peak(graph, dask_order(graph)) + 1


@pytest.mark.parametrize("shape", BOUNDED)
def test_ten_times_the_partitions_keep_no_more_values_alive(shape):
    small, large = make(shape, 30), make(shape, 300)
    assert peak(large, memory_order(large)) == peak(small, memory_order(small)) <= 4


@given(st.lists(st.lists(st.integers(0, 1000), max_size=4), max_size=40), st.randoms(use_true_random=False))
def test_every_task_comes_once_and_after_its_inputs(rows, rng):
    built = Graph()
    for row in rows:
        built.add(*[each % len(built) for each in row if built])
    graph = built.shuffled(rng)
    assert peak(graph, memory_order(graph)) <= len(graph)


def test_a_long_chain_needs_no_recursion():
    assert memory_order([(), *[(i,) for i in range(20_000)]]) == list(range(20_001))
