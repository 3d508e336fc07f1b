"""The processes of a cluster's first map start while it is submitted."""

import os

import psutil
import pytest
from polling import SOON, until

import agentflow as af

pytestmark = pytest.mark.skipif(os.name == "nt", reason="it tells worker processes by their command lines")


@pytest.fixture
def workers():
    """Return a function that lists the ids of the worker processes that the test has started."""

    def pids():
        children = [each for each in psutil.Process().children() if each.status() != "zombie"]
        return {each.pid for each in children if "agentflow-worker" in each.cmdline()}

    before = pids()
    return lambda: pids() - before


def two_processes(**options):
    return af.Cluster(masters=1, workers=2, max_tasks=1, executor="processes", **options)


def test_they_start_before_the_masters_have_the_run_and_inherit_what_the_program_has_then(
    workers, monkeypatch, tmp_path
):
    def inherited(_):
        import sys

        return os.getpid(), sys.flags.hash_randomization, os.getcwd()

    with two_processes() as cluster:
        assert not workers()
        monkeypatch.setenv("PYTHONHASHSEED", "0")
        monkeypatch.chdir(tmp_path)
        cluster.pause("master-1")
        with pytest.raises(af.Unknown):
            cluster.map(inherited, range(8), commit_timeout=0.01)
        until(lambda: len(workers()) == 2)
        early = workers()
        cluster.resume("master-1")
        results = cluster.map(inherited, range(8)).result(timeout=SOON)
        assert set(results) <= {(pid, 0, str(tmp_path.resolve())) for pid in early}
        assert workers() == early
    assert not workers()


def test_they_end_with_their_worker_or_cluster_although_they_never_got_a_call(workers):
    with two_processes() as cluster:
        cluster.pause("master-1")
        with pytest.raises(af.Unknown):
            cluster.map(abs, range(8), commit_timeout=0.01)
        until(lambda: len(workers()) == 2)
        cluster.kill("worker-1")
        until(lambda: len(workers()) == 1)
        cluster.close()
    assert not workers()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("items", "options", "count"), [(8, {"executor": "threads"}, 0), (1, {}, 1)])
def test_a_map_starts_no_process_that_it_cannot_use(workers, items, options, count):
    with two_processes() as cluster:
        cluster.map(abs, range(items), **options).result(timeout=SOON)
        assert len(workers()) == count
