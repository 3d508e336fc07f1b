"""The panel's replay tells each election step by step, from whatever the trace still has."""

import html
import json
import re

import pytest

import agentflow as af
from agentflow.core.raft.events import Role, RoleChanged
from agentflow.core.record import Record
from agentflow.notebook.live.players.player import PlayerScene
from agentflow.notebook.live.replay import GONE, NO_WINNER, replay
from agentflow.observe.status.election_log import ElectionLog
from agentflow.observe.status.film_script import course
from agentflow.observe.status.spacetime import SpaceTime


@pytest.fixture
def sim():
    return af.Simulation(masters=3, seed=7, network=af.Network(latency_ms=0.05)).run_for(10)


def log_of(sim, since=0.0):
    log = ElectionLog()
    log.read([each for each in sim.records() if each.time >= since])
    return log


def told(log, **which):
    drawn = replay(log, which)["replay"]["svg"]
    steps = json.loads(html.unescape(re.search("data-steps='(.*?)'", drawn)[1]))
    assert min(each["end"] - each["start"] for each in steps) >= 2000
    return [each["text"] for each in steps]


@pytest.mark.parametrize("since", [0, 6], ids=["whole trace", "trimmed trace"])
def test_each_phase_has_a_sentence_and_time_to_read_it(sim, since):
    sim.kill(old := sim.leader)
    new = sim.run_for(10).leader
    [voter] = set(sim.masters) - {old, new}
    assert told(log_of(sim, since), term=2) == [
        f"{old} was killed",
        f"{new} hears from no leader, so its election timer keeps running",
        f"{new} times out and requests pre-votes",
        f"{voter} would vote for {new}",
        f"{new} campaigns for term 2: the candidate requests votes",
        f"{voter} voted for {new}",
        f"{new} is the leader in term 2, with 2 of 3 votes",
    ]


def test_a_term_that_the_trace_has_dropped_says_so(sim):
    assert replay(log_of(sim, 6), {"term": 1})["replay"]["gone"] == GONE


def test_endless_tries_without_a_quorum_are_replayed_once(sim):
    for _ in range(2):
        sim.kill(sim.leader)
        sim.run_for(60)
    log = log_of(sim)
    assert len(log.ended) == 3
    assert told(log, number=log.news)[-1] == NO_WINNER


def test_a_follower_that_is_cut_off_starts_no_replay(sim):
    sim.network.isolate(next(each for each in sim.masters if each != sim.leader))
    assert len(log_of(sim.run_for(60)).ended) == 1


def test_a_split_vote_is_replayed_with_the_term_that_resolves_it():
    sim = af.Simulation(masters=3, seed=1, network=af.Network(latency_ms=5)).run_for(0.01)
    for master in sim.masters:
        sim.timeout(master)
    story = " ".join(told(log_of(sim.run_for(20)), term=1))
    assert re.search("having already voted.*is the leader in term 2", story)


def test_a_click_on_a_term_moves_the_player_to_its_election(sim):
    sim.kill(sim.leader)
    scene = PlayerScene(sim.run_for(10))
    scene.action("election", {"term": 2}).call()
    assert (scene.head.cursor, sim.now) == (10, 20)


def test_a_leader_is_a_follower_from_the_moment_that_it_restarts():
    records = [
        Record(0, 1.0, "a", "role", payload=RoleChanged(Role.LEADER, 2)),
        Record(1, 2.0, "a", "crash", type="kill"),
        Record(2, 3.0, "a", "restart"),
    ]
    shown = course(records, SpaceTime("", 0.0, 4.0)).phases[-1].master
    assert (shown.state, shown.role, shown.term) == ("up", "follower", 2)
