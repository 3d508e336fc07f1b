"""`ctx.weights`: the weights of a topology's edges, wherever a node runs."""

from __future__ import annotations

from typing import Any

import networkx
import numpy as np
import pytest

import agentflow as af
from agentflow.core.custom_nodes.topology import checked_topology

ROADS = networkx.Graph([("a", "b", {"weight": 7}), ("a", "c", {"weight": np.float64(2.5)}), ("b", "c")])


class Keeper:
    def on_start(self, ctx: Any) -> None:
        self.weights = ctx.weights

    def on_local(self, msg: Any, ctx: Any) -> None:
        ctx.reply(dict(ctx.weights))


def test_a_simulated_node_reads_its_weights_and_cannot_change_them() -> None:
    sim = af.Simulation(nodes=Keeper, topology=ROADS, seed=1).run_for(1)
    assert repr(sim.node("a").weights) == "{'b': 7, 'c': 2.5}"
    assert sim.again().node("b").weights == {"a": 7, "c": 1}
    with pytest.raises(TypeError):
        sim.node("a").weights["b"] = 0


def test_the_edges_of_a_shape_weigh_one() -> None:
    assert af.Simulation(nodes=3 * [Keeper], topology="line").run_for(1).node("n1").weights == {"n2": 1}


def test_a_live_node_reads_its_weights() -> None:
    with af.Cluster(nodes=Keeper, topology=ROADS) as cluster:
        assert cluster.ask("a", "weights") == {"b": 7, "c": 2.5}


def test_explored_nodes_and_their_counterexample_have_the_weights() -> None:
    def is_light(state: Any) -> bool:
        return all(7 not in answer.values() for asked in state.asked for answer in asked.answers)

    assert af.explore(Keeper, topology=ROADS, do=[("c", 0)], always=is_light).is_complete
    found = af.explore(Keeper, topology=ROADS, do=[("a", 0)], always=is_light)
    assert found.sim.node("a").weights["b"] == 7


def test_the_lightest_of_parallel_edges_counts_and_a_checked_topology_is_stable() -> None:
    checked = checked_topology(networkx.MultiDiGraph([("a", "b", {"weight": 4}), ("a", "b", {"weight": 3})]))
    assert checked == checked_topology(checked) == {"a": {"b": 3}, "b": {}}
