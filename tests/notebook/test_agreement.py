"""Laws of all views, on generated runs with each executor and with faults.

The counts add up and agree, a busy slot has a started call, and a run that is stopped gets no advice and no estimate.
"""

import asyncio
import functools
import random
import re
from collections import Counter
from contextlib import closing

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.backends.worker_spec import WorkerSpec
from agentflow.cluster.api import backend_of
from agentflow.cluster.runs.run import cluster_of, progress_of
from agentflow.core.control.runs import StateCode
from agentflow.notebook.live.panel import PanelScene
from agentflow.notebook.live.runs.run import RunScene
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail
from agentflow.notebook.pictures.theme import WORDS
from agentflow.notebook.reprs import cluster_text, run_text
from agentflow.observe.status import cluster_status
from agentflow.observe.waiting import Watcher, progress_text

PROMISE = re.compile(r"would|could at least|adds slots|about to start|next can start|to go")


# --- reading the views --------------------------------------------------------------------------------------


def live_data(scene):
    tail = Tail()
    tail.look(backend_of(scene.cluster).deployment.trace)
    reading = ClusterReading(scene.cluster, tail)
    scene.fixed(reading)
    return scene.snapshot(reading)


def total(pattern, text):
    found = re.findall(r"(\d[\d,]*) " + pattern, text.replace("last seen ", ""))
    return sum(int(each.replace(",", "")) for each in found)


class Confident:
    """Stands in for an estimate that has seen enough. The calls of these tests may never return."""

    def estimate(self, *_, is_moving=True):
        return 60.0 if is_moving else None

    def note(self, *_):
        pass

    skip = note


def progress_line(run):
    """Return the status of a wait that has found an option, and has seen enough to estimate the time left."""
    watcher = Watcher(progress_of(run), run)
    watcher._option = "chunksize=10"
    watcher._rate = watcher._time_left = Confident()
    return watcher._status(over=False)


def estimating_view(run):
    """Return the snapshot of a live view that has seen enough to estimate the time left."""
    scene = RunScene(run)
    scene._time_left = Confident()
    return live_data(scene)


def counts_by_view(run, summary):
    text = run_text(run).splitlines()[0]
    states = Counter(run.frames.tasks().state)
    return {
        "panel": summary.counts,
        "text": tuple(total(WORDS[state.name], text) for state in StateCode),
        "live": tuple(live_data(RunScene(run))["counts"]),
        "table": tuple(states[state.name] for state in StateCode),
    }


def disagreements(cluster, runs, calls=None):
    """Return the quantities on which views differ. `calls` is the true number of calls in progress, if it is known."""
    status, panel = cluster_status(backend_of(cluster)), live_data(PanelScene(cluster))
    text, picture = cluster_text(cluster), cluster.plot.panel().svg()
    summaries = {each.id: each for each in status.runs}
    tasks = {state: sum(each.counts[state] for each in status.runs) for state in StateCode}
    # A worker that is gone has no slots in a view, but keeps its tasks until the masters notice.
    stranded = sum(each.running for each in status.workers if each.absent)
    found = {
        "busy": {
            "runs": tasks[StateCode.RUNNING],
            "text": total(r"of \d+ slots busy", text) + stranded,
            "picture": total(r"of \d+ slots in use", picture) + stranded,
            "live": sum(row[3] for row in panel["workers"]),
            "table": cluster.frames.workers().running.sum(),
        },
        "waiting": {
            "runs": tasks[StateCode.READY],
            "text": total("tasks? waiting", text.splitlines()[0]),
            "picture": total("waiting", picture),
            "live": sum(panel["waiting"]),
            "reasons": sum(count for count, _ in panel["reasons"]) - tasks[StateCode.RETRYING],
        },
    }
    if calls is not None:
        found["busy"]["truth"] = calls
    if status.queue:
        found["waiting"]["chart"] = status.queue[-1].depth
    for worker in status.workers:
        if worker.status == "BUSY":
            found[worker.id] = {"busy": worker.running, "slots": worker.slots}
    for run in runs:
        summary = summaries[run.id]
        found[run.id] = counts_by_view(run, summary)
        found[f"size of {run.id}"] = {"counts": sum(summary.counts), "tasks": len(run.tasks)}
        for task in run.frames.tasks().groupby("state", observed=True).head(1).itertuples():
            says_started = bool(re.search(r"\]' (is running|started) on", str(run.explain(task.task))))
            found[run.id, task.task] = {"explain": says_started, "table": task.state == "RUNNING"}
    return {name: views for name, views in found.items() if len(set(views.values())) > 1}


