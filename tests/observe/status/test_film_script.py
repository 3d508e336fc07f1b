"""The course of a run ends where the run is: with the roles and logs that its masters have."""

import pytest

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.observe.status import published
from agentflow.observe.status.film_script import course
from agentflow.observe.status.spacetime import spacetime


@pytest.fixture(scope="module")
def sim():
    """A leader that is killed with an entry of its own on its disk, and comes back."""
    sim = af.Simulation(masters=3, seed=7)
    sim.run_until(lambda s: s.leader)
    first = sim.leader
    sim.client("c").set("x", 1)
    sim.partition({first}, set(sim.masters) - {first})
    sim.request("c", "set", "x", 2)
    sim.run_until(lambda s: s.leader and s.leader != first)
    sim.heal()
    sim.run_for(0.1)
    sim.kill(first)
    sim.run_for(1)
    sim.restart(first)
    sim.client("c").set("x", 3)
    sim.run_for(1)
    return sim


def follow(sim, **options):
    return course(sim.records(), spacetime(sim.records(), sim.now, **options))


def test_logs_end_as_the_masters_have_them(sim):
    held = {(h.master, h.index, h.term, h.committed) for h in follow(sim).held if h.end.time > sim.now}
    frame = sim.frames.log()
    assert held == set(zip(frame.node, frame["index"], frame.term, frame.committed, strict=True))


def test_roles_end_as_the_masters_have_them(sim):
    last = {phase.master.id: phase.master for phase in follow(sim).phases if phase.end.time > sim.now}
    assert {name: (each.role, each.term) for name, each in last.items()} == {
        master.id: (master.role, master.term) for master in published(backend_of(sim)).masters
    }


def test_a_stretch_begins_with_what_was_before(sim):
    late = follow(sim, start=sim.now - 0.5)
    assert {phase.master.id for phase in late.phases} == set(sim.masters)
    assert late.held
    assert all(each.time >= sim.now - 0.5 for each in late.lines)


def test_what_happened_is_told_in_order(sim):
    told = [each.text.split(";")[0] for each in follow(sim).lines]
    expected = [
        "master-1 is the leader in term 1, with 2 of 3 votes",
        "master-1 is cut off",
        "the network is healed",
        "master-1 was killed",
        "master-1 restarted",
    ]
    assert [words for words in told if words in expected] == expected
