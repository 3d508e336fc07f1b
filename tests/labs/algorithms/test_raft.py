"""The timers and majorities of the textbook Raft are those of the paper's figure 2."""

import pytest

import agentflow as af
from agentflow.labs.algorithms.textbook.raft import Raft


def gaps_between_elections(node):
    sim = af.Simulation(nodes=dict.fromkeys("ab", node), seed=1)
    sim.hold()
    return sim.run_for(2).pending().query("source == 'a'").sent_s.diff().dropna().round(6)


def test_each_election_has_a_new_timeout():
    gaps = gaps_between_elections(Raft)
    assert gaps.nunique() == len(gaps) > 8
    assert gaps.between(0.1, 0.2).all()


def test_a_subclass_can_read_and_fix_the_timeout():
    class Fixed(Raft):
        def on_start(self, ctx):
            super().on_start(ctx)
            assert 0.1 <= self.patience <= 0.2
            self.patience = 0.25

    assert set(gaps_between_elections(Fixed)) == {0.25}


@pytest.mark.parametrize("grants", [True, False])
def test_only_a_granted_vote_restarts_the_timer_of_a_follower(grants):
    class Voter(Raft):
        patience = 0.15

        def knows_enough(self, last):
            return grants

    sim = af.Simulation(nodes=dict.fromkeys("abc", Voter)).run_for(0.1)
    sim.hold(type="VOTE")
    sim.timeout("a")
    assert sim.run_for(0.06).node("b").role == ("follower" if grants else "candidate")


@pytest.mark.parametrize("grants", [True, False])
def test_a_deposed_leader_waits_for_an_election_timeout(grants):
    sim = af.Simulation(nodes=dict.fromkeys("abc", Raft))
    sim.hold(type="APPEND")
    if not grants:
        sim.tell("a", "x")
    sim.timeout("a")
    assert sim.run_for(0.03).node("a").role == "leader"
    sim.timeout("b")
    old = sim.run_for(0.09).node("a")
    assert (old.role, old.stable["term"], old.stable["vote"]) == ("follower", 2, "b" if grants else None)


@pytest.mark.parametrize("names", ["abcd", "abcdef"])
def test_half_of_the_nodes_neither_elect_nor_commit(names):
    sim = af.Simulation(nodes=dict.fromkeys(names, Raft))
    sim.timeout("a")
    sim.run_for(0.05).partition(set(names[::2]), set(names[1::2]))
    sim.tell("a", "x")
    assert sim.run_for(2).node("a").settled == 0
    assert [name for name in names if sim.node(name).role == "leader"] == ["a"]
