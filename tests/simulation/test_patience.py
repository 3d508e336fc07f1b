"""Waiting in virtual time: as long as anything is due, and not for ever."""

import time

import pytest

import agentflow as af

DAY = 86_400.0
CALM = af.RaftConfig(election_timeout_ms=60_000, heartbeat_interval_ms=20_000, replication_timeout_ms=60_000)
SLOW = af.HealthCheckConfig(heartbeat_interval_secs=60, suspect_after_secs=180, offline_after_secs=300)
"""For those who wait for days: a hundred times fewer heartbeats."""


@pytest.fixture
def sim():
    sim = af.Simulation(masters=3, workers=2, seed=1)
    assert sim.run_until(lambda s: s.leader and len(s.plane().workers) == 2)
    return sim


@pytest.fixture
def calm():
    sim = af.Simulation(masters=3, workers=2, seed=1, config=CALM, health=SLOW)
    assert sim.run_until(lambda s: s.leader and len(s.plane().workers) == 2)
    return sim


def boom():
    raise ValueError("boom")


@pytest.mark.slow
def test_tasks_that_take_days_are_waited_for(calm):
    flow = af.Workflow("slow")
    flow.add(abs, flow.add(abs, -7, duration=2 * DAY), id="last", duration=3 * DAY)
    began = calm.now
    assert calm.submit(flow).wait().result("last") == 7
    assert calm.now - began == pytest.approx(5 * DAY, abs=60)


@pytest.mark.slow
def test_a_back_off_of_days_is_waited_for(calm):
    run = calm.submit(boom, retries=1, backoff=af.Backoff(base_secs=DAY, max_secs=2 * DAY))
    run.wait()
    assert len(run.frames.attempts()) == 2
    assert calm.now > DAY


@pytest.mark.slow
def test_help_that_is_scripted_for_later_is_waited_for(sim):
    sim.at(sim.now + 7200, lambda s: s.add_worker("gpu"))
    assert sim.submit(int, group="gpu").wait().ok


@pytest.mark.slow
def test_what_can_never_happen_is_given_up_and_the_reason_said(sim):
    run = sim.submit(int, group="gpu")
    began = sim.now
    with pytest.raises(
        af.TimedOut, match=r"run-1 will not finish all its tasks: 1 of 1 tasks is left"
    ) as caught:
        run.wait()
    assert caught.value.run == run.id
    assert "no worker of group 'gpu'" in str(caught.value)
    assert sim.now - began < 3600
    for wait in (run.result, run.results, lambda: list(run.as_completed())):
        with pytest.raises(af.TimedOut, match="no event is left"):
            wait()


def test_a_load_that_goes_on_for_ever_keeps_nobody_waiting(sim):
    sim.load(af.KeyValueLoad(every=(10, 100)))
    with pytest.raises(af.TimedOut, match="no worker of group 'gpu'"):
        sim.submit(int, group="gpu").wait()
    assert sim.now < 3600


def test_a_run_without_a_majority_is_given_up(calm):
    run = calm.submit(int, duration=5000)
    calm.run_for(1)
    for master in calm.masters:
        if master != calm.leader:
            calm.kill(master)
    with pytest.raises(af.TimedOut, match="1 of 3 masters is up, and a majority needs 2"):
        run.wait()
    assert calm.now > 5000, "the task's end was still due"


def test_a_timeout_that_passes_says_why(sim):
    run = sim.submit(int, duration=50)
    with pytest.raises(
        af.TimedOut, match=r"within 10 s: 1 of 1 tasks is left, and the run continues\. 'int' is running on"
    ):
        run.wait(10)
    assert run.wait().ok


# --- tasks that sleep -------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_task_that_sleeps_takes_virtual_time_and_no_real_time(calm):
    flow = af.Workflow("sleepers")
    long = flow.add(time.sleep, DAY, id="long")
    how_long = flow.add(lambda: 50.0, after=[long], duration=0)
    flow.add(time.sleep, how_long, id="told", duration=1)
    flow.add(time.sleep, "no number", id="wrong", retries=0)
    took = time.process_time()
    run = calm.submit(flow).wait()
    assert time.process_time() - took < 60
    rows = run.frames.attempts().set_index("task")
    assert rows.run_s["long"] == pytest.approx(DAY)
    assert rows.run_s["told"] == pytest.approx(50.0)
    assert rows.error["wrong"].startswith("TypeError")
    assert run.result("long") is None


@pytest.mark.parametrize("scale", [1.0, 0.01, pytest.param(3, marks=pytest.mark.slow)])
def test_a_recorded_workflow_takes_its_seconds_times_the_scale(sim, scale):
    tasks = [{"id": f"t{i}", "parents": [f"t{i - 1}"] if i else []} for i in range(5)]
    recorded = [{"id": f"t{i}", "runtimeInSeconds": 100.0 * i} for i in range(5)]
    trace = {"workflow": {"specification": {"tasks": tasks}, "execution": {"tasks": recorded}}}
    run = sim.submit(af.Workflow.from_wfformat(trace, scale=scale)).wait()
    rows = run.frames.attempts().set_index("task")
    assert list(rows.run_s) == pytest.approx([100.0 * i * scale for i in range(5)])
    assert run.flow.tasks["t4"].estimated_duration_secs == 400.0


def test_going_back_and_on_again_gives_the_same_end(sim):
    run = sim.submit(time.sleep, 500)
    sim.run_for(100)
    here = sim.now
    run.wait()
    end = sim.now
    sim.rewind(to=here)
    sim.run_until(lambda s: s.now >= end)
    assert sim.frames.attempts().finished_s.tolist() == [pytest.approx(here + 400, abs=1)]


def test_work_can_be_handed_over_before_the_first_election_whatever_it_takes():
    for seed in range(5):
        sim = af.Simulation(masters=3, workers=2, seed=seed, config=af.RaftConfig())
        run = sim.submit(abs, -7)
        assert sim.now > 0
        assert run.result() == 7
        assert sim.request("c", "set", "x", 1).done is False


def test_without_a_majority_it_is_refused_after_an_election_would_have_ended():
    sim = af.Simulation(masters=3, workers=2, seed=1, config=af.RaftConfig())
    sim.kill("master-1")
    sim.kill("master-2")
    with pytest.raises(af.NoQuorum):
        sim.submit(abs, -7)
    assert 5.0 <= sim.now <= 10.0
