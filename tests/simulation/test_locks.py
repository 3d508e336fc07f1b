"""Locks in virtual time behave like those of a database, and are replayed like everything else."""

import asyncio
import time

import pytest

import agentflow as af
from agentflow.simulation.lock_load import LockLoad
from agentflow.simulation.locks import VirtualLocks


@pytest.fixture
def sim():
    return af.Simulation(masters=1, workers=2, seed=3).run_for(5)


def token(*_):
    af.current_task().ensure_held()
    return af.current_task().token


def assert_replays(sim):
    digest = sim.trace.digest()
    assert sim.rewind(sim.mark()).trace.digest() == digest
    assert sim.check()


def test_tasks_of_one_lock_take_turns_and_renew_it(sim):
    assert sim.map(token, range(3), locks="etl", duration=25).result() == [1, 2, 3]
    assert sim.now > 75
    assert sim.frames.locks().empty


def test_a_forced_release_fails_the_holder_and_the_waiter_goes_on(sim):
    stuck, waiter = sim.submit(token, locks="etl", duration=3600), sim.submit(token, locks="etl")
    before = sim.run_for(5).mark()
    assert [sim.force_release(key, "it hangs") for key in ("typo", "etl", "etl")] == [False, True, False]
    assert waiter.result(timeout=5) == 3
    assert_replays(sim)
    with pytest.raises(af.TaskFailed, match=r"released by force \(it hangs\)"):
        stuck.result()
    assert sim.rewind(before).frames.locks().token.tolist() == [1]
    assert not stuck.done


@pytest.mark.parametrize("fault", ["pause", "kill"])
def test_the_lease_of_a_failed_worker_runs_out_before_the_next_is_granted(sim, fault):
    run = sim.submit(token, locks="etl", duration=30)
    (lease,) = sim.run_for(5).lock_rows()
    getattr(sim, fault)(lease.owner)
    assert sim.run_for(lease.remaining_s - 0.01).lock_rows()[0].token == 1
    assert run.result() == 2
    assert_replays(sim)


def test_a_cancelled_task_releases_its_locks(sim):
    run = sim.submit(token, locks=["a", "b"], duration=30)
    assert len(sim.run_for(1).lock_rows()) == 2
    run.cancel()
    assert not sim.run_for(1).lock_rows()


def test_a_cell_waits_in_virtual_time_and_the_script_repeats_it(sim):
    sim.submit(time.sleep, 8, locks="a b")
    sim.run_for(1)
    with pytest.raises(af.LockHeld, match="held by sleep of run-1"), sim.lock("a b", max_duration=2):
        pass
    with sim.lock("a b", {"why": 1}, max_duration=None) as held:
        assert (held.token, sim.run_for(30).frames.locks().metadata[0]) == (2, {"why": 1})
    reasons = []
    with pytest.raises(af.LockLost), sim.lock("a b", on_lost=reasons.append):
        sim.force_release("a b")
    assert_replays(sim.run_for(1))
    assert reasons == ["it was released by force"]
    scope = {"sleep": time.sleep, "time": time}
    exec(sim.script(), scope)
    assert scope["sim"].trace.digest() == sim.trace.digest()


def test_permits_that_are_kept_limit_the_rate(sim):
    starts = []
    for _ in range(5):
        with sim.lock("api", holders=2, keep_secs=20, max_duration=None):
            starts.append(sim.now)
    assert starts == [5, 5, 25, 25, 45]


def test_waiting_for_a_task_that_needs_the_cells_own_lock_ends(sim):
    with sim.lock("etl"), pytest.raises(af.TimedOut, match="etl"):
        sim.submit(token, locks="etl").result()


def test_an_agent_that_loses_its_lock_is_cancelled_and_the_next_takes_over(sim):
    async def write(message):
        try:
            async with sim.lock("etl", max_duration=None) as held:
                await asyncio.sleep(20)
        except af.LockLost as lost:
            return lost.reason
        return held.token

    boss, calls = sim.agent("boss"), []
    for name in "ann", "ben":
        sim.agent(name).on("task_request")(write)
        calls.append(boss.request(name, {}, timeout_ms=60_000))
        sim.run_for(1)
    assert sim.frames.locks().owner[0] == "ann"
    assert sim.force_release("etl")
    assert [each.result() for each in calls] == ["it was released by force", 3]
    assert_replays(sim)


def test_a_task_is_told_to_declare_its_lock(sim):
    def take():
        with sim.lock("etl"):
            pass

    with pytest.raises(af.TaskFailed, match=r"declare it with locks=\['etl'\]"):
        sim.submit(take).result()


def test_the_fuzzers_load_finds_a_holder_that_is_not_fenced(monkeypatch):
    def loaded():
        sim = af.Simulation(masters=1, workers=2, seed=1)
        sim.load(LockLoad(until=40))
        return sim.run_for(45)

    assert_replays(loaded())
    monkeypatch.setattr(VirtualLocks, "_fail", lambda self, lost: None)
    assert [each.promise for each in loaded().check().violations()] == [
        "a holder that lost its lock is fenced"
    ]
