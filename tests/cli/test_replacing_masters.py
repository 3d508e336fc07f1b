"""The masters of several machines are replaced, and nobody else is told by hand."""

import asyncio
import signal

import pytest
from polling import SOON, until

import agentflow as af
from agentflow.remote.mirrors import Mirrors

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture
def machines(machines_at, tmp_path):
    """Three machines; the cluster began on the first alone."""
    made = machines_at(tmp_path, "m1", "m2", "m3")
    made.certify(nodes="m1,m2,m3,w1,w2", clients="me")
    made.planned, made.places = made.places, {}
    made.addresses = made.planned["m1"]
    yield made
    for name in list(made.running):
        made.end(name, signal.SIGKILL)


def start(machines, master, *options):
    machines.places[master] = machines.planned[master]
    machines.master(master, *options)
    machines.await_words(master)


def admit_as_leader(machines, master):
    start(machines, master, "--join")
    with af.connect(machines.places.values(), tls=machines.certs / "me", timeout=SOON) as admin:
        admin.add_master(timeout=SOON)
        admin.transfer_leadership(master, timeout=SOON)


def test_clients_and_workers_that_know_one_master_follow_the_cluster_to_others(machines):
    start(machines, "m1")
    with machines.connect() as early:
        admit_as_leader(machines, "m2")
        machines.worker("w1")
        until(lambda: early.leader == "m2" and "w1" in early.workers, early.diagnose)
        admit_as_leader(machines, "m3")
        with machines.connect() as admin:
            admin.remove_master("m1", timeout=SOON)
        assert machines.await_end("m1") == 0
        assert early.submit(pow, 2, 5).result(timeout=SOON) == 32
        until(lambda: early.frames.nodes().id.tolist() == ["m2", "m3"], early.diagnose)

    # Its options name a master that has left, and not the one that came.
    machines.end("m2")
    del machines.places["m3"]
    start(machines, "m2", "--join")
    with af.connect(machines.places["m2"], tls=machines.certs / "me", timeout=SOON) as late:
        until(lambda: late.frames.nodes().id.tolist() == ["m2", "m3"], late.diagnose)
        assert late.submit(pow, 2, 6).result(timeout=SOON) == 64
        late.shutdown()
    assert [machines.await_end(name) for name in ("m2", "m3", "w1")] == [0, 0, 0]


@pytest.mark.smoke
def test_a_master_joins_that_is_told_nothing_of_the_founder(machines):
    start(machines, "m1")
    admit_as_leader(machines, "m2")
    with machines.connect() as admin:
        admin.client("c").set("key", 1)
        admin.remove_master("m1", timeout=SOON)
    assert machines.await_end("m1") == 0
    del machines.places["m1"]
    admit_as_leader(machines, "m3")

    # The options name the members of today, and the log the changes since the first day.
    for master in ("m2", "m3"):
        machines.end(master)
        start(machines, master)
    with af.connect(machines.places["m3"], tls=machines.certs / "me", timeout=SOON) as late:
        assert (set(late.masters), late.client("c").get("key", timeout=SOON)) == ({"m2", "m3"}, 1)


def test_a_master_that_is_slow_to_report_its_state_is_admitted_and_told_to_end(machines, monkeypatch):
    ask, delay_secs = Mirrors._request_reports, 1.0

    async def ask_slowly(self, node, *args):
        if node == "m2" and self.report(node) is None:
            await asyncio.sleep(delay_secs)
        await ask(self, node, *args)

    monkeypatch.setattr(Mirrors, "_request_reports", ask_slowly)
    start(machines, "m1")
    start(machines, "m2", "--join")
    with af.connect(machines.places.values(), tls=machines.certs / "me", timeout=SOON) as admin:
        assert admin.add_master(timeout=SOON).id == "m2"
        admin.transfer_leadership("m1", timeout=SOON)
    delay_secs = SOON
    with machines.connect() as late:  # it learns of m2 from m1
        late.shutdown()
    assert [machines.await_end(name) for name in ("m1", "m2")] == [0, 0]


def test_a_client_keeps_its_workers_while_no_master_answers(machines):
    start(machines, "m1")
    machines.worker("w1")
    with machines.connect() as cluster:
        until(lambda: "w1" in cluster.workers, cluster.diagnose)
        machines.end("m1")
        until(lambda: "m1 is down" in str(cluster.diagnose()), cluster.diagnose)
        assert list(cluster.workers) == ["w1"]
        cluster.partition({"w1"}, {"m1"})
        assert "1 worker" in repr(cluster)
