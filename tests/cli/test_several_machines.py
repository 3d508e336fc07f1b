"""A cluster on several machines, for which addresses of loopback stand: each node is a program of its own."""

from __future__ import annotations

import json
import os
import re
import signal
import socket
import subprocess
import sys
import time
import urllib.request

import pytest
from own_program import running
from polling import SOON, until

import agentflow as af
from agentflow.cli.certs import run_certs
from agentflow.cli.operate import run_runs, run_status
from agentflow.cli.stop import run_stop
from agentflow.errors import InvalidConfig, NoResponders, Refused
from agentflow.remote import connected_site

pytestmark = pytest.mark.timeout(300)

MASTERS = ("m1", "m2", "m3")


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(watched):
    """The tests share the programs; none is left when all are done."""
    with watched():
        yield


@pytest.fixture(scope="module")
def machines(nothing_left_behind, tmp_path_factory, machines_at):
    made = machines_at(tmp_path_factory.mktemp("machines"), *MASTERS)
    made.certify(nodes="m1,m2,m3,w1,w2", clients="me")
    try:
        for name in MASTERS:
            made.master(name)
        assert made.await_words(*MASTERS) == [
            f"{name} listens at {place}" for name, place in made.places.items()
        ]
        offers = "--cores=16", "--resource=ram=64", "--attribute=arch=arm64", "--attribute=cuda=12"
        made.worker("w1", "--group", "cpu", "--slots", "3", *offers)
        assert made.await_words("w1") == ["w1 works for m1, m2, m3"]
        yield made
    finally:
        for name in list(made.running):
            made.end(name, signal.SIGKILL)


def test_another_client_sees_inside_a_running_task(machines, tmp_path):
    def talk(folder):
        print("so far")
        af.current_task().progress(1, 4)
        af.shell("until [ -e stop ]; do sleep 0.1; done", cwd=folder)

    with machines.connect() as cluster, machines.connect() as other:
        run = cluster.submit(talk, tmp_path)
        seen = other.attach(run.id).frames
        until(lambda: seen.tasks().progress[0] == 0.25)
        assert seen.attempts().stdout[0] == "so far\n"
        assert other.frames.workers().memory_bytes[0] > 10 << 20
        (tmp_path / "stop").touch()
        run.wait(SOON).release()


def test_a_worker_offers_what_its_command_line_declares(machines):
    with machines.connect() as cluster:
        run = cluster.submit(
            abs, -1, resources={"cpu": 16, "ram": 64}, requires={"arch": "arm64", "cuda": 12}
        )
        assert run.result(timeout=SOON) == 1
        run.release()
        run = cluster.submit(abs, -1, resources={"ram": 65}, requires={"cuda": "12"})
        assert """--resource ram=65.0 --attribute 'cuda="12"'`""" in run.explain("abs")
        run.cancel()
        run.wait(SOON).release()


def test_another_client_finds_the_runs_and_their_results(machines):
    flow = af.Workflow("squares")
    flow.add(sum, flow.map(pow, range(20), id="each", kwargs={"exp": 2}), id="total")
    with machines.connect() as cluster:
        assert cluster.name == "etl"
        assert cluster.submit(flow).result("total", timeout=SOON) == 2470
        assert cluster.workers["w1"].group == "cpu"
    with machines.connect() as cluster:
        (run,) = (run for run in cluster.runs.values() if run.flow.name == "squares")
        assert run.result("total", timeout=SOON) == 2470


def test_a_connected_client_cannot_give_a_task_its_store_client(machines):
    with machines.connect() as cluster, pytest.raises(af.Unpicklable, match="may run on any machine"):
        cluster.submit(cluster.client("store").get, "x")


@pytest.mark.slow
def test_a_connected_client_finds_results_in_its_cache(machines, tmp_path):
    flow = af.Workflow("cached")
    flow.add(sum, flow.map(abs, flow.add(list, range(-2, 2))))
    for expected in (False, True):
        with machines.connect(cache=tmp_path) as cluster:
            run = cluster.submit(flow)
            assert run.result(timeout=SOON) == 4
            assert set(run.wait(SOON).frames.tasks().cached) == {expected}
            run.release()


def test_a_cell_that_connects_can_be_run_again_while_a_run_is_open(machines):
    """A name makes a cluster the same one, as a cell does."""
    with machines.connect(name="cell") as cluster:
        run = cluster.submit(abs, -1, group="nobody")
        assert machines.connect(name="cell") is cluster
        with machines.connect(name="cell", replace=True) as other:
            assert cluster.closed
            assert other.attach(run.id).cancel() == 1


