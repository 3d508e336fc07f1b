"""One account says how many tasks wait and why, now and afterwards."""

import threading
from collections import Counter

import msgspec
import pytest
from polling import SOON, until

import agentflow as af
from agentflow.backends.waiting import Account, Reason
from agentflow.backends.waiting.stretches import MAX_STRETCHES
from agentflow.backends.worker_spec import WorkerSpec
from agentflow.cluster.api import backend_of
from agentflow.executors.processes import WorkerProcess
from agentflow.notebook.live.tail import Tail
from agentflow.observe.diagnosis import snapshot_of
from agentflow.observe.explaining import explain_task
from agentflow.observe.status.clusters import parts_of
from agentflow.observe.waits import stretches_of, waits_now


@pytest.fixture
def sim():
    """A simulation with four slots."""
    sim = af.Simulation(masters=3, workers=1, seed=4, config=af.RaftConfig.fast())
    return sim.run_for(2)


def waiting(sim, run):
    return {each.cause.text: each.count for each in waits_now(backend_of(sim)).get(run.id, ())}


def history(cluster, run):
    return cluster.read(lambda: stretches_of(backend_of(cluster), cluster.plane().runs[run.id]))


def waited(cluster, run):
    """Return the task-seconds of each cause."""
    found = Counter()
    for stretch in history(cluster, run):
        for each in stretch.waits:
            found[each.cause.text] += each.count * stretch.secs
    return found


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("options", "cause", "count"),
    [
        ({}, "a free slot", 4),
        ({"max_running": 100, "rate_limit": "100/s"}, "a free slot", 4),
        ({"rate_limit": "1/s"}, "the rate limit of abs", 7),
        ({"max_running": 2, "rate_limit": "100/s"}, "max_running= of abs", 6),
        ({"resources": {"licence": 1}}, "licence=1", 7),
    ],
)
def test_a_finished_run_remembers_what_it_waited_for(sim, options, cause, count):
    if "resources" in options:
        sim.add_worker(resources=options["resources"])
    run = sim.map(abs, range(8), duration=2, **options)
    sim.run_for(1)
    assert waiting(sim, run) == {cause: count}
    assert sim.queue_stats().depth == count
    total = run.wait().frames.tasks().wait_s.sum()
    assert waited(sim, run).total() == pytest.approx(total)
    assert waited(sim, run)[cause] > 0.95 * total


def test_a_lock_is_named_even_after_the_cluster_is_closed():
    began, may_end = threading.Event(), threading.Event()
    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.map(lambda _: began.set() or may_end.wait(60), range(3), locks=["db"])
        assert began.wait(60)
        found = cluster.read(lambda: waiting(cluster, run))
        may_end.set()
        run.wait()
    assert found == {"the lock db": 2}
    assert waited(cluster, run)["the lock db"] > 0


def test_a_call_among_many_of_its_kind_waits_for_a_slot_and_not_for_one_of_them(sim):
    calls = [sim.submit(abs, n, duration=9) for n in range(6)]
    other = sim.submit(str, 1)
    sim.run_for(1)
    assert waiting(sim, calls[-1]) == {"a free slot": 1}
    assert waiting(sim, other) == {"run-1 (abs)": 1}


def test_the_run_that_has_the_slots_is_named(sim):
    first = sim.map(abs, range(4), duration=5)
    second = sim.map(str, range(2), duration=1)
    sim.run_for(1)
    named = f"{first.id} ({first.flow.name})"
    assert waiting(sim, second) == {named: 2}
    assert named in str(second.explain(second.tasks[0]))
    assert waited(sim, second.wait())[named] == pytest.approx(10, abs=0.3)


def test_every_backoff_counts_but_not_the_time_before_a_manual_retry(sim):
    run = sim.submit(divmod, 1, 0, retries=3, backoff=af.Backoff(base_secs=0.5), duration=0.01)
    assert sim.run_until(lambda _: waiting(sim, run) == {"the next attempt": 1})
    attempts = run.wait().frames.attempts()
    pauses = (attempts.assigned_s - attempts.finished_s.shift()).sum()
    assert waited(sim, run)["the next attempt"] == pytest.approx(pauses, abs=0.1)
    sim.run_for(5)
    run.retry()
    assert waited(sim, run.wait())["the next attempt"] == pytest.approx(2 * pauses, abs=0.2)


def test_the_account_survives_its_leader(sim):
    run = sim.map(abs, range(8), duration=2)
    sim.run_for(1)
    dead = [sim.leader, next(each for each in sim.masters if each != sim.leader)]
    for each in dead:
        sim.kill(each)
    sim.run_for(5)
    assert waiting(sim, run) == {"a leader": 4}
    sim.restart(dead[1])
    found = waited(sim, run.wait())
    assert found["a leader"] >= 4 * 5
    assert found["a free slot"] >= 3.5


