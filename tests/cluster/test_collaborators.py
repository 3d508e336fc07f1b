"""`RunManager` and `Membership` need only a backend and `Commands`: here they run on a `VirtualBackend`."""

import pytest

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.cluster.commands import Commands
from agentflow.cluster.freeing.retention import RunRegistry
from agentflow.cluster.membership import Membership
from agentflow.cluster.runs.run import progress_of
from agentflow.cluster.runs.run_manager import RunManager
from agentflow.cluster.submitting.submit import flow_of


@pytest.fixture
def backend():
    sim = af.Simulation(masters=3, workers=1, seed=7)
    sim.run_until(lambda s: s.leader and s.plane().workers)
    return backend_of(sim)


@pytest.fixture
def runs(backend):
    manager = RunManager(None, backend, Commands(backend))
    backend.world.sim.hear = lambda run, *update: manager.registry.progress(run).update(*update)
    return manager


@pytest.fixture
def membership(backend):
    return Membership(backend, Commands(backend))


def call(fn, *args, **options):
    return flow_of(fn, args, options)


def test_a_key_returns_the_same_run_and_refuses_other_work(runs):
    run = runs.submit(call(pow, 2, 10), "once")
    assert runs.submit(call(pow, 2, 10), "once") is run is runs.attach(run.id)
    with pytest.raises(af.InvalidConfig, match="other arguments"):
        runs.submit(call(pow, 2, 11), "once")
    assert (run.result(), runs.count()) == (1024, 1)


def test_a_cancelled_run_is_followed_again_after_a_retry(runs, membership):
    run = runs.submit(call(abs, -1, group="gpu"))
    assert runs.cancel(run.id) == 1
    assert not run.wait().ok
    membership.add_worker("gpu")
    assert runs.retry(run, (), everything=False) == 1
    assert run.result() == 1


def test_a_forgotten_run_leaves_nothing_behind(runs, backend):
    run = runs.submit(call(abs, -1)).wait()
    runs.forget(run.id)
    assert (len(backend.calls.objects), dict(backend.plane().runs), runs.all()) == (0, {}, {})
    with pytest.raises(af.ObjectLost, match="was released"):
        run.result()


def test_a_refused_submission_leaves_no_calls_in_the_store(runs, membership, backend):
    for master in backend.voters():
        membership.kill(master)
    with pytest.raises(af.NoQuorum):
        runs.submit(call(abs, -1))
    assert (len(backend.calls.objects), runs.count()) == (0, 0)


def test_the_registry_reports_a_dropped_run_and_recreates_it(runs):
    dropped = []
    registry = RunRegistry(dropped.append)
    registry["run-9"] = run = af.Run("run-9", call(abs, -1), ("abs",), "key", runs, ("abs",))
    progress = progress_of(run)
    assert (registry.is_held("run-9"), dropped) == (True, [])
    del run
    assert (registry.is_held("run-9"), dropped) == (False, ["run-9"])
    assert progress_of(registry["run-9"]) is progress


def test_the_leader_can_be_replaced_by_a_new_master(membership, backend):
    old, new = backend.leader(), membership.add_master(10.0)
    membership.transfer_leadership(new, None)
    membership.remove_master(old, 10.0)
    assert backend.leader() == new
    assert set(backend.voters()) == {"master-1", "master-2", "master-3", new} - {old}


def test_a_worker_that_cannot_be_deregistered_keeps_running(membership, backend):
    membership.partition([{"notebook"}, backend.voters()])
    with pytest.raises(af.AgentflowError):
        membership.remove_worker("worker-1", drain=False)
    assert backend.deployment.host.state("worker-1") == "up"
    membership.heal()
    membership.remove_worker("worker-1")
    assert backend.workers() == ()


def test_a_simulated_worker_takes_no_executor(membership):
    with pytest.raises(af.InvalidConfig, match="leave out executor="):
        membership.add_worker(executor="threads")
