"""The causal and the eventual store keep their consistency models under random requests, and no stronger ones."""

import random

import pytest

import agentflow as af
from agentflow.labs import algorithms

CAUSAL, EVENTUAL = algorithms.causal_store, algorithms.eventual_store


def busy(store, seed, **faults):
    """Return a run in which the users of four replicas read and write two keys, and the replicas then settle."""
    rng = random.Random(seed)
    network = af.Network(latency_ms=(1, 300), reorder=0.5, duplicate=0.1, **faults)
    sim = af.Simulation(nodes=dict.fromkeys("abcd", store.node), seed=seed, network=network)
    for value in range(60):
        key = rng.choice("xy")
        sim.ask(rng.choice("abcd"), rng.choice([("read", key), ("write", key, value)]))
        sim.run_for(rng.uniform(0, 0.05))
    return sim.run_for(11)


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("seed", [0, 16, 106])
@pytest.mark.parametrize(
    ("store", "faults"), [(CAUSAL, {}), (EVENTUAL, {"loss": 0.2})], ids=["causal", "eventual"]
)
def test_a_store_keeps_its_properties_under_random_requests(store, faults, seed):
    verdict = busy(store, seed, **faults).check(*store.properties)
    assert verdict, verdict.explanation


@pytest.mark.parametrize(
    ("store", "stronger"), [(CAUSAL, "sequential"), (EVENTUAL, "causal+")], ids=["causal", "eventual"]
)
def test_a_store_lacks_the_next_stronger_model(store, stronger):
    do = [
        [("a", ("write", "x", 1)), ("a", ("write", "y", 2)), ("a", ("read", "z"))],
        [("b", ("write", "z", 3)), ("b", ("read", "y")), ("b", ("read", "x"))],
    ]
    assert not af.explore(store.nodes, do, [af.consistent(stronger)], timeouts=1)


def test_the_causal_store_waits_for_a_dependency_even_if_it_has_a_newer_version_of_that_key():
    sim = af.Simulation(nodes=CAUSAL.nodes)
    sim.partition({"a"}, {"c"})
    sim.ask("a", ("write", "photo", "cat"))
    sim.ask("c", ("write", "photo", "dog"))
    sim.heal()
    sim.ask("a", ("write", "album", "pets"))
    sim.run_for(1)
    assert [sim.ask(name, ("read", "album")) for name in "bc"] == ["pets", None]


def test_the_eventual_store_keeps_siblings_after_a_partition_until_a_write_replaces_both():
    sim = af.Simulation(nodes=EVENTUAL.nodes)
    sim.partition({"a", "b"}, {"c"})
    sim.ask("a", ("write", "photo", "cat"))
    sim.ask("c", ("write", "photo", "dog"))
    sim.run_for(5).heal()
    sim.run_for(5)
    for name in "abc":
        assert sim.node(name).versions == {"photo": [((0, 0, 1), "dog"), ((1, 0, 0), "cat")]}
        assert sim.ask(name, ("read", "photo")) == "cat"
    sim.ask("b", ("write", "photo", "both"))
    sim.run_for(5)
    for name in "abc":
        assert sim.node(name).versions == {"photo": [((1, 1, 1), "both")]}
