"""Milestones are what changed the course of a run, told once and in order."""

import pytest

import agentflow as af
from agentflow.observe.status import Reign
from agentflow.observe.status.milestones import leaderless, milestones


@pytest.mark.parametrize(
    ("reigns", "now", "closed", "gaps"),
    [
        ((), 5.0, False, []),
        ((Reign(1, "a", 0.1),), 5.0, False, []),
        ((Reign(1, "a", 0.1, 1.0),), 5.0, False, [(1.0, 5.0)]),
        ((Reign(1, "a", 0.1, 1.0),), 5.0, True, []),
        ((Reign(1, "a", 0.1, 1.0), Reign(2, "b", 1.0)), 5.0, False, []),
    ],
)
def test_leaderless_times_lie_between_two_reigns_and_after_the_last(reigns, now, closed, gaps):
    assert leaderless(reigns, now, closed) == gaps


def test_a_killed_leader_a_vacancy_and_its_successor_are_told_in_order():
    sim = af.Simulation(masters=3, seed=7)
    sim.run_until(lambda s: s.leader)
    first = sim.leader
    sim.kill(first)
    sim.run_until(lambda s: s.leader)
    sim.restart(first)
    found = milestones(sim.records(), sim.now)
    assert [each.sentence for each in found] == [
        f"{first} won term 1",
        f"{first} was killed",
        "no leader",
        f"{sim.leader} won term 2",
        f"{first} restarted",
    ]
    assert found[2].ended == found[3].time


def test_time_without_a_leader_has_no_end_while_it_lasts():
    sim = af.Simulation(masters=3, seed=7)
    sim.run_until(lambda s: s.leader)
    sim.kill(sim.leader)
    sim.run_for(0.5)
    assert milestones(sim.records(), sim.now)[-1].ended is None