@pytest.mark.slow
def test_a_worker_imports_from_the_folder_in_which_it_was_started(machines, tmp_path, monkeypatch):
    (tmp_path / "prices.py").write_text("RATE = 3\n")
    monkeypatch.chdir(tmp_path)
    machines.certify(nodes="w9")
    machines.worker("w9", "--group", "prices")
    machines.await_words("w9")
    with machines.connect() as cluster:
        until(lambda: "w9" in cluster.workers, cluster.diagnose)
        assert cluster.submit(lambda: __import__("prices").RATE, group="prices").result(timeout=SOON) == 3
        cluster.remove_worker("w9")
    assert machines.await_end("w9") == 0


@pytest.mark.slow
def test_a_dead_worker_is_replaced_by_one_that_joins(machines):
    machines.worker("w2", "--group", "spare")
    machines.await_words("w2")
    with machines.connect() as cluster:
        until(lambda: "w2" in cluster.workers, cluster.diagnose)
        run = cluster.submit(os.getppid, group="spare")
        assert run.result(timeout=SOON) == os.getpid()
        sleeping = cluster.submit(time.sleep, 3600, group="spare")

        def places():
            return sleeping.frames.attempts().worker.tolist()

        until(lambda: places() == ["w2"], cluster.diagnose)
        machines.end("w2", signal.SIGKILL)
        until(lambda: cluster.workers["w2"].state == "down", cluster.diagnose)
        machines.worker("w2", "--group", "spare")
        until(lambda: places() == ["w2", "w2"], cluster.diagnose)
        until(lambda: cluster.workers["w2"].state == "up", cluster.diagnose)
        sleeping.cancel()
        cluster.remove_worker("w2", drain=False)
        assert set(cluster.workers) == {"w1"}
        assert machines.await_end("w2") == 0


@pytest.mark.slow
def test_a_dead_leader_is_followed_by_another_and_comes_back(machines):
    with machines.connect() as cluster:
        before = cluster.leader
        cluster.client("c").set("key", 1)
        machines.end(before, signal.SIGKILL)
        until(lambda: cluster.leader not in (None, before), cluster.diagnose)
        assert cluster.client("c").get("key") == 1
        machines.master(before)
        until(lambda: cluster.masters[before].state == "up", cluster.diagnose)


def test_the_authority_is_replaced_while_the_cluster_works(machines):
    """After the last step nobody trusts the first authority: whoever still connects has read the new files."""
    for _ in range(3):
        assert (
            run_certs(
                machines.certs,
                nodes="",
                masters="",
                workers="",
                clients="",
                name="",
                days=30.0,
                replace_authority=True,
            )
            == 0
        )
        with machines.connect() as cluster:
            assert cluster.submit(pow, 2, 10).result(timeout=SOON) == 1024


ANSWERS = """
import sys, agentflow as af
with af.connect(sys.argv[1], tls=sys.argv[2], timeout=60) as cluster:
    b = cluster.agent("b")
    b.on("task_request")(lambda message: [message.from_, message.content])
    print("ready", flush=True)
    sys.stdin.read()
"""


