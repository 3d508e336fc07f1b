"""The check for threads that a test leaves behind."""

import threading
from contextlib import ExitStack, closing

import pytest
from leaks import watch
from polling import SOON

import agentflow as af


def start_threads(cluster, count):
    together = threading.Barrier(count)
    cluster.map(lambda _: together.wait(SOON), range(count)).result(timeout=SOON)


def test_a_shared_cluster_may_keep_more_idle_threads_than_before():
    with closing(af.Cluster(masters=1, workers=1)) as cluster:
        start_threads(cluster, 1)
        before = set(threading.enumerate())
        with watch():
            start_threads(cluster, 4)
        assert any(thread.name.startswith("worker-1/") for thread in set(threading.enumerate()) - before)


def test_the_idle_threads_of_a_new_cluster_are_left_behind():
    with (
        ExitStack() as later,
        pytest.raises(pytest.fail.Exception, match="thread worker-1/"),
        watch(patience=0),
    ):
        start_threads(later.enter_context(closing(af.Cluster(masters=1, workers=1))), 1)
