"""Bellman-Ford finds the distances that networkx finds."""

import math
import random

import pytest

import agentflow as af
from agentflow.labs import algorithms

networkx = pytest.importorskip("networkx")


@pytest.mark.parametrize("seed", range(12))
def test_the_distances_and_parents_are_those_of_shortest_paths(seed):
    graph, rng = networkx.gnp_random_graph(12, 0.25, seed=seed, directed=bool(seed % 2)), random.Random(seed)
    for edge in graph.edges.values():
        edge["weight"] = rng.randint(1, 20)
    algorithm = algorithms.bellman_ford
    sim = af.Simulation(nodes=algorithm.node, topology=graph, rounds=11, properties=algorithm.properties)
    sim.tell("0", "root")
    state = sim.run_for(15).state
    parents, distances = networkx.dijkstra_predecessor_and_distance(graph, 0)
    for number in graph:
        node = state[str(number)]
        assert node.distance == distances.get(number, math.inf)
        assert node.parent in ([str(each) for each in parents.get(number, ())] or [None])
    assert sim.check()
