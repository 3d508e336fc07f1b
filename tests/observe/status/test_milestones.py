"""Milestones are what changed the course of a run, told once and in order."""

import pytest

import agentflow as af
from agentflow.observe.status.milestones import milestones
from agentflow.observe.tables.elections import Reign, leaderless, reigns_of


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


@pytest.mark.parametrize(("masters", "paused_secs"), [(3, 0.05), (1, 20)])
def test_a_leader_that_resumes_without_a_successor_leads_again(masters, paused_secs):
    sim = af.Simulation(masters=masters, seed=1).run_for(5)
    leader = sim.leader
    sim.pause(leader)
    sim.run_for(paused_secs).resume(leader)
    (reign,) = reigns_of(sim.run_for(5).trace)
    assert (sim.leader, reign.ended) == (leader, None)
    assert leaderless([reign], sim.now) == [(5, pytest.approx(5 + paused_secs))]


def test_a_leader_that_resumes_after_its_successor_has_won_does_not_lead_again():
    sim = af.Simulation(masters=3, seed=1).run_for(5)
    leader = sim.leader
    sim.pause(leader)
    sim.run_for(10).resume(leader)
    first, second = reigns_of(sim.run_for(5).trace)
    assert leaderless([first, second], sim.now) == [(5, second.started)]
