"""Nodes of a home that die come back by themselves, unless somebody wants them down."""

import contextlib
import os
import signal
import subprocess
import sys
import time
import types
from pathlib import Path

import psutil
import pytest
from polling import SOON, until

import agentflow as af
from agentflow.cli.stop import run_stop
from agentflow.remote.homes.home import Home
from agentflow.remote.homes.node_lock import holder
from agentflow.server.restarts import PAUSE_SECS_MAX, Backoff, await_restart, is_wanted


def die_once(mark):
    """Take the worker's process down at the first call, as the system does for want of memory."""
    if not Path(mark).exists():
        Path(mark).touch()
        os.kill(os.getpid(), signal.SIGKILL)
    return os.getpid()


@pytest.fixture
def cluster(tmp_path):
    with af.Cluster(masters=1, workers=1, home=tmp_path / "home") as cluster:
        yield cluster
        cluster.shutdown()


@pytest.mark.slow
def test_a_worker_that_a_task_took_down_is_started_again(cluster, tmp_path):
    run = cluster.submit(die_once, str(tmp_path / "died"))
    assert run.result(timeout=SOON) > 0
    assert list(run.frames.attempts().state) == ["LOST", "COMPLETED"]
    log = cluster.home.log_of("worker-1").read_text()
    assert "worker-1 is started again: it had ended by signal 9, perhaps by one of its tasks" in log


@pytest.mark.slow
def test_nodes_that_the_system_kills_all_at_once_are_started_again(cluster):
    run = cluster.submit(pow, 2, 5).wait(SOON)
    for node in ("master-1", "worker-1"):
        cluster.home.signal(node, signal.SIGKILL)
    until(
        lambda: all(cluster.home.node(node).life == 2 for node in ("master-1", "worker-1")) and cluster.leader
    )
    assert cluster.submit(abs, -run.result()).result(timeout=SOON) == 32
    assert (
        "master-1 is started again: it had ended by signal 9" in cluster.home.log_of("master-1").read_text()
    )


@pytest.mark.slow
def test_a_worker_that_crashes_while_all_masters_are_down_is_there_when_they_return(cluster):
    cluster.submit(int).wait(SOON)
    cluster.kill("master-1")
    cluster.home.signal("worker-1", signal.SIGKILL)
    until(lambda: cluster.home.node("worker-1").life == 2)
    cluster.restart("master-1")
    until(lambda: cluster.leader)
    assert cluster.submit(int).result(timeout=SOON) == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    "end",
    [
        lambda cluster: cluster.kill("master-1"),
        af.Cluster.shutdown,
        lambda cluster: run_stop(cluster.home.folder, None),
    ],
    ids=["kill", "shutdown", "stop"],
)
def test_a_master_that_is_ended_between_its_crash_and_its_restart_stays_down(tmp_path, end):
    with af.Cluster(masters=1, workers=0, home=tmp_path) as cluster:
        home = cluster.home
        supervisor = psutil.Process(holder(home.lock_file("master-1"))).parent()
        supervisor.suspend()
        try:
            home.signal("master-1", signal.SIGKILL)
            assert home.await_end("master-1", SOON)
            end(cluster)
        finally:
            supervisor.resume()
        until(lambda: has_exited(supervisor))
        assert (home.living(), home.node("master-1").life) == ([], 1)


@pytest.mark.slow
def test_opening_a_home_starts_the_nodes_that_died_with_their_supervisor_and_no_others(tmp_path):
    with af.Cluster(masters=1, workers=3, home=tmp_path) as cluster, contextlib.ExitStack() as stack:
        stack.callback(cluster.shutdown)
        home = cluster.home
        until(lambda: all(home.address_of(f"worker-{each}") for each in (1, 2, 3)))
        psutil.Process(holder(home.lock_file("master-1"))).parent().kill()
        home.signal("worker-1", signal.SIGKILL)
        home.signal("worker-2", signal.SIGTERM)
        cluster.kill("worker-3")
        until(lambda: home.living() == ["master-1"])
        with af.Cluster(home=tmp_path) as again:
            assert again.submit(abs, -1).result(timeout=SOON) == 1
        assert home.living() == ["master-1", "worker-1"]


def has_exited(process):
    try:
        return process.status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@pytest.mark.slow
def test_nodes_that_are_new_interpreters_are_guarded_and_ended_alike(cluster, tmp_path):
    """That is how Windows and macOS start them."""
    home = cluster.home
    cluster.kill("worker-1")
    code = "import sys; from agentflow.server.spawned import Home, start_nodes; start_nodes(Home(sys.argv[1]), ['worker-1'])"
    subprocess.run([sys.executable, "-W", "error", "-c", code, home.folder], check=True, timeout=SOON)
    assert home.is_alive("worker-1")
    assert cluster.submit(die_once, str(tmp_path / "died")).result(timeout=SOON) > 0
    home.signal("worker-1", signal.SIGTERM)
    assert home.await_end("worker-1", SOON)
    log = home.log_of("worker-1").read_text()
    assert "worker-1 is started again: it had ended by signal 9" in log
    assert "worker-1 has ended: it received a signal" in log


@pytest.mark.slow
def test_the_crash_of_a_worker_that_got_a_task_is_no_failure_to_start(cluster):
    backoff = Backoff(cluster.home, "worker-1")
    assert [backoff.next_pause_secs() for _ in range(3)] == [0.25, 0.5, 1]
    cluster.submit(int).wait(SOON)
    assert [backoff.next_pause_secs() for _ in range(3)] == [0.25, 0.5, 1]


def test_the_pause_doubles_up_to_a_limit_and_is_short_again_after_a_steady_life(monkeypatch, tmp_path):
    backoff = Backoff(Home(tmp_path), "worker-1")
    assert [backoff.next_pause_secs() for _ in range(9)] == [0.25, 0.5, 1, 2, 4, 8, 16, 30, 30]
    monkeypatch.setattr("agentflow.server.restarts.STEADY_SECS", -1.0)
    assert backoff.next_pause_secs() == 0.25


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="only a fork inherits the lock")
def test_a_restart_waits_while_a_child_of_the_ended_process_holds_its_lock(cluster, monkeypatch):
    home = cluster.home
    cluster.kill("worker-1")
    assert home.await_end("worker-1", SOON)
    home.mark_stopped("worker-1", False)
    held = [home.lock_node("worker-1")]  # it has the pid of this process, which stands for the ended one
    clock = types.SimpleNamespace(monotonic=time.monotonic, sleep=lambda _: os.close(held.pop()))
    monkeypatch.setattr("agentflow.server.restarts.time", clock)
    assert await_restart(home, "worker-1", os.getpid(), 0)
    assert not held


@pytest.mark.slow
def test_a_worker_that_somebody_killed_or_removed_stays_down(cluster):
    home = cluster.home
    assert not await_restart(home, "worker-1", os.getpid(), SOON), "it lives"
    cluster.kill("worker-1")
    assert not is_wanted(home, "worker-1")
    home.mark_stopped("worker-1", False)
    assert is_wanted(home, "worker-1")
    cluster.restart("worker-1")
    assert cluster.submit(int).result(timeout=SOON) == 0
    cluster.kill("worker-1")
    home.mark_stopped("worker-1", False)
    cluster.kill("master-1")
    assert not await_restart(home, "worker-1", os.getpid(), PAUSE_SECS_MAX), (
        "it keeps failing, and there is nobody to work for"
    )
    cluster.restart("master-1")
