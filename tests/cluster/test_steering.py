"""Changing priorities and taking workers out of service, in a simulation and on real clusters."""

import time

import joblib
import pytest
from polling import until

import agentflow as af
from agentflow.execution.telemetry import memory_load
from agentflow.observe.status import cluster_status


def status_of(cluster, worker):
    return cluster.frames.workers().set_index("id").loc[worker]


def until_status(condition):
    """Poll slowly, because each `status_of` builds a DataFrame."""
    until(condition, interval=0.05)


def test_a_new_priority_and_a_drain_survive_the_leader_and_are_in_the_script():
    sim = af.Simulation(masters=3, workers=2, max_tasks=1, seed=1)
    assert (sim.drain("worker-2"), sim.drain(sim.workers["worker-2"])) == (True, False)
    backlog, late = sim.map(abs, range(6), duration=5), sim.submit(abs, -1, priority="low")
    assert (late.reprioritize(af.TaskPriority.URGENT), late.reprioritize("urgent")) == (1, 0)
    sim.kill(sim.leader)
    assert (late.result(), backlog.done, late.reprioritize("low")) == (1, False, 0)
    assert late.frames.tasks()[["worker", "priority"]].values.tolist() == [["worker-1", "URGENT"]]
    sim.resume("worker-2")
    assert len(sim.mark_unhealthy("worker-1", OSError("disk full"))) == 1
    assert backlog.result() == list(range(6))
    assert sim.check()
    again = {}
    exec(sim.script(), again)
    assert again["sim"].frames.attempts().equals(sim.frames.attempts())


def test_bad_requests_are_refused_and_change_nothing():
    sim = af.Simulation(masters=1, workers=1)
    run = sim.map(abs, range(9), duration=5)
    for error, words, request in [
        (af.InvalidConfig, "soon", lambda: run.reprioritize("soon")),
        (af.NoSuchTask, "nope", lambda: run.reprioritize("low", ["abs[8]", "nope"])),
        (AttributeError, r"reprioritize\('low'\)", lambda: setattr(run, "priority", "low")),
        (af.NoSuchNode, "worker-1", lambda: sim.drain("worker-9")),
        (af.NoSuchNode, "not a worker", lambda: sim.mark_unhealthy("master-1", "hot")),
        (af.InvalidConfig, "reason", lambda: sim.mark_unhealthy("worker-1", "")),
        (af.InvalidConfig, "group", lambda: sim.add_worker(dedicated=True)),
    ]:
        with pytest.raises(error, match=words):
            request()
    assert run.reprioritize("low", []) == 0
    assert set(run.frames.tasks().priority) == {"MEDIUM"}
    assert sim.run_for(3).frames.workers().status.tolist() == ["BUSY"]


def test_the_history_of_the_queue_shows_each_task_at_the_priority_that_it_had_then():
    sim = af.Simulation(masters=1, workers=1, max_tasks=1)
    run = sim.map(abs, range(5), duration=10)
    sim.run_for(15)
    run.reprioritize("urgent")
    run.wait()
    depths = sim.frames.queue()[["medium", "urgent"]].drop_duplicates().values.tolist()
    assert depths[-6:] == [[4, 0], [3, 0], [0, 3], [0, 2], [0, 1], [0, 0]]


def test_a_waiting_task_is_explained_by_the_workers_that_do_not_take_it():
    sim = af.Simulation(masters=1, workers=0)
    sim.add_worker("api", dedicated=True)
    sim.mark_unhealthy("worker-1", "disk full")
    assert "dedicated" in str(sim.submit(abs, 1).explain("abs"))
    assert "resume('worker-1')" in str(sim.submit(abs, 1, group="api").explain("abs"))


def test_a_drain_is_an_alert_only_when_it_leaves_a_task_without_a_worker():
    sim = af.Simulation(masters=1, workers=1)
    sim.drain("worker-1")
    assert sim.diagnose().startswith("worker-1 is drained: it takes no tasks.")
    assert cluster_status(sim._backend).alerts == ()
    sim.submit(abs, -1)
    (alert,) = cluster_status(sim._backend).alerts
    assert "resume('worker-1')" in alert


def test_only_the_slots_that_take_tasks_are_counted():
    with af.Cluster(masters=1, workers=3, max_tasks=3) as cluster:
        until(lambda: len(cluster.plane().workers) == 3)
        cluster.drain("worker-1")
        cluster.mark_unhealthy("worker-2", "disk full")
        cluster.add_worker("api", max_tasks=5, dedicated=True)
        with cluster.as_executor() as pool:
            assert pool._max_workers == 3
        with cluster.as_joblib():
            assert joblib.effective_n_jobs(-1) == 3
        assert 'agentflow_worker_slots{group="default"} 3' in cluster.metrics()


