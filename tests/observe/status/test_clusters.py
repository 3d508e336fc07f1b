"""A status says what is true of each node at that instant."""

import pytest

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.observe.status import cluster_status


@pytest.fixture
def sim():
    sim = af.Simulation(masters=3, workers=2, seed=1, config=af.RaftConfig.fast())
    assert sim.run_until(lambda s: s.leader and len(s.plane().workers) == 2)
    return sim


def workers_of(sim):
    return {worker.id: worker.status for worker in cluster_status(backend_of(sim)).workers}


def test_a_killed_worker_is_down_also_when_the_masters_have_missed_it(sim):
    sim.kill("worker-1")
    assert workers_of(sim) == {"worker-1": "DOWN", "worker-2": "ACTIVE"}
    sim.run_until(lambda s: not s.plane().workers["worker-1"].alive)
    assert workers_of(sim) == {"worker-1": "DOWN", "worker-2": "ACTIVE"}
    sim.restart("worker-1")
    sim.run_for(5)
    assert workers_of(sim) == {"worker-1": "ACTIVE", "worker-2": "ACTIVE"}


def test_a_worker_that_the_masters_do_not_know_yet_is_listed():
    sim = af.Simulation(masters=1, workers=2, seed=1)
    sim.kill("worker-2")
    assert workers_of(sim) == {"worker-1": "STARTING", "worker-2": "DOWN"}


def test_what_only_a_master_could_tell_of_a_worker_is_unknown_while_all_are_down():
    sim = af.Simulation(masters=1, workers=1, seed=1)
    sim.run_until(lambda s: s.plane().workers)
    sim.kill("master-1")
    assert [worker.status for worker in cluster_status(backend_of(sim)).workers] == ["UNKNOWN"]


def test_who_cannot_reach_most_of_the_others_is_cut_off(sim):
    (other, *_) = [master for master in sim.masters if master != sim.leader]
    assert cluster_status(backend_of(sim)).cut_off == ()
    sim.network.isolate(other)
    assert cluster_status(backend_of(sim)).cut_off == (other,)
    sim.heal()
    old = sim.leader
    sim.network.isolate(old)
    assert cluster_status(backend_of(sim)).cut_off == (old,), "a leader too"
    sim.kill(old)
    assert cluster_status(backend_of(sim)).cut_off == (), "what is down is not cut off"


@pytest.mark.parametrize(
    ("options", "cause", "alerts"),
    [
        ({}, "full", 0),
        ({"max_running": 1}, "max_running", 0),
        ({"rate_limit": "1/min"}, "rate_limit", 0),
        ({"group": "gpu"}, "no_group", 1),
    ],
)
def test_a_backlog_is_an_alert_only_if_it_cannot_clear_by_itself(sim, options, cause, alerts):
    flow = af.Workflow("backlog")
    flow.map(abs, range(100), duration=60, **options)
    run = sim.submit(flow)
    sim.run_for(7)
    assert not run.done
    assert sim.diagnose().cause == cause
    assert len(cluster_status(backend_of(sim)).alerts) == alerts


@pytest.mark.parametrize(("secs", "alerts"), [(0.6, 0), (2.5, 0), (4.0, 1)])
def test_only_a_stall_of_several_seconds_is_an_alert(sim, secs, alerts):
    backend_of(sim).deployment.host.stall(secs)
    assert sim.diagnose().causes == ("stalled",)
    assert len(cluster_status(backend_of(sim)).alerts) == alerts
