"""Masters and workers that come and go while work goes on."""

import concurrent.futures
import threading

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.core.control.snapshot import save


def voters(cluster):
    return set(cluster.read(cluster._backend.deployment.membership).voters)


def test_a_master_that_is_added_votes_and_can_lead(sim):
    run = sim.submit(af.Workflow("chain", tasks=[("a", []), ("b", ["a"])]))
    new = sim.add_master()
    assert voters(sim) == {"master-1", "master-2", "master-3", "master-4"}
    sim.transfer_leadership(new)
    assert sim.leader == "master-4"
    assert run.wait().ok
    assert sim.submit(pow, 2, 3).result() == 8
    sim.run_for(2)
    assert save(sim._backend.deployment.master("master-4").plane) == save(
        sim._backend.deployment.master("master-1").plane
    )
    assert not sim.check().violations()


def test_a_leader_that_is_removed_hands_on_first(sim):
    old = sim.leader
    run = sim.submit(af.Workflow("pair", tasks=[("a", []), ("b", ["a"])]))
    sim.remove_master(old)
    assert old not in sim.masters
    assert len(voters(sim)) == 2
    assert run.wait().ok
    with pytest.raises(af.NoSuchNode):
        sim.remove_master(old)


def test_the_whole_cluster_is_replaced_while_it_works(sim):
    flow = af.Workflow("long")
    flow.map(abs, range(12), duration=2)
    run = sim.submit(flow)
    for master in list(sim.masters):
        sim.add_master()
        sim.remove_master(master)
    assert sorted(sim.masters) == ["master-4", "master-5", "master-6"]
    assert run.result() == list(range(12))
    sim.kill("worker-1")
    sim.restart("worker-1")
    assert sim.run_until(lambda s: s.plane().workers["worker-1"].alive, limit=30)


def test_the_last_master_stays(sim):
    for master in list(sim.masters)[:2]:
        sim.remove_master(master)
    with pytest.raises(af.Refused, match="only master"):
        sim.remove_master(next(iter(sim.masters)))


def test_masters_come_and_go_on_a_live_cluster(fresh_anywhere):
    run = fresh_anywhere.map(abs, range(50))
    fresh_anywhere.add_master()
    fresh_anywhere.remove_master("master-1")
    assert run.result(timeout=SOON) == list(range(50))
    assert voters(fresh_anywhere) == {"master-2", "master-3", "master-4"}
    assert fresh_anywhere.submit(pow, 2, 3).result(timeout=SOON) == 8


def test_work_waits_for_a_cluster_scaled_to_nothing_and_back(sim):
    for worker in list(sim.workers):
        sim.remove_worker(worker)
    run = sim.submit(pow, 2, 3)
    sim.run_for(5)
    assert not run.done
    assert "none is registered" in run.explain("pow")
    sim.add_worker()
    assert run.result() == 8


def test_a_group_may_have_an_executor_of_its_own():
    def where():
        return threading.current_thread().name

    with concurrent.futures.ThreadPoolExecutor(3, thread_name_prefix="mine") as pool:
        with af.Cluster(masters=1, workers={"default": 1, "special": pool}) as cluster:
            flow = af.Workflow("both")
            here, there = flow.add(where, id="here"), flow.add(where, group="special", id="there")
            run = cluster.submit(flow)
            assert run.result(here, timeout=SOON).startswith("worker-1/")
            assert run.result(there, timeout=SOON).startswith("mine")
            assert cluster.frames.workers().set_index("id")["max_tasks"]["worker-2"] == 3
        assert pool.submit(pow, 2, 3).result() == 8, "it is the user's to end"


@pytest.mark.parametrize("workers", [{"gpu": "threds"}, {"gpu": None}, {"gpu": 1.5}, {"gpu": object()}])
def test_a_group_of_something_else_is_refused(workers):
    with pytest.raises(af.InvalidConfig):
        af.Cluster(masters=1, workers=workers)


@pytest.mark.parametrize("kind", ["kernel", pytest.param("home", marks=pytest.mark.slow)])
def test_workers_come_when_work_waits_and_go_when_there_is_none(kind, tmp_path, gate):
    home = {} if kind == "kernel" else {"home": tmp_path / "home"}
    with af.Cluster(masters=1, workers=0, **home) as cluster:
        adaptive = cluster.adapt(0, 2, idle_secs=0.0)
        passed = gate.passed
        run = cluster.map(lambda _: passed(), range(20))
        until(lambda: len(cluster.workers) == 2)
        gate.open()
        assert run.wait(SOON).ok
        until(lambda: len(cluster.workers) == 0)
        assert cluster.submit(pow, 2, 3).result(timeout=SOON) == 8, "and back from nothing"
        again = cluster.adapt(1, 1)
        assert "stopped" in repr(adaptive)
        until(lambda: len(cluster.workers) >= 1)
        again.stop()
        cluster.shutdown()


