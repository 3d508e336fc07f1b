"""Several threads may use, create and close a cluster at the same time."""

import contextlib
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from polling import SOON

import agentflow as af


def at_once(*calls):
    together = threading.Barrier(len(calls))

    def begin(call):
        together.wait(SOON)
        return call()

    with ThreadPoolExecutor(len(calls)) as pool:
        return list(pool.map(begin, calls))


def test_threads_that_create_a_cluster_of_one_name_get_the_same():
    one, other = at_once(*[lambda: af.Cluster(masters=1, workers=1, name="contested")] * 2)
    with one, other:
        assert one is other


@pytest.mark.parametrize("place", ["kernel", pytest.param("home", marks=pytest.mark.slow)])
def test_calls_end_with_our_own_errors_when_two_threads_close_their_cluster(place, tmp_path):
    cluster = af.Cluster(masters=1, workers=1, home=tmp_path if place == "home" else None)
    calls = [cluster.queue_stats, lambda: cluster.submit(abs, -1).wait().release(), lambda: cluster.leader]
    under_way = threading.Barrier(len(calls) + 2)

    def repeat():
        call = calls.pop()
        call()
        under_way.wait(SOON)
        with contextlib.suppress(af.AgentflowError):
            while not cluster._backend.closed:
                call()

    def close():
        under_way.wait(SOON)
        cluster.shutdown()

    at_once(close, close, *[repeat] * len(calls))


def test_a_run_that_outlives_the_modules_at_exit_prints_nothing():
    program = """if True:
        import sys, agentflow as af
        run = af.Cluster(masters=1, workers=1).submit(abs, -1).wait()
        sys.kept = dict(sys.modules)
    """
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, check=True).stderr == b""