def test_a_stream_fills_the_slots_of_a_dedicated_group():
    sim = af.Simulation(masters=1, workers=0)
    sim.add_worker("api", max_tasks=40, dedicated=True)
    assert list(sim.imap(abs, range(40), group="api", duration=100)) == list(range(40))
    assert sim.now < 200


def test_a_finished_run_does_not_blame_the_slots_for_a_drain():
    sim = af.Simulation(masters=1, workers=1, max_tasks=1)
    for _ in range(20):
        sim.resume("worker-1")
        sim.drain("worker-1")
    run = sim.map(abs, range(4), duration=0.1)
    sim.run_for(60).resume("worker-1")
    assert "for a worker" in str(run.wait().explain())


def test_a_full_group_is_advised_a_worker_of_that_group():
    sim = af.Simulation(masters=1, workers=1)
    sim.add_worker("api", max_tasks=1, dedicated=True)
    run = sim.map(abs, range(4), duration=10, group="api")
    assert "add_worker('api', max_tasks=3, dedicated=True)" in str(run.wait().explain())


def test_a_drain_waits_for_a_worker_that_is_slow_to_register():
    sim = af.Simulation(masters=1, workers=0)
    worker = sim.add_worker()
    sim.slow(worker, 8000)
    assert sim.drain(worker)


def test_resume_ends_a_pause_before_a_drain_and_works_during_an_election():
    sim = af.Simulation(masters=3, workers=1)
    sim.drain("worker-1")
    sim.kill(sim.leader)
    sim.resume("worker-1")
    assert sim.drain("worker-1")
    sim.pause("worker-1")
    sim.resume("worker-1")
    assert status_of(sim, "worker-1").status == "DRAINING"


def test_naming_the_default_group_does_not_outrank_a_priority():
    sim = af.Simulation(masters=1, workers=1, max_tasks=1)
    backlog = sim.map(abs, range(4), duration=5, group="default")
    sim.submit(abs, 1, priority="urgent").wait()
    assert not backlog.done


def test_a_replay_of_a_live_cluster_repeats_its_priorities_and_drains():
    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:
        cluster.drain("worker-1")
        first, second = cluster.submit(abs, 1), cluster.submit(abs, 2)
        second.reprioritize("high")
        cluster.resume("worker-1")
        first.wait()
        sim = af.Simulation.replay(cluster)
    assert sim.frames.tasks().sort_values("started_s").run.tolist() == [second.id, first.id]


@pytest.fixture(
    params=[
        "threads",
        pytest.param("processes", marks=pytest.mark.slow),
        pytest.param("home", marks=pytest.mark.slow),
    ]
)
def cluster(request, tmp_path):
    where = {"home": tmp_path / "home"} if request.param == "home" else {"executor": request.param}
    made = af.Cluster(masters=1, workers=1, max_tasks=1, **where)
    yield made
    made.shutdown()


@pytest.mark.slow
def test_the_unstarted_rest_of_a_batch_follows_a_new_priority_and_a_drain(cluster, tmp_path):
    def call(item, folder):
        with open(folder / "order", "a") as order:
            print(item, file=order)
        if item in (100, 200):
            (folder / f"began-{item}").touch()
            while not (folder / f"end-{item}").exists():
                time.sleep(0.01)

    def order():
        return list(map(int, (tmp_path / "order").read_text().split()))

    def is_in(item):
        return (tmp_path / f"began-{item}").exists()

    def end(item):
        # A later heartbeat shows that the recall has had time to arrive.
        asked = cluster.now
        until_status(lambda: cluster.now - status_of(cluster, "worker-1").heartbeat_age_s > asked + 0.5)
        (tmp_path / f"end-{item}").touch()

    api = cluster.add_worker("api", max_tasks=1, dedicated=True)
    run = cluster.map(call, range(300), folder=tmp_path)
    until(lambda: is_in(100))
    assert cluster.submit(abs, -1, group="api").result() == 1
    assert run.reprioritize("urgent", "call[103]") == 1
    end(100)
    until(lambda: is_in(200))
    assert order()[100:104] == [100, 103, 101, 102]
    cluster.drain("worker-1")
    end(200)
    until_status(lambda: not status_of(cluster, "worker-1").running)
    assert order()[-1] == 200
    cluster.resume("worker-1")
    assert api.id not in set(run.wait().frames.tasks().worker)
    assert sorted(order()) == list(range(300))


@pytest.mark.slow
@pytest.mark.parametrize("cluster", ["processes", "home"], indirect=True)
def test_a_worker_in_processes_of_its_own_reports_its_memory(cluster):
    def hold(size):
        import builtins

        builtins.held = b"x" * size

    size = int(1.5 * memory_load.STEP * memory_load._available_bytes())
    cluster.submit(hold, size).result()
    until_status(lambda: status_of(cluster, "worker-1").load > 0)