@pytest.mark.slow
def test_agents_of_two_machines_talk_through_the_masters(machines):
    machines.certify(clients="you")
    command = [sys.executable, "-c", ANSWERS, machines.addresses, str(machines.certs / "you")]
    with (
        machines.connect() as cluster,
        running(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as other,
        cluster.agent("a") as a,
    ):
        assert other.stdout.readline() == "ready\n"

        def ask(content):
            return a.request("b", content, timeout_ms=SOON * 1000).result(SOON)

        assert ask(1) == ["a", 1]
        with pytest.raises(InvalidConfig, match=r"an agent 'b' exists already, in process you\."):
            cluster.agent("b")

        machines.end("m1", signal.SIGKILL)
        until(lambda: cluster.masters["m1"].state == "down", cluster.diagnose)
        assert ask(2) == ["a", 2]
        machines.master("m1")
        until(lambda: cluster.masters["m1"].state == "up", cluster.diagnose)
        assert ask(3) == ["a", 3]
        assert {("a", "b"), ("b", "a")} <= {
            *cluster.frames.messages()[["source", "destination"]].itertuples(index=False)
        }

        other.kill()
        until(lambda: not a.peers, cluster.diagnose)
        with pytest.raises(NoResponders):
            ask(4)


@pytest.fixture
def fourth(machines, machines_at, tmp_path):
    """The machine of a master that waits to be admitted."""
    more = machines_at(tmp_path, "m4")
    more.certs, more.places = machines.certs, {**machines.places, **more.places}
    more.certify(nodes="m4", days=3.0)
    more.master("m4", "--join")
    assert more.await_words("m4") == [f"m4 listens at {more.places['m4']}"]
    yield more
    for name in list(more.running):
        more.end(name, signal.SIGKILL)


@pytest.mark.slow
def test_a_master_is_admitted_and_leaves_again(machines, fourth):
    # Addresses that only this client uses are like ports that are forwarded to it.
    places = [place.replace("127.0.0.", "127.") for place in fourth.places.values()]
    with af.connect(places, tls=machines.certs / "me", timeout=SOON) as cluster:
        assert set(cluster.masters) == {*MASTERS}
        assert cluster.add_master(timeout=SOON).id == "m4"
        assert set(cluster.masters) == {*MASTERS, "m4"}
        assert cluster._backend.site.nodes.masters["m4"][0] == "127.2"
        assert cluster.diagnose().startswith("The certificate of m4 expires on 20")
        with machines.connect() as other:
            assert other._backend.site.nodes.masters["m4"][0] == "127.0.0.2"
        cluster.partition({"m4"}, set(MASTERS))
        assert cluster.client("c").set("cut", 1) is None
        cluster.heal()
        cluster.remove_master("m4", timeout=SOON)
        assert set(cluster.masters) == {*MASTERS}
        assert fourth.await_end("m4") == 0


@pytest.mark.slow
def test_a_master_that_was_removed_after_its_end_is_not_missed(machines, fourth):
    with af.connect(fourth.places.values(), tls=machines.certs / "me", timeout=SOON) as cluster:
        cluster.add_master(timeout=SOON)
        fourth.end("m4", signal.SIGKILL)
        cluster.remove_master("m4", timeout=SOON)
        assert "m4" not in str(cluster.diagnose())


def test_what_belongs_to_other_machines_is_refused_with_what_to_do_there(machines):
    with machines.connect() as cluster:
        for fault in (cluster.kill, cluster.restart, cluster.pause):
            with pytest.raises(Refused, match="m1 is a process on another machine and cannot be"):
                fault("m1")
        for grow in (cluster.add_worker, cluster.adapt):
            with pytest.raises(Refused, match="agentflow worker NAME"):
                grow()
        with pytest.raises(Refused, match="agentflow master NAME --join"):
            cluster.add_master()
        with pytest.raises(InvalidConfig, match=r"af.connect\(\.\.\., locks=\.\.\.\)"), cluster.lock("x"):
            pass


def test_a_client_that_cannot_connect_is_told_why(machines, machines_at, tmp_path):
    place = machines.places["m1"]
    with pytest.raises(NoResponders, match=r"no master answers: 127\.0\.0\.9:1: Connection refused"):
        af.connect("127.0.0.9:1", tls=machines.certs / "me")
    with pytest.raises(InvalidConfig, match="is not an address; write host:port"):
        af.connect("127.0.0.9:x", tls=machines.certs / "me")
    with pytest.raises(InvalidConfig, match="is for master 'm1', not for client"):
        af.connect(place, tls=machines.certs / "m1")
    stranger = machines_at(tmp_path)
    stranger.certify(clients="me")
    with pytest.raises(Refused, match="one folder of `agentflow certs`"):
        af.connect(place, tls=stranger.certs / "me")


@pytest.mark.slow
def test_a_node_that_cannot_take_part_ends_with_a_line_that_says_why(machines, tmp_path):
    peers = f"m1={machines.places['m1']}"

    def said(*command):
        done = subprocess.run(
            [sys.executable, "-m", "agentflow", *command], capture_output=True, text=True, timeout=SOON
        )
        assert (done.returncode, done.stdout) == (2, "")
        return done.stderr

    master = ("master", "m1", "--data", str(tmp_path), "--tls", str(machines.certs / "m1"))
    assert "m1 cannot listen at" in said(*master, "--peers", peers, "--listen", machines.places["m1"])
    assert "--peers names m2, but not m1" in said(*master, "--peers", "m2=127.0.0.3:1")
    assert "--founders names m9, but --peers does not" in said(
        *master, "--peers", peers, "--founders", "m1,m9"
    )
    worker = ("worker", "w1", "--tls", str(machines.certs / "w1"), "--objects", str(tmp_path / "values"))
    with socket.socket() as not_listening:
        not_listening.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{not_listening.getsockname()[1]}"
        assert f"no master answers: {address}: Connection refused" in said(*worker, "--masters", address)


def test_commands_show_the_cluster(machines, capsys):
    address, tls = machines.places["m2"], machines.certs / "me"
    with machines.connect() as cluster:
        run = cluster.submit(pow, 2, 10).wait(SOON)
    assert run_status(address, tls, as_json=True) == 0
    shown = json.loads(capsys.readouterr().out)
    kinds = {node["node"]: node["kind"] for node in shown["nodes"]}
    assert kinds == {**dict.fromkeys(MASTERS, "master"), "w1": "worker"}
    assert run_status(address, tls, as_json=False) == 0
    assert "0 of 3 slots, group cpu" in capsys.readouterr().out
    assert run_runs(address, tls, as_json=True) == 0
    row = json.loads(capsys.readouterr().out)[-1]
    assert (row["run"], row["name"], row["tasks"], row["done"]) == (run.id, "pow", "1 completed", True)


def test_the_panel_of_a_client_without_agents_shows_those_of_another(machines):
    with machines.connect() as cluster, machines.connect() as viewer:
        cluster.agent("writer").on("task_request")(lambda message: "a draft")
        cluster.agent("editor").request("writer", timeout_ms=SOON * 1000).result()
        view = viewer.watch()
        until(lambda: b"a draft" in view.fixed)


@pytest.mark.slow
def test_a_command_opens_the_cluster_to_browsers_until_it_is_interrupted(machines, interruptible):
    options = ["--tls", str(machines.certs / "me"), "--listen", "0", "--no-browser"]
    command = [sys.executable, "-m", "agentflow", "watch", machines.addresses, *options]
    with running(command, stdout=subprocess.PIPE, text=True) as watching:
        name, url = watching.stdout.readline().strip().split(" is at ")
        assert name == "cluster 'etl'"
        browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
        with browser.open(url, timeout=SOON) as page:
            assert b"page.js" in page.read()
            assert page.url == url.partition("?")[0]
        watching.send_signal(signal.SIGINT)
        assert watching.wait(SOON) == 130
    with machines.connect() as cluster:
        assert cluster.leader is not None


@pytest.mark.slow
def test_a_command_serves_the_metrics_until_it_is_interrupted(machines, interruptible):
    options = ["--tls", str(machines.certs / "me"), "--listen", "0"]
    command = [sys.executable, "-m", "agentflow", "metrics", machines.addresses, *options]
    with running(command, stdout=subprocess.PIPE, text=True) as serving:
        url = re.search(r"http://\S+/metrics", serving.stdout.readline())[0]
        with urllib.request.urlopen(url, timeout=SOON) as page:
            assert b"agentflow_raft_is_leader" in page.read()
        serving.send_signal(signal.SIGINT)
        assert serving.wait(SOON) == 130


@pytest.mark.slow
def test_a_cluster_without_a_majority_is_shown_and_ended(machines_at, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(connected_site, "ELECTION_SECS", 0.1)
    alone, tls = machines_at(tmp_path, *MASTERS), tmp_path / "certs" / "me"
    alone.certify(nodes="m1,m2,m3", clients="me")
    alone.master("m2")
    try:
        alone.await_words("m2")
        capsys.readouterr()
        assert run_status(alone.places["m2"], tls, as_json=True) == 1
        shown = json.loads(capsys.readouterr().out)
        assert (shown["leader"], [node["state"] for node in shown["nodes"]][::2]) == (None, ["down", "down"])
        assert "1 of 3 masters is up, and a majority needs 2" in shown["diagnosis"]
        assert run_stop(alone.places["m2"], tls) == 1
        assert "m1, m3" in (said := capsys.readouterr().out)
        assert "was asked to stop: 1 node." in said
        assert alone.await_end("m2") == 0
    finally:
        for name in list(alone.running):
            alone.end(name, signal.SIGKILL)


@pytest.mark.slow
def test_a_command_ends_the_cluster(machines, capsys):
    """The last test: there is no cluster after it."""
    assert run_stop(machines.places["m2"], machines.certs / "me") == 0
    assert "4 nodes" in capsys.readouterr().out
    assert [machines.await_end(name) for name in (*MASTERS, "w1")] == [0] * 4
    with pytest.raises(NoResponders):
        run_status(machines.places["m2"], machines.certs / "me", as_json=False)
