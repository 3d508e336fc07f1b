"""What masters say to those who run them, in virtual time."""

import io

import pytest

import agentflow as af
from agentflow.monitoring.master_log import MasterLog


@pytest.fixture
def told():
    """Simulate a cluster whose masters tell the log; give it, and what was said since the last look."""
    stream = io.StringIO()
    af.configure_logging(stream=stream)
    sim = af.Simulation(masters=3, workers=2, seed=7)
    sim._backend.deployment.host.observer = MasterLog()

    def news():
        said = [line.split(" ", 2)[2] for line in stream.getvalue().splitlines()]
        stream.seek(0)
        stream.truncate()
        return said

    yield sim, news
    af.configure_logging(level=None)


def test_an_election_is_told_with_its_cause_by_each_master_once(told):
    sim, news = told
    sim.run_until(lambda s: s.leader)
    sim.run_for(5)
    first = sim.leader
    said = news()
    assert f"INFO {first} leads term 1: it heard from no leader for an election timeout" in said
    assert sorted(line for line in said if "follows" in line) == [
        f"INFO {each} follows {first} in term 1" for each in sim.masters if each != first
    ]
    sim.run_for(60)
    assert news() == [], "a quiet cluster says nothing"
    sim.transfer_leadership(next(each for each in sim.masters if each != first))
    sim.run_until(lambda s: s.leader not in (None, first))
    sim.run_for(1)
    said = news()
    assert f"INFO {first} no longer leads term 1: another master began a later term" in said
    assert f"INFO {sim.leader} leads term 2: the previous leader transferred leadership to it" in said


def test_a_master_without_a_majority_says_so_once_a_minute(told):
    sim, news = told
    sim.run_until(lambda s: s.leader)
    sim.run_for(100)
    leader = sim.leader
    others = [each for each in sim.masters if each != leader]
    news()
    for each in others:
        sim.kill(each)
    sim.run_until(lambda s: s.leader is None)
    assert news() == [
        f"WARNING {leader} no longer leads term 1: it heard from no majority of the masters for an election timeout"
    ]
    sim.run_for(120)
    said = news()
    assert 2 <= len(said) <= 3
    assert all("has known no leader for" in line for line in said)


def test_the_leader_tells_of_workers_and_of_what_fails(told):
    sim, news = told
    sim.run_until(lambda s: s.leader and len(s.frames.workers()) == 2)
    sim.run_for(1)
    assert sum("registered: group default" in line for line in news()) == 2
    flow = af.Workflow("etl")
    flow.map(lambda x: 1 / x, [0] * 30 + [1], id="each")
    run = sim.submit(flow)
    sim.run_until(lambda s: run.done)
    said = news()
    failures = [line for line in said if "ZeroDivisionError" in line]
    assert len(failures) == 20
    assert all(line.startswith("WARNING task 'each[") and ", try 1: " in line for line in failures)
    assert said[-1].endswith(": 1 completed, 30 failed; 30 tries failed")
    sim.kill("worker-1")
    sim.run_for(30)
    (lost,) = (line for line in news() if "worker-1" in line)
    assert lost.startswith("WARNING worker worker-1 is lost: no heartbeat for ")


def test_a_log_that_fails_takes_no_master_with_it(told, monkeypatch):
    sim, news = told
    monkeypatch.setattr(MasterLog, "_log_role_change", None)
    sim.run_until(lambda s: s.leader)
    assert sim.leader is not None
    assert "could not be logged" in "\n".join(news())
