"""Every reader counts as running only the calls that have started."""

import threading
from concurrent.futures import ThreadPoolExecutor

import agentflow as af
from agentflow.backends.worker_spec import WorkerSpec
from agentflow.cluster.runs.run import cluster_of, progress_of
from agentflow.core.control.runs import StateCode
from agentflow.monitoring.meter import Meter
from agentflow.observe.status.clusters import cluster_status
from agentflow.observe.status.runs import run_status


def running_by_reader(run):
    progress = progress_of(run)
    reading = progress.backend.read(lambda: Meter(progress.backend.deployment.host, dict, "client").read())
    metrics = {(each.metric, *each.labels): each.value for each in reading.samples}
    return {
        "progress": progress.backend.task_counts(run.id)[StateCode.RUNNING],
        "run": run_status(progress).counts[StateCode.RUNNING],
        "cluster": cluster_status(progress.backend).runs[0].counts[StateCode.RUNNING],
        "slots": cluster_status(progress.backend).workers[0].running,
        "workers": cluster_of(run).frames.workers().running.sum(),
        "tasks": (run.frames.tasks().state == "RUNNING").sum(),
        "attempts": (run.frames.attempts().state == "RUNNING").sum(),
        "leader": metrics["tasks", "RUNNING"],
        "worker": metrics["attempts_running", "worker-1"],
    }


def test_a_batch_counts_as_one_running_task():
    sim = af.Simulation(masters=1, workers=0)
    sim._backend.deployment.add_worker(WorkerSpec("default", 2, executor="threads"))
    run = sim.map(abs, range(300), duration=0.005)
    assert sim.run_until(lambda _: len(sim.plane().live) > 50)
    sim.run_for(0.02)
    found = running_by_reader(run)
    assert found == dict.fromkeys(found, 2)


def test_a_task_that_waits_on_its_worker_is_not_running():
    began, may_end = threading.Event(), threading.Event()
    with (
        ThreadPoolExecutor(1) as pool,
        af.Cluster(masters=1, workers=1, max_tasks=4, executor=pool) as cluster,
    ):
        run = cluster.map(lambda _: began.set() or may_end.wait(60), range(4))
        try:
            assert began.wait(60)
            found = running_by_reader(run)
            assert found == dict.fromkeys(found, 1)
            assert "waits for its turn" in str(run.explain(run.tasks[-1]))
        finally:
            may_end.set()
        assert run.wait(60).ok
