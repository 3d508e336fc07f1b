"""The explanation of a stopped run names what stops it, and has no advice on its speed."""

import pytest

import agentflow as af
from agentflow.cluster.runs.run import progress_of
from agentflow.observe.status.run_time.standstill import standstill_of
from agentflow.observe.waiting.advice import halving_option

MASTERS = ("master-1", "master-2", "master-3")


def short_of_slots(**last):
    """Return a run that is advised more slots. Its calls take 20 s, and then come two with these options."""
    sim, flow = af.Simulation(masters=3, workers=1, seed=1).run_for(5), af.Workflow("job")
    first = [flow.add(int, duration=2) for _ in range(40)]
    for _ in range(2):
        flow.add(int, "x", after=first, **last)
    run = sim.submit(flow)
    sim.run_for(15)
    assert "max_tasks=16" in halving_option(progress_of(run), waited_s=15)
    assert not standstill_of(progress_of(run).backend, run.id)
    return sim, run


def assert_stopped(run, awaited, way_out):
    said = run.explain()
    assert f"The run is waiting for {awaited}" in said
    assert way_out in said
    assert "would" not in said
    assert "adds slots" not in said
    assert not halving_option(progress_of(run), waited_s=15)
    assert standstill_of(progress_of(run).backend, run.id)


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("fault", "nodes", "awaited", "way_out"),
    [
        ("kill", MASTERS[:2], "a leader", "cluster.restart("),
        ("pause", MASTERS[1:], "a leader", "cluster.resume("),
        ("kill", ["worker-1"], "worker-1, which does not respond", "cluster.restart('worker-1')"),
        ("pause", ["worker-1"], "worker-1, which does not respond", "cluster.resume('worker-1')"),
        ("drain", ["worker-1"], "a worker", "cluster.resume('worker-1')"),
    ],
)
def test_a_fault_replaces_the_advice(fault, nodes, awaited, way_out):
    sim, run = short_of_slots()
    for node in nodes:
        getattr(sim, fault)(node)
    sim.run_for(2)
    assert_stopped(run, awaited, way_out)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("options", "awaited", "way_out"),
    [
        ({"resources": {"gpu": 1}}, "gpu=1", "gpu_count=1"),
        ({"group": "api"}, "a worker of group 'api'", "add_worker('api')"),
        ({"locks": ["table"]}, "the lock table", "force_release"),
        ({"retries": 1, "backoff": af.Backoff(base_secs=60)}, "the next attempt", "ValueError"),
    ],
)
def test_what_the_last_tasks_lack_replaces_the_advice(options, awaited, way_out):
    sim, run = short_of_slots(**options)
    sim.submit(int, locks=["table"], duration=100, priority="urgent")
    sim.run_for(10)
    assert_stopped(run, awaited, way_out)


def test_a_leader_without_its_majority_stops_the_advice_at_once():
    sim, run = short_of_slots()
    for follower in set(MASTERS) - {sim.leader}:
        sim.kill(follower)
    assert_stopped(run, "a majority of the masters", "")


def test_a_priority_is_not_advised_behind_a_run_whose_worker_is_paused():
    sim, _ = short_of_slots()
    run = sim.map(abs, range(4))
    sim.run_for(2)
    assert "urgent" in run.explain()
    sim.pause("worker-1")
    assert_stopped(run, "a worker that responds", "")


def test_the_advice_returns_when_the_run_goes_on():
    sim, run = short_of_slots()
    sim.pause("worker-1")
    sim.run_for(1)
    sim.resume("worker-1")
    assert "max_tasks=16" in run.explain()
