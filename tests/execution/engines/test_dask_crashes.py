"""A call that ends its process on a real Dask fails alone."""

from __future__ import annotations

import contextlib
import os
import sys
import time

import cloudpickle
import psutil
import pytest
from local_dask import local_dask
from polling import SOON, until

import agentflow as af

dask = pytest.importorskip("dask")
distributed = pytest.importorskip("distributed")

pytestmark = [pytest.mark.filterwarnings("default"), pytest.mark.timeout(600)]

cloudpickle.register_pickle_by_value(sys.modules[__name__])

LOST_WORKER_TIMEOUT = "distributed.deploy.lost-worker-timeout"
PATIENCE_SECS = 5 * SOON
"""Each death takes the start of a process."""


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(watched):
    """Dask's offloading thread lasts as long as the interpreter."""
    distributed.utils._offload_executor.submit(int).result()
    with watched(patience=60.0):
        yield


@contextlib.contextmanager
def one_worker(*, threads=1, allowed_failures=3, **settings):
    """Yield a client of Dask with one worker process, and a cluster on that."""
    with (
        dask.config.set({"distributed.scheduler.allowed-failures": allowed_failures}),
        local_dask(n_workers=1, threads_per_worker=threads, **settings) as client,
        af.Cluster(masters=1, executor=client) as cluster,
    ):
        yield client, cluster


def record(path):
    """Count a call, and return the number of calls so far."""
    with open(path, "a") as file:
        file.write("x")
    return path.stat().st_size


def hold(is_over):
    while not is_over():
        time.sleep(0.01)


def assert_died(error):
    assert isinstance(error, af.PeerDown)
    assert "that ran this died" in str(error)


def test_a_local_cluster_does_not_close_a_worker_that_is_restarting(tmp_path, monkeypatch):
    # With this default, Dask's check falls into the restart after the same death, instead of that after a later one.
    at_once = {"distributed": {"deploy": {"lost-worker-timeout": "0s"}}}
    monkeypatch.setattr(dask.config, "defaults", [*dask.config.defaults, at_once])
    with dask.config.set({LOST_WORKER_TIMEOUT: "0s"}):
        with one_worker() as (client, cluster):
            run = cluster.submit(lambda: os._exit(1) if record(tmp_path / "calls") == 1 else "second")
            until(lambda: run.done or not client.cluster.workers)
            assert len(client.cluster.workers) == 1
            assert run.result(timeout=SOON) == "second"
        assert dask.config.get(LOST_WORKER_TIMEOUT) == "0s"


def test_the_users_own_timeout_closes_the_worker_and_the_run_says_that_dask_has_none(tmp_path):
    with dask.config.set({LOST_WORKER_TIMEOUT: "1ms"}), one_worker() as (client, cluster):
        run = cluster.submit(lambda: hold((tmp_path / "go").exists), id="held")
        until(lambda: "is running" in run.explain("held"))
        psutil.Process(client.cluster.workers[0].pid).kill()
        until(lambda: not client.cluster.workers)
        until(lambda: "Dask has no worker" in cluster.diagnose())
        for explanation in (run.explain(), run.explain("held")):
            assert "Dask has no worker" in explanation
            assert "is running" not in explanation
        (tmp_path / "go").touch()
        client.cluster.scale(1)
        assert run.result(timeout=SOON) is None