def promises(run):
    """Return the advice and the estimates that any view gives for a run."""
    live = estimating_view(run)
    texts = [
        str(run.explain()),
        str(run.explain(run.tasks[-1])),
        str(cluster_of(run).diagnose()),
        progress_text(progress_line(run)),
        *re.findall(r">([^<]+)</text>", run.plot.view().svg()),
        live["verdict"],
        live["to_go"],
    ]
    return list(filter(PROMISE.search, texts))


# --- in virtual time ----------------------------------------------------------------------------------------


def followers(cluster):
    return [each for each in cluster.masters if each != cluster.leader]


FAULTS = {
    "no leader": lambda cluster: [cluster.kill(each) for each in list(cluster.masters)[:2]],
    "no quorum": lambda cluster: [cluster.pause(each) for each in followers(cluster)],
    "dead workers": lambda cluster: [cluster.kill(each) for each in cluster.workers],
    "paused workers": lambda cluster: [cluster.pause(each) for each in cluster.workers],
    "isolated workers": lambda cluster: [cluster.network.isolate(each) for each in cluster.workers],
}

OPTIONS = [{}, {}, {"max_running": 2}, {"rate_limit": "3/s"}, {"locks": ["table"]}, {"priority": "high"}]


def generated_simulation(rng):
    sim = af.Simulation(masters=3, workers=0, seed=rng.randrange(1000))
    for _ in range(rng.randint(1, 3)):
        backend_of(sim).deployment.add_worker(WorkerSpec("default", rng.randint(1, 4), executor="threads"))
    return sim.run_for(5)


def generated_map(sim, rng):
    """Submit calls that are short enough for batches, or longer ones of which some fail."""
    if rng.random() < 0.3:
        return sim.map(abs, range(300), duration=0.005)
    items = rng.choices("1x", (9, 1), k=rng.randint(40, 60))
    return sim.map(int, items, duration=rng.uniform(0.5, 2), retries=1, **rng.choice(OPTIONS))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("fault", FAULTS)
def test_the_views_of_a_simulation_agree_and_promise_nothing_during_a_fault(fault):
    rng = random.Random(fault)
    sim = generated_simulation(rng)
    runs = [generated_map(sim, rng) for _ in range(rng.randint(1, 3))]
    sim.run_for(rng.choice([0.15, 0.4, 3]))
    assert not disagreements(sim, runs)
    if len(runs) > 2:
        runs[0].cancel()
        sim.run_for(0.5)
    FAULTS[fault](sim)
    for secs in 0.1, rng.choice([3, 40]):
        sim.run_for(secs)
        assert not disagreements(sim, runs)
        assert not [each for run in runs if not run.done for each in promises(run)]


@pytest.mark.parametrize("needs", [{"locks": ["table"]}, {"resources": {"gpu": 1}}, {"group": "api"}])
def test_a_run_has_no_estimate_if_its_remaining_tasks_cannot_start(sim, needs):
    sim.submit(int, locks=["table"], duration=100)
    flow = af.Workflow("job")
    for options in [{}] * 14 + [needs] * 5:
        flow.add(int, duration=1, **options)
    run = sim.submit(flow)
    sim.run_for(1.5)
    may_finish = "locks" in needs  # the lock may be free in time, but no worker comes by itself
    assert bool(progress_line(run).left_s) == may_finish
    assert bool(estimating_view(run)["to_go"]) == may_finish
    sim.run_for(2)
    assert not promises(run)


def test_the_live_view_estimates_from_the_present_rate_and_not_from_quick_first_tasks(sim):
    flow = af.Workflow("job")
    flow.map(abs, range(100), duration=0.001, priority="urgent")
    flow.map(str, range(80), duration=2)
    run = sim.submit(flow)
    scene = RunScene(run)
    sim.run_for(0.5)
    assert live_data(scene)["to_go"] == ""
    for _ in range(17):
        sim.run_for(0.5)
        shown, at = live_data(scene)["to_go"], sim.now
    run.wait()
    assert total("s to go", shown) == pytest.approx(sim.now - at, rel=0.2)
    assert live_data(scene)["to_go"] == ""


def test_a_run_has_an_estimate_between_the_calls_of_its_rate_limit(sim):
    run = sim.map(abs, range(20), duration=0.01, rate_limit="1/s")
    sim.run_for(2.5)
    status = progress_line(run)
    assert not status.counts[StateCode.RUNNING]
    assert status.left_s


