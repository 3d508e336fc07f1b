"""After a command has timed out, a run's handle comes to agree with the masters, whether or not it took effect."""

import random

import pytest

import agentflow as af
from agentflow.core.control.runs import SETTLED, StateCode
from agentflow.ids import CLIENT

FAULTS = [
    "request lost",
    "reply lost",
    "request late",
    "reply late",
    pytest.param("client paused", marks=pytest.mark.slow),
]


def time_out(sim, fault, command):
    """Let a command time out, and return the error and the function that ends the fault."""
    if fault == "client paused":
        sim.pause(CLIENT)
    for master in sim.masters if fault != "client paused" else ():
        link = (CLIENT, master) if fault.startswith("request") else (master, CLIENT)
        (sim.cut if fault.endswith("lost") else sim.hold)(*link)
    with pytest.raises(af.TimedOut) as caught:
        command()
    repairs = {"lost": sim.heal, "late": sim.release, "paused": lambda: sim.resume(CLIENT)}
    return caught.value, repairs[fault.split()[1]]


def assert_agrees(sim, run):
    tables = sim.plane().runs[run.id]
    counts = {state.name: tables.counts[state] for state in StateCode if state in SETTLED}
    assert (run.done, run.counts) == (tables.done, {**counts, "unsettled": tables.left})


def cancelled_map(sim):
    run = sim.map(abs, range(-20, 0))
    run.cancel()
    return run.wait()


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("read", [af.Run.result, list, lambda run: run.wait().result()])
@pytest.mark.parametrize("fault", FAULTS)
def test_a_read_after_a_retry_has_timed_out_waits_for_its_outcome(sim, fault, read):
    run = cancelled_map(sim)
    _, repair = time_out(sim, fault, run.retry)
    assert not run.done
    with pytest.raises(af.TimedOut, match="whether its retry took effect"):
        run.result(timeout=1)
    assert "whether its retry took effect" in run.explain()
    assert "its retry may have taken effect" in repr(run)
    repair()
    if fault == "request lost":
        with pytest.raises(af.TaskCancelled):
            read(run)
    else:
        assert read(run) == list(range(20, 0, -1))
    assert_agrees(sim, run)


def test_a_request_that_arrives_after_its_outcome_was_settled_has_no_effect(sim):
    run = cancelled_map(sim)
    time_out(sim, "request late", run.retry)
    sim.run_for(3)
    held = sim.pending().query("source == @CLIENT and destination == @sim.leader")
    sim.deliver(held.message.max())
    assert run.wait().counts["CANCELLED"] == 20
    sim.release()
    sim.run_for(30)
    assert_agrees(sim, run)
    assert run.counts["CANCELLED"] == 20


@pytest.mark.parametrize("fault", FAULTS)
def test_a_run_whose_release_timed_out_is_gone_exactly_if_the_masters_forgot_it(sim, fault):
    run = sim.submit(abs, -1).wait()
    time_out(sim, fault, run.release)[1]()
    sim.run_for(5)
    assert (run.id in sim.runs) == (run.id in sim.plane().runs) == (fault == "request lost")
    if fault == "request lost":
        assert run.result() == 1
    else:
        with pytest.raises(af.ObjectLost, match="was released"):
            run.result()


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("waits", [False, True])
@pytest.mark.parametrize("fault", FAULTS)
def test_a_submission_that_timed_out_is_listed_if_it_took_effect_and_can_be_repeated(sim, fault, waits):
    error, repair = time_out(sim, fault, lambda: sim.submit(abs, -1))
    repair()
    if waits:
        sim.run_for(5)
        assert [run.ok for run in sim.runs.values()] == ([] if fault == "request lost" else [True])
    assert sim.submit(abs, -1, idempotency_key=error.key).result() == 1
    assert list(sim.runs) == list(sim.plane().runs) == ["run-1"]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("seed", range(12))
def test_a_handle_agrees_with_the_masters_after_any_series_of_timeouts(seed):
    rng, sim = random.Random(seed), af.Simulation(masters=3, workers=1, seed=seed)
    run = sim.map(abs, range(20), duration=rng.choice([0.5, 2.0]))
    commands = [run.cancel, run.retry, lambda: run.retry(failed_only=False), lambda: run.reprioritize("low")]
    for _ in range(5):
        _, repair = time_out(sim, rng.choice(FAULTS[:4]), rng.choice(commands))
        if rng.random() < 0.3:
            sim.kill(leader := sim.leader)
            sim.restart(leader)
        repair()
        sim.run_for(rng.choice([0, 0.01, 3]))
        sim.run_until(lambda sim: sim.leader)
    sim.run_for(60)
    assert run.done
    assert_agrees(sim, run)
    assert not sim.check().violations()
    assert sim.prove_deterministic(process=False)


def test_a_command_about_a_long_run_waits_longer_unless_its_timeout_is_given(sim):
    sim.partition({CLIENT}, set(sim.masters))
    for options, secs in (({}, 4), ({"commit_timeout": 2}, 2)):
        with pytest.raises(af.TimedOut, match=f"no answer within {secs} s"):
            sim.map(abs, range(20_000), **options)
