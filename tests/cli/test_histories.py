"""On several machines, what belongs to another history is refused by name, and never mixed in."""

import shutil
import signal

import pytest
from polling import SOON

import agentflow as af
from agentflow.cluster.cluster import reach

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture
def machines_with(machines_at, tmp_path):
    """Make machines with these masters, none of them started."""
    made = []

    def make(*masters):
        made.append(machines_at(tmp_path, *masters))
        made[-1].certify(nodes=",".join((*masters, "w1", "w2")), clients="me")
        return made[-1]

    yield make
    for machines in made:
        for name in list(machines.running):
            machines.end(name, signal.SIGKILL)


def start(machines, *names):
    for name in names:
        if name.startswith("m"):
            machines.master(name)
        else:
            machines.worker(name, "--wait", str(SOON))
    machines.await_words(*names)


def stop(machines, *names):
    for name in names:
        machines.end(name, signal.SIGKILL)


def await_diagnosis(cluster, *words):
    assert cluster.wait(None, lambda: all(each in str(cluster.diagnose()) for each in words), SOON), (
        cluster.diagnose()
    )


def await_disks(cluster, count):
    assert cluster.wait(
        None, lambda: cluster.read(lambda: len(cluster.plane().identity.disks)) == count, SOON
    )


def await_raft(cluster, name, holds):
    def is_reported():
        # The leader may hear of a master before this client has its first report.
        master = cluster._backend.deployment.master(name)
        return master is not None and holds(master.raft)

    assert cluster.wait(None, lambda: cluster.read(is_reported), SOON)


@pytest.mark.parametrize("fate", ["restored", "wiped"])
def test_workers_and_clients_do_not_outlive_their_history(machines_with, fate):
    machines = machines_with("m1")
    data, copy = machines.folder / "m1", machines.folder / "copy"
    start(machines, "m1", "w1")
    with machines.connect() as old:
        assert old.submit(abs, -1).result(timeout=SOON) == 1
        machines.running["m1"].send_signal(signal.SIGSTOP)
        shutil.copytree(data, copy)
        machines.running["m1"].send_signal(signal.SIGCONT)
        lost = [old.submit(str.upper, f"old {number}").wait(SOON) for number in range(3)]
        waiting = old.submit(abs, 1, group="nobody")
        applied = old.read(lambda: old._backend.mirrors.replica.applied)
        assert old.wait(None, lambda: old._backend.history.standings.newest.index >= applied, SOON)
        stop(machines, "m1")
        shutil.rmtree(data)
        if fate == "restored":
            copy.rename(data)
        start(machines, "m1")
        assert machines.await_end("w1") == 1
        await_diagnosis(old, "wiped or restored")
        with pytest.raises(af.Closed):
            waiting.result(timeout=SOON)
        with pytest.raises(af.Closed, match="wiped or restored"):
            old.submit(abs, 2)
        start(machines, "w1")
        with machines.connect() as new:
            assert [new.submit(str.upper, "new").result(timeout=SOON) for _ in lost] == ["NEW"] * 3


@pytest.mark.smoke
def test_a_worker_with_another_place_for_values_is_refused_by_name(machines_with):
    machines = machines_with("m1")
    start(machines, "m1", "w1")
    with machines.connect() as cluster:
        run = cluster.submit(abs, -1).wait(SOON)
        machines.worker("w2", "--objects", str(machines.folder / "valeus"))
        assert machines.await_end("w2") == 2
        await_diagnosis(cluster, "w2 was refused", "valeus", "--objects")
        assert list(cluster.workers) == ["w1"]
        with (
            machines.connect(objects=str(machines.folder / "valeus"), name="other") as other,
            pytest.raises(af.InvalidConfig, match="does not hold the values"),
        ):
            other.submit(abs, -2)
        assert run.result() == 1