def test_the_explanation_counts_the_slots_that_the_panel_shows_after_workers_have_gone():
    sim = af.Simulation(masters=1, workers=4, seed=1).run_for(5)
    run = sim.map(abs, range(600), duration=3)
    sim.run_for(10)
    sim.kill("worker-2")
    sim.drain("worker-3")
    sim.run_for(60)
    assert "8 of 8 slots in use" in sim.plot.panel().svg()
    assert "8 of 16 remained. worker-2 and worker-3 stopped taking tasks" in run.explain()


def test_the_timeline_of_a_retried_run_omits_an_election_that_it_did_not_live_through():
    sim = af.Simulation(masters=3, workers=1, seed=1).run_for(5)
    run = sim.map(int, ["1", "x"], duration=1).wait()
    sim.run_for(1).kill(sim.leader)
    sim.run_for(20)
    run.retry()
    run.wait()
    assert "no leader" not in run.gantt().svg()
    assert "leaderless" not in str(live_data(RunScene(run)))


# --- with real threads and processes ------------------------------------------------------------------------


def blocked_map(cluster, rng, gate, folder, **options):
    """Submit quick calls, which make the batches grow, and then calls that leave a file and block."""
    quick, passed = rng.randint(100, 300), gate.passed

    def call(number):
        if number >= quick:
            (folder / f"{number}.began").touch()
            passed()

    return cluster.map(call, range(quick + rng.randint(100, 300)), **options)


def await_agreement(cluster, run, folder):
    """Wait until the views agree with the calls. They are read one by one, so they differ while calls are starting."""

    def differences():
        return disagreements(cluster, [run], calls=len(list(folder.glob("*.began"))))

    until(lambda: any(folder.glob("*.began")))
    until(lambda: not differences(), differences)


@pytest.mark.slow
@pytest.mark.usefixtures("moves_to_processes")
@pytest.mark.parametrize(
    ("of_workers", "of_map", "fault"),
    [
        ("threads", None, "no leader"),
        ("threads", "processes", "dead workers"),
        ("threads", "auto", "paused workers"),
        ("processes", None, "isolated workers"),
    ],
)
def test_a_busy_slot_has_a_started_call_with_each_executor(
    of_workers, of_map, fault, gate, tmp_path, monkeypatch
):
    monkeypatch.setattr("agentflow.execution.admission.gate.core_count", lambda: 2)
    slots = 2 if of_workers == "processes" else 6
    with closing(af.Cluster(workers=1, max_tasks=slots, executor=of_workers)) as cluster:
        try:
            run = blocked_map(cluster, random.Random(fault), gate, tmp_path, executor=of_map)
            await_agreement(cluster, run, tmp_path)
            until(lambda: slots_used_metric(cluster) == running_tasks(cluster))
            until(lambda: progress_line(run).left_s)
            FAULTS[fault](cluster)
            if of_map:  # the calls that waited for one of the two processes have still not started
                assert running_tasks(cluster) < slots
            until(lambda: not promises(run), functools.partial(promises, run))
            until(lambda: not disagreements(cluster, [run]), lambda: disagreements(cluster, [run]))
        finally:
            gate.open()


@pytest.mark.slow
def test_a_busy_slot_has_a_started_call_at_a_home(gate, tmp_path):
    with af.Cluster(masters=1, workers=1, home=tmp_path / "home") as cluster:
        try:
            run = blocked_map(cluster, random.Random(0), gate, tmp_path)
            await_agreement(cluster, run, tmp_path)
            FAULTS["dead workers"](cluster)
            until(lambda: not promises(run), functools.partial(promises, run))
        finally:
            gate.open()
            cluster.shutdown()


def slots_used_metric(cluster):
    return sum(map(float, re.findall(r"(?m)^agentflow_worker_slots_used{.*} (.+)", cluster.metrics())))


def running_tasks(cluster):
    return sum(each.counts[StateCode.RUNNING] for each in cluster_status(backend_of(cluster)).runs)


def test_a_lent_slot_counts_once(gate):
    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:
        run = cluster.submit(lambda: cluster.submit(gate.passed).result())
        until(lambda: running_tasks(cluster) == 2)
        until(lambda: "1 of 1 slots busy" in cluster_text(cluster))
        gate.open()
        assert run.result(timeout=SOON)


def test_a_slot_that_coroutines_share_counts_once():
    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.map(asyncio.sleep, [SOON] * 3, max_running=100)
        until(lambda: running_tasks(cluster) == 3)
        assert cluster.frames.workers().running.sum() == 1
        run.cancel()


def test_a_run_is_stopped_with_the_nested_run_that_it_waits_for():
    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.submit(lambda: cluster.submit(int, group="api").result())
        until(lambda: "which makes no progress" in run.explain())
        until(lambda: not promises(run), functools.partial(promises, run))
        cluster.add_worker("api")
        assert run.result(timeout=SOON) == 0