@pytest.fixture(params=["kernel", pytest.param("home", marks=pytest.mark.slow)])
def pair(request, tmp_path):
    """A cluster with two registered workers."""
    home = {"home": tmp_path / "home"} if request.param == "home" else {}
    cluster = af.Cluster(masters=1, workers=2, **home)
    until(lambda: len(cluster.plane().workers) == 2)
    yield cluster
    cluster.shutdown()


def adapt_once(cluster, *limits, **options):
    """Make one decision in this thread, and return the workers after it."""
    adaptive = cluster.adapt(*limits, idle_secs=0.0, **options)
    adaptive.stop()
    adaptive._adapt()
    return list(cluster.workers)


def test_adapt_replaces_drained_and_unhealthy_workers_and_leaves_them_for_resume(pair):
    pair.mark_unhealthy("worker-2", "disk full")
    until(lambda: pair.plane().workers["worker-2"].draining)
    assert adapt_once(pair, 1, 2) == ["worker-1", "worker-2"]
    pair.drain("worker-1")
    pair.adapt(1, 1, idle_secs=0.0)
    assert pair.submit(abs, -1).wait(SOON).frames.tasks().worker[0] == "worker-3"
    pair.resume("worker-1")
    until(lambda: len(pair.workers) == 2)
    assert "worker-2" in pair.workers


@pytest.mark.parametrize("pair", ["kernel"], indirect=True)
def test_adapt_does_not_keep_a_dead_worker_in_place_of_a_live_one(pair):
    pair.kill("worker-2")
    assert "worker-1" in adapt_once(pair, 1, 2)


def test_a_dedicated_group_stays_dedicated_and_grows_only_for_its_own_tasks(pair):
    pair.drain("worker-1")
    pair.drain("worker-2")
    pair.add_worker("api", dedicated=True)
    pair.submit(abs, -1, group="api").wait(SOON)
    other = pair.submit(abs, -1)
    assert adapt_once(pair, 0, 2, group="api") == ["worker-1", "worker-2"]
    pair.adapt(0, 1, group="api")
    worker = pair.submit(abs, -1, group="api").wait(SOON).frames.tasks().worker[0]
    assert pair.plane().workers[worker].is_dedicated
    other.cancel()


def test_adapt_accepts_an_override_that_dedicates_its_workers_itself():
    class Dedicating(af.Cluster):
        def add_worker(self, group):
            return super().add_worker(group, dedicated=True)

    with Dedicating(masters=1, workers=0) as cluster:
        cluster.add_worker("api")
        assert len(adapt_once(cluster, 2, 2, group="api")) == 2


def test_adapt_calls_the_methods_that_a_subclass_overrides():
    calls = []

    class Logged(af.Cluster):
        def add_worker(self, group):
            calls.append("add")
            return super().add_worker(group)

        def remove_worker(self, worker, **options):
            super().remove_worker(worker, **options)
            calls.append("remove")

    with Logged(masters=1, workers=0) as cluster:
        cluster.adapt(0, 1, idle_secs=0.0)
        assert cluster.submit(pow, 2, 3).result(timeout=SOON) == 8
        until(lambda: "remove" in calls)
    assert calls[0] == "add"


@pytest.mark.parametrize("limits", [(2, 1), (-1, 3), (0, 0), ("1", 2), (0, None)])
def test_limits_that_cannot_be_are_refused(live, limits):
    with pytest.raises(af.InvalidConfig):
        live.adapt(*limits)


def test_no_worker_comes_for_a_task_that_it_could_not_run(fresh):
    from agentflow.cluster.membership import demand_of

    until(lambda: "worker-1" in fresh.plane().workers)

    flow = af.Workflow("special")
    flow.add(abs, -1, group="gpu", id="a")
    flow.add(abs, -1, resources={"gpu": 1}, id="b")
    run = fresh.submit(flow)
    assert fresh.read(lambda: demand_of(fresh.plane(), "default", ["worker-1"])) == (0, ["worker-1"])
    run.cancel()


def test_a_worker_comes_for_cores_and_none_for_a_lock_that_is_taken(fresh):
    from agentflow.cluster.membership import demand_of

    with af.Cluster(masters=1, workers=0) as cluster:
        run = cluster.submit(abs, -1, resources={"cpu": 1})
        assert cluster.read(lambda: demand_of(cluster.plane(), "default", [])) == (1, [])
        run.cancel()

    gate = threading.Event()
    run = fresh.map(lambda _: gate.wait(SOON), range(3), locks="one")
    # Until a worker has registered and taken one of them, all three wait.
    until(lambda: fresh.read(lambda: demand_of(fresh.plane(), "default", [])) == (0, []))
    gate.set()
    run.wait(SOON)