def test_a_worker_may_reach_the_values_by_another_path(machines_with):
    machines = machines_with("m1")
    start(machines, "m1", "w1")
    with machines.connect() as cluster:
        cluster.submit(abs, -1).wait(SOON)
        (machines.folder / "mount").symlink_to(machines.folder / "values")
        machines.worker("w2", "--objects", str(machines.folder / "mount"), "--group", "far")
        assert cluster.submit(abs, -2, group="far").result(timeout=SOON) == 2
        await_diagnosis(cluster, "w2 keeps values in", "mount, but w1 in")
    with machines.connect(objects=str(machines.folder / "mount")) as cluster:
        await_diagnosis(cluster, "All is well")


def test_two_clusters_share_an_authority_and_a_place_for_values(machines_with):
    machines = machines_with("m1", "m2")
    places = machines.places
    for master, worker in [("m1", "w1"), ("m2", "w2")]:
        machines.places, machines.addresses = {master: places[master]}, places[master]
        start(machines, master, worker)
    with (
        af.connect(places["m1"], tls=machines.certs / "me", name="one") as one,
        af.connect(places["m2"], tls=machines.certs / "me", name="two") as two,
    ):
        runs = [each.submit(str.upper, each.name).wait(SOON) for each in (one, two)]
        assert [run.result() for run in runs] == ["ONE", "TWO"]
    with af.connect(places.values(), tls=machines.certs / "me") as both:
        await_diagnosis(both, "belongs to history")
        assert both.attach("run-1").result(timeout=SOON) in ("ONE", "TWO")


def test_a_wiped_master_stays_out_until_it_joins_anew(machines_with):
    machines = machines_with("m1", "m2", "m3")
    start(machines, "m1", "m2", "m3")
    with machines.connect() as cluster:
        cluster.client("me").set("k", 1)
        await_disks(cluster, 3)
        stop(machines, "m3")
        shutil.rmtree(machines.folder / "m3")
        start(machines, "m3")
        await_diagnosis(cluster, "m3 has lost its disk", "remove_master('m3')")
        cluster.client("me").set("k", 2)
        await_raft(cluster, "m3", lambda raft: raft.last_index == 0)
        cluster.remove_master("m3", timeout=SOON)
        machines.await_end("m3")
    machines.master("m3", "--join")
    machines.await_words("m3")
    with machines.connect() as cluster:
        cluster.add_master(timeout=SOON)
        cluster.transfer_leadership("m3", timeout=SOON)
        assert cluster.client("me").get("k") == 2


@pytest.mark.parametrize("third_is", ["up", "down"])
def test_two_wiped_masters_found_no_second_history(machines_with, third_is):
    machines = machines_with("m1", "m2", "m3")
    start(machines, "m1", "m2", "m3", "w1")
    with machines.connect() as cluster:
        cluster.submit(abs, 1).wait(SOON)
        await_disks(cluster, 3)
        stop(machines, "m1", "m2", *(["m3"] if third_is == "down" else []))
        for name in ("m1", "m2"):
            shutil.rmtree(machines.folder / name)
        start(machines, "m1", "m2")
        if third_is == "down":
            with reach(machines.addresses, machines.certs / "me") as newcomer:
                await_diagnosis(newcomer, "m1 waits to hear from m3: its own disk is empty")
            start(machines, "m3")
        await_diagnosis(cluster, "m1 has lost its disk", "m2 has lost its disk", "agentflow recover")
        assert not cluster.wait(None, lambda: cluster.leader is not None, 5.0)


def test_a_master_goes_by_the_members_on_its_disk(machines_with):
    machines = machines_with("m1", "m2", "m3")
    start(machines, "m1", "m2")
    with machines.connect() as cluster:
        cluster.client("me").set("k", 1)
        start(machines, "m3")
        await_disks(cluster, 3)
        await_raft(cluster, "m3", lambda raft: raft.log.base > 0)
        stop(machines, "m1", "m2", "m3")
        machines.master("m3", "--peers", f"m3={machines.places['m3']}")
        machines.await_words("m3")
        assert not cluster.wait(None, lambda: cluster.leader is not None, 5.0)
        start(machines, "m1")
        assert cluster.client("me").get("k", timeout=SOON) == 1
