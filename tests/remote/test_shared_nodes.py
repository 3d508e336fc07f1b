"""Two clients of a home: what one does to the nodes and the wires, the other knows, and so does a node that was away."""

import time

import pytest
from polling import SOON, until

import agentflow as af


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(watched):
    """The tests share the processes; none is left when all are done."""
    with watched():
        yield


@pytest.fixture(scope="module")
def one(nothing_left_behind, tmp_path_factory):
    with af.Cluster(masters=3, workers=1, home=tmp_path_factory.mktemp("home")) as cluster:
        yield cluster
        cluster.shutdown()


@pytest.fixture
def other(one):
    with af.Cluster(home=one.home) as cluster:
        yield cluster
    one.heal()


def faults_of(cluster, node):
    """What the node's own process says of its wires."""
    return cluster.read(lambda: getattr(cluster._backend.mirrors.report(node), "faults", None))


def test_a_client_sees_the_cut_of_another_and_adds_to_it(one, other):
    one.partition({"worker-1"}, set(one.masters))
    until(lambda: "it is cut off from the leader" in other.diagnose(), other.diagnose)
    other.slow("master-1", 5)
    until(lambda: set(one.read(one.network.describe)) == {"partition", "slow"}, one.diagnose)
    until(lambda: set(faults_of(one, "master-2") or ()) == {"partition", "slow"}, one.diagnose)
    one.slow("master-1", 0)
    other.heal()
    until(lambda: not one.read(one.network.describe), one.diagnose)


def test_a_client_that_is_cut_off_knows_itself_in_the_faults_of_another(one, other):
    one.partition({"notebook"}, {"master-1"})
    other.slow("master-1", 5)
    until(lambda: "slow" in one.read(one.network.describe), one.diagnose)
    assert one.network.blocked("notebook", "master-1")
    assert not other.network.blocked("notebook", "master-1")
    other.slow("master-1", 0)


@pytest.mark.slow
def test_a_node_that_starts_during_a_cut_is_cut_off(one, other):
    one.partition({"worker-1"}, {"master-1"})
    one.restart("worker-1")
    until(lambda: faults_of(one, "worker-1") == one.network.describe() != {}, one.diagnose)


def test_a_node_that_stood_still_while_the_cut_was_mended_is_mended(one):
    until(lambda: one.workers["worker-1"].state == "up", one.diagnose)
    one.partition({"worker-1"}, set(one.masters))
    one.pause("worker-1")
    one.heal()
    one.resume("worker-1")
    assert one.submit(pow, 2, 5).result(timeout=SOON) == 32
    until(lambda: faults_of(one, "worker-1") == {}, one.diagnose)


@pytest.mark.slow
def test_a_client_knows_the_workers_that_another_adds_and_removes(one, other):
    added = one.add_worker("spare").id
    assert set(other.workers) == {"worker-1", added}
    assert other.submit(pow, 2, 5, group="spare").result(timeout=SOON) == 32
    other.remove_worker(added)
    assert set(one.workers) == {"worker-1"}
    assert added not in one.diagnose()


@pytest.mark.slow
def test_a_leader_that_joined_is_found_by_another_client_and_by_a_worker_that_stood_still(one, other):
    one.pause("worker-1")
    added = one.add_master(timeout=SOON).id
    one.transfer_leadership(added, timeout=SOON)
    one.resume("worker-1")
    until(lambda: other.leader == added, other.diagnose)
    assert other.submit(pow, 2, 5).result(timeout=SOON) == 32
    other.remove_master("master-1", timeout=SOON)
    until(lambda: set(one.masters) == {"master-2", "master-3", added}, one.diagnose)
    assert "master-1" not in set(one.frames.nodes().id)


@pytest.mark.slow
def test_a_master_whose_client_left_before_it_voted_is_named_and_admitted_by_the_next(one):
    with af.Cluster(home=one.home) as hasty, pytest.raises(af.TimedOut):
        hasty.add_master(timeout=0.001)
    until(lambda: one.diagnose().cause == "master_outside", one.diagnose)
    left = one.diagnose().master
    assert one.add_master(timeout=SOON).id == left
    assert "master_outside" not in one.diagnose().causes


@pytest.mark.parametrize("kind", ["worker", pytest.param("master", marks=pytest.mark.slow)])
def test_a_node_that_another_client_removed_meanwhile_is_removed(one, other, kind):
    node = getattr(one, f"add_{kind}")().id
    getattr(other, f"remove_{kind}")(other.read(lambda: node))
    deployment = one._backend.deployment
    one.read(lambda: (deployment.remove_worker if kind == "worker" else deployment.stop_master)(node))
    assert node not in {*one.workers, *one.masters}


def test_threads_of_a_worker_that_is_down_are_not_reported(one, other):
    run = one.submit(time.sleep, 3600)
    until(lambda: run.frames.attempts().worker.tolist() == ["worker-1"], one.diagnose)
    until(lambda: one.read(lambda: one._backend.mirrors.report("worker-1").worker.running), one.diagnose)
    run.cancel()
    until(lambda: "leaked" in other.diagnose().causes, other.diagnose)
    one.kill("worker-1")
    assert "leaked" not in other.diagnose().causes
    one.restart("worker-1")


@pytest.mark.slow
def test_shutdown_ends_a_worker_that_another_client_added(tmp_path):
    with af.Cluster(masters=1, workers=0, home=tmp_path) as one, af.Cluster(home=tmp_path) as other:
        added = other.add_worker().id
        assert other.submit(pow, 2, 5).result(timeout=SOON) == 32
        one.shutdown()
        assert not one.home.is_alive(added)
