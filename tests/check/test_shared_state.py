"""Nodes that live in one process share nothing but messages, and who has them share more is told."""

from __future__ import annotations

import pytest

import agentflow as af

TOLD = "share one 'seen', which is impossible on separate machines: create it in on_start"


class Gossip:
    rounds = {"first": 1}  # noqa: RUF012 - a table that nobody changes

    def on_local(self, msg, ctx):
        self.seen.append(msg)
        ctx.broadcast({"type": "NEWS", "seen": self.seen})
        ctx.reply(self.rounds["first"])

    def on_NEWS(self, msg, source, ctx):
        self.seen += [each for each in msg["seen"] if each not in self.seen]


class OwnList(Gossip):
    def on_start(self, ctx):
        self.seen = []


def of_the_class():
    class Shared(Gossip):
        seen = []  # noqa: RUF012 - that is the mistake

    return Shared


def of_a_default():
    class Shared(Gossip):
        def __init__(self, seen=[]):  # noqa: B006 - that is the mistake
            self.seen = seen

    return Shared


MISTAKES = pytest.mark.parametrize("mistake", [of_the_class, of_a_default])


@MISTAKES
@pytest.mark.parametrize("is_made_by_a_function", [False, True])
def test_a_simulation_names_the_list_that_all_nodes_share(mistake, is_made_by_a_function):
    shared = mistake()
    sim = af.Simulation(seed=1, nodes=3 * [(lambda: shared()) if is_made_by_a_function else shared])
    assert sim.check()
    sim.ask("n1", "hello")
    with pytest.warns(UserWarning, match=TOLD):
        assert sim.check(), "it may be deliberate"


def test_no_exploration_of_nodes_that_share_a_list_is_a_proof():
    found = af.explore(dict.fromkeys("ab", of_the_class()), do=[("a", "hello")])
    assert not found
    assert TOLD in str(found)
    assert found.sim.node("a") is not None


def test_a_live_cluster_names_the_list_too():
    with af.Cluster(nodes=dict.fromkeys("ab", of_the_class())) as cluster:
        cluster.ask("a", "hello")
        with pytest.warns(UserWarning, match=TOLD):
            assert cluster.check()


def test_a_list_of_each_node_and_a_table_that_nobody_changes_are_fine():
    sim = af.Simulation(seed=1, nodes=dict.fromkeys("ab", OwnList))
    sim.ask("a", "hello")
    assert sim.run_for(1).check()
    assert af.explore(dict.fromkeys("ab", OwnList), do=[("a", "hello")]).is_complete
