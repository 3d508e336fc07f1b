"""Workers time calls from their start, and the leader does it for workers that are silent."""

import random
import time

import pytest

import agentflow as af
from agentflow.backends.worker_spec import WorkerSpec
from agentflow.core.control.commands import AttemptState

HEALTH = af.HealthCheckConfig(heartbeat_interval_secs=0.2, suspect_after_secs=0.6, offline_after_secs=30)


def simulation(seed=0):
    sim = af.Simulation(masters=3, workers=0, seed=seed, health=HEALTH, config=af.RaftConfig.fast())
    sim._backend.deployment.add_worker(WorkerSpec(max_tasks=2, executor="threads"))
    return sim.run_for(2)


@pytest.mark.parametrize("seed", range(4))
def test_exactly_the_slow_calls_of_batches_time_out_although_nodes_are_killed(seed):
    sim, rng, flow = simulation(seed), random.Random(seed), af.Workflow("mixed")
    slow = set(rng.sample(range(150), 4))
    for i in range(150):
        # The estimate is the same for all, so that the slow calls do not start first.
        flow.add(time.sleep, 5 if i in slow else 0.02, id=str(i), timeout=0.05, retries=1)
    run = sim.submit(flow)
    for victim in rng.sample([sim.leader, "worker-1"], 2):
        sim.run_for(rng.uniform(0.1, 0.6)).kill(victim)
        sim.run_for(0.2).restart(victim)
    assert {int(each) for each in run.results(errors="skip")} == set(range(150)) - slow
    rows = sim.plane().runs[run.id].history
    late = [row for row in rows if row.state is AttemptState.TIMED_OUT]
    assert sorted(row.task for row in late) == sorted([*slow, *slow])
    assert [row.finished - row.started for row in late] == pytest.approx([0.05] * 8)
    assert any(row.batch and row.started - row.assigned > 0.05 for row in rows)
    assert sim.check()


@pytest.mark.parametrize("leader_dies", [False, True])
@pytest.mark.parametrize("fault", ["pause", "isolate"])
def test_a_call_on_a_silent_worker_times_out_before_the_worker_is_declared_dead(fault, leader_dies):
    sim = simulation()
    run = sim.submit(abs, 1, duration=60, timeout=2)
    sim.run_for(0.5)
    (sim.pause if fault == "pause" else sim.network.isolate)("worker-1")
    if leader_dies:
        sim.kill(sim.leader)
    with pytest.raises(af.TaskFailed, match="TimedOut: no result within its timeout of 2 s"):
        run.result(timeout=4)


def test_a_silence_shorter_than_the_timeout_does_not_fail_a_call_that_ended_in_time():
    sim = simulation()
    run = sim.submit(abs, -1, duration=1.9, timeout=2)
    sim.run_for(1.5).network.isolate("worker-1")
    sim.run_for(1.0).heal()
    assert run.result() == 1


def test_the_leader_forgets_when_it_sent_attempts_that_were_cancelled():
    sim = simulation()
    run = sim.map(abs, range(2), duration=60)
    lead = sim.run_for(0.5)._backend.masters_up()[sim.leader].lead
    assert len(lead._sent) == 2
    run.cancel()
    assert not lead._sent
