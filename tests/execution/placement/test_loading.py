"""The processes that start with a cluster."""

import multiprocessing
import os
import subprocess
import sys

import psutil
import pytest
from polling import SOON

import agentflow as af
from agentflow.executors import ProcessRunner


def pids_of(cluster):
    launcher = cluster._backend.launcher
    own = [runner for runner in launcher.runners.values() if isinstance(runner, ProcessRunner)]
    return {*launcher.pool_pids(), *(pid for runner in own for pid in runner.pids())}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "count"),
    [
        ({"executor": "auto"}, 2),
        ({"executor": "processes", "workers": 1, "max_tasks": 2}, 2),
        ({"executor": "processes", "workers": 3, "max_tasks": 3}, 4),
    ],
)
def test_the_first_call_runs_in_a_process_that_started_with_the_cluster(two_cores, options, count):
    with af.Cluster(1, **options) as cluster:
        early = pids_of(cluster)
        assert len(early) == count
        assert cluster.submit(os.getpid, executor="processes").result(timeout=SOON) in early
    assert not any(map(psutil.pid_exists, early))


def test_a_default_cluster_starts_no_process(threads):
    assert threads.map(abs, range(100)).result() == list(range(100))
    assert not pids_of(threads)


def test_the_first_call_sees_a_folder_and_a_variable_that_were_set_after_the_start(monkeypatch, tmp_path):
    with af.Cluster(1, max_workers=1, executor="processes") as cluster:
        monkeypatch.chdir(tmp_path)
        monkeypatch.setenv("OMP_NUM_THREADS", "7")
        run = cluster.submit(lambda: (os.getcwd(), os.environ["OMP_NUM_THREADS"]))
        assert run.result(timeout=SOON) == (os.getcwd(), "7")


def test_a_cluster_works_on_threads_where_no_process_can_start(two_cores, monkeypatch):
    monkeypatch.setitem(multiprocessing.current_process()._config, "daemon", True)
    with af.Cluster(1, executor="auto") as cluster:
        assert cluster.map(abs, range(10)).result() == list(range(10))
        assert not pids_of(cluster)


WITH_A_CHILD = """
import multiprocessing
import agentflow as af

cluster = af.Cluster(1, executor="processes")

def work():
    global own
    own = af.Cluster(1, executor="processes")

if __name__ == "__main__":
    child = multiprocessing.get_context("spawn").Process(target=work)
    child.start()
    child.join(50)
    print(child.exitcode)
    child.kill()
"""


@pytest.mark.slow
def test_a_child_of_multiprocessing_can_import_a_cluster_and_leave_another_open(tmp_path):
    (script := tmp_path / "script.py").write_text(WITH_A_CHILD)
    assert subprocess.check_output([sys.executable, script], text=True, timeout=2 * SOON) == "0\n"
