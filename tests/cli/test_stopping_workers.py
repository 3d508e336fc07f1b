"""Real workers are stopped as a terminal, systemd and a container engine stop them, and their tasks go on."""

import contextlib
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest
from polling import SOON, until

import agentflow as af
from agentflow.cli.stop import run_stop
from agentflow.remote.homes.node_lock import holder

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform == "win32", reason="Windows has no signals to a process tree"),
]


def long_task(folder):
    """Return a task that runs a program until the file `finish` exists. It is pickled by value."""

    def task():
        def run_program():
            script = f"touch {folder}/began-$$; until [ -e {folder}/finish ]; do sleep 0.05; done"
            subprocess.run(["sh", "-c", script], check=True)

        # Python waits for the threads of a pool before it exits.
        with ThreadPoolExecutor(1) as pool:
            pool.submit(run_program).result()
        return "done"

    return task


def await_attempt(folder, number):
    until(lambda: len(list(folder.glob("began-*"))) == number)


def signal_children(process):
    """Send SIGTERM to all descendants of a process, and give it time to notice."""
    children = process.children(recursive=True)
    for child in children:
        with contextlib.suppress(psutil.NoSuchProcess):
            child.terminate()
    time.sleep(0.05)


def attempts_of(run):
    return [(row.state, row.error) for row in run.frames.attempts().fillna({"error": ""}).itertuples()]


@pytest.fixture
def machines(machines_at, tmp_path):
    made = machines_at(tmp_path, "m1")
    (tmp_path / "values").mkdir()
    made.certify(nodes="m1,w1", clients="me")
    made.master("m1")
    yield made
    (tmp_path / "finish").touch()
    for name in list(made.running):
        made.end(name, signal.SIGKILL)


@pytest.mark.parametrize("executor", ["threads", "processes"])
def test_a_task_without_retries_outlasts_three_stops_of_its_worker(machines, tmp_path, executor):
    def start_worker():
        machines.worker("w1", "--executor", executor, "--wait", "60")

    start_worker()
    machines.await_words("m1", "w1")
    with machines.connect() as cluster:
        until(lambda: len(cluster.frames.workers()))
        run = cluster.submit(long_task(tmp_path))
        for number, stop in enumerate([signal.SIGTERM, signal.SIGINT, "children first"], 1):
            await_attempt(tmp_path, number)
            if stop == "children first":
                signal_children(psutil.Process(machines.running["w1"].pid))
                stop = signal.SIGTERM
            assert machines.end("w1", stop) == 0
            start_worker()
        (tmp_path / "finish").touch()
        assert run.result(timeout=SOON) == "done"
        assert attempts_of(run) == [*[("LOST", "Interrupted: w1 was stopped")] * 3, ("COMPLETED", "")]
        assert "failures" not in str(run.explain())

        if executor == "processes":
            error = cluster.submit(lambda: os.kill(os.getpid(), signal.SIGTERM)).exception(timeout=SOON)
            assert "it was ended by SIGTERM" in str(error)
        machines.end("m1", signal.SIGKILL)
        assert machines.end("w1") == 0


@pytest.mark.smoke
def test_a_task_outlasts_three_stops_of_its_home(tmp_path):
    home = tmp_path / "etl"
    try:
        for number in (1, 2, 3):
            with af.Cluster(masters=1, workers=1, home=home) as cluster:
                if number == 1:
                    run_id = cluster.submit(long_task(tmp_path)).id
                await_attempt(tmp_path, number)
                if number == 2:
                    cluster.shutdown()
            run_stop(str(home), None)
        with af.Cluster(home=home) as cluster:
            await_attempt(tmp_path, 4)
            (tmp_path / "finish").touch()
            run = cluster.attach(run_id)
            assert run.result(timeout=SOON) == "done"
            assert [state for state, _ in attempts_of(run)] == ["LOST"] * 3 + ["COMPLETED"]
    finally:
        run_stop(str(home), None)


def test_a_signal_that_first_ends_another_process_of_a_homes_worker_is_no_crash(tmp_path, monkeypatch):
    with af.Cluster(masters=1, workers=1, home=tmp_path / "etl") as cluster:
        try:
            first = cluster.submit(long_task(tmp_path))
            await_attempt(tmp_path, 1)
            monkeypatch.setenv("OTHER_SURROUNDINGS", "1")  # so that it needs a process of its own
            second = cluster.submit(long_task(tmp_path))
            await_attempt(tmp_path, 2)
            worker = psutil.Process(holder(cluster.home.lock_file("worker-1")))
            assert any("guest_process" in " ".join(child.cmdline()) for child in worker.children())
            signal_children(worker)
            worker.terminate()
            for run in (first, second):
                until(lambda run=run: attempts_of(run)[0][0] != "RUNNING")
                assert attempts_of(run) == [("LOST", "Interrupted: worker-1 was stopped")]
        finally:
            cluster.shutdown()