def test_a_cancelled_task_waited_until_then(sim):
    run = sim.map(abs, range(50), resources={"gpu": 1})
    sim.run_for(3)
    run.cancel()
    sim.run_for(1)
    assert waited(sim, run) == {"gpu=1": pytest.approx(150, abs=3)}
    assert list(sim.frames.queue().depth) == [50, 0]


def test_a_released_run_stays_in_the_history_of_the_queue(sim):
    sim.map(abs, range(12), duration=1).wait().release()
    sim.run_for(1)
    assert not sim.plane().runs
    depth = sim.frames.queue().depth
    assert (depth.max(), depth.iloc[-1]) == (8, 0)


def test_tasks_behind_a_batch_that_is_held_back_wait_for_the_same_reason(sim):
    run = sim.map(abs, range(10), duration=2)
    sim.run_for(1)
    account = Account(sim.plane(), list(sim.plane().live)[1:], {run.id: "gil"})
    ((wait,),) = account.waits().values()
    assert (wait.cause.reason, wait.count, sum(account.depth())) == (Reason.GIL, 9, 9)


@pytest.mark.usefixtures("moves_to_processes")
@pytest.mark.parametrize("executor", [pytest.param("processes", marks=pytest.mark.slow), "auto"])
def test_a_starting_pool_is_not_a_busy_core_while_another_call_runs(executor, gate, monkeypatch):
    is_asked, is_up, await_ready = threading.Event(), threading.Event(), WorkerProcess.await_ready

    def await_slow_start(process):
        is_asked.set()
        return is_up.wait(SOON) and await_ready(process)

    monkeypatch.setattr(WorkerProcess, "await_ready", await_slow_start)
    monkeypatch.setattr("agentflow.execution.admission.gate.core_count", lambda: 1)
    with af.Cluster(masters=1, workers=1) as cluster:
        cluster.submit(gate.passed)
        run = cluster.map(abs, range(40), executor=executor)
        try:
            assert is_asked.wait(SOON)
            until(lambda: cluster.read(lambda: waiting(cluster, run)).keys() == {"the executor"})
            assert "core" not in run.explain(run.tasks[-1])
        finally:
            is_up.set()
            gate.open()
        assert run.wait(SOON).ok
        assert backend_of(cluster).telemetry().held().get(run.id) != "starting"


@pytest.mark.slow
def test_no_task_waited_for_a_core_while_no_call_ran():
    with af.Cluster(masters=1, workers=1, max_tasks=16) as cluster:
        run = cluster.map(abs, range(8), executor="processes").wait(SOON)
    idle = {each.cause.reason for each in history(cluster, run) if each.waits and not each.running}
    assert Reason.STARTING in idle
    assert Reason.CORES not in idle


def test_more_workers_are_not_advised_while_slots_are_idle(sim):
    first, second = sim.map(abs, range(6), duration=2), sim.map(str, range(2))
    sim.run_for(1)
    held = {"queued": list(sim.plane().live)[1:], "held": {first.id: "gil"}}
    snapshot = msgspec.structs.replace(snapshot_of(backend_of(sim)), **held)
    for run, task, cause in (first, 1, "the GIL"), (first, 5, "the GIL"), (second, 0, first.id):
        said = str(explain_task(snapshot, run.id, run.tasks[task]))
        assert f"for {cause}" in said
        assert "processes" in said
        assert "add_worker" not in said


def test_all_views_count_the_tasks_of_a_batch_that_have_not_started():
    sim = af.Simulation(masters=1, workers=0)
    backend_of(sim).deployment.add_worker(WorkerSpec("default", 2, executor="threads"))
    run, tail, backend = sim.map(abs, range(600), duration=0.001), Tail(), backend_of(sim)
    assert sim.run_until(lambda _: sim.plane().live.ranges)
    ready = (run.frames.tasks().state == "READY").sum()
    assert ready > sum(sim.plane().queue.depth)
    present = parts_of(backend)["waiting"]
    assert ready == present.depth == tail.queue(backend, present, ())[-1].depth == sim.queue_stats().depth
    assert ready == waiting(sim, run)["a free slot"] == sim.diagnose().waiting
    tasks = run.wait().frames.tasks()
    tail.look(sim.trace)
    points = [(each.time, each.depth) for each in tail.queue(backend, parts_of(backend)["waiting"], ())]
    for time, depth in [*points, *sim.frames.queue()[["time_s", "depth"]].to_numpy()]:
        assert depth == ((tasks.ready_s <= time) & (time < tasks.started_s)).sum()
    assert sim.queue_stats().wait_mean_s == pytest.approx(tasks.wait_s.mean())


def test_a_long_history_is_thinned_and_keeps_its_totals(sim):
    run = sim.map(abs, range(300), duration=0.1).wait()
    tasks, found = run.frames.tasks(), history(sim, run)
    assert len(found) <= MAX_STRETCHES
    assert sum(each.waiting * each.secs for each in found) == pytest.approx(tasks.wait_s.sum())
    assert sum(each.running * each.secs for each in found) == pytest.approx(30)
