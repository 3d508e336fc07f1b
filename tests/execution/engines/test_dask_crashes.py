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
from agentflow.core.control.rules import RULES
from agentflow.execution.engines import engine_batch, engine_calls
from agentflow.execution.engines.engine_job import FIRST_POST_SECS
from agentflow.execution.engines.on_dask import SCATTER_BYTES, DaskAdapter
from agentflow.executors.timeouts import Stopwatch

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


@pytest.fixture(autouse=True)
def inline_code(monkeypatch):
    """Once other tests have imported many modules, their source would be scattered, and be lost with each worker."""
    monkeypatch.setattr(engine_calls, "INLINE_CODE_BYTES", sys.maxsize)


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


@pytest.mark.slow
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


def end_for_good(client):
    """Close the only worker of a `LocalCluster`, and wait until `scale()` can replace it."""
    dask_cluster = client.cluster
    dask_cluster.sync(dask_cluster.workers[0].close)
    until(lambda: not dask_cluster.workers)


@pytest.mark.slow
def test_scale_replaces_a_worker_that_has_ended_while_a_call_was_on_dask(tmp_path):
    with one_worker() as (client, cluster):
        run = cluster.submit(lambda: hold(lambda: False) if record(tmp_path / "calls") == 1 else "second")
        until((tmp_path / "calls").exists)
        end_for_good(client)
        client.cluster.scale(1)
        assert run.result(timeout=PATIENCE_SECS) == "second"


@pytest.mark.slow
def test_scale_replaces_a_worker_that_has_ended_just_after_the_last_call():
    with one_worker(processes=False) as (client, cluster):
        assert cluster.submit(abs, -1).result(timeout=SOON) == 1
        end_for_good(client)
        client.cluster.scale(1)
        assert cluster.submit(abs, -2).result(timeout=SOON) == 2


@pytest.mark.slow
def test_dasks_timeout_is_off_only_while_one_of_the_clusters_has_a_call_on_dask(tmp_path):
    default = dask.config.get(LOST_WORKER_TIMEOUT)
    with one_worker(threads=2, processes=False) as (client, cluster):
        for name in "first", "second":
            run = cluster.submit(
                lambda path: record(path) and hold(lambda: not path.exists()), tmp_path / name
            )
            until((tmp_path / name).exists)
            with af.Cluster(masters=1, executor=client) as other:
                assert other.submit(abs, -1).result(timeout=SOON) == 1
            assert dask.config.get(LOST_WORKER_TIMEOUT) != default
            (tmp_path / name).unlink()
            run.result(timeout=SOON)
            until(lambda: dask.config.get(LOST_WORKER_TIMEOUT) == default)


@pytest.mark.slow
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
        client.cluster.scale(2)  # Dask may close another worker of the old name too
        assert run.result(timeout=SOON) is None


@pytest.mark.slow
def test_the_timeout_of_a_call_stops_while_it_waits_to_be_sent_again(tmp_path, monkeypatch):
    stopwatches = []
    monkeypatch.setattr(
        Stopwatch,
        "in_file",
        lambda self, new, real=Stopwatch.in_file: stopwatches.append(self) or real(self, new),
    )
    with dask.config.set({LOST_WORKER_TIMEOUT: "1ms"}), one_worker(allowed_failures=0) as (client, cluster):
        run = cluster.submit(
            lambda: os._exit(1) if record(tmp_path / "calls") == 1 else 2, timeout=PATIENCE_SECS
        )
        until(lambda: not client.cluster.workers)
        until(lambda: not stopwatches[0].has_begun)
        client.cluster.scale(2)  # Dask may close another worker of the old name too
        assert run.result(timeout=SOON) == 2


@pytest.mark.slow
def test_a_call_that_runs_beside_one_that_ends_the_process_does_not_fail(tmp_path):
    def bystander():
        if record(tmp_path / "calls") == 1:
            time.sleep(3 * FIRST_POST_SECS)  # so that the program knows that it runs
            (tmp_path / "go").touch()
            hold(lambda: False)
        hold(lambda: len(distributed.get_worker().state.executing) == 2 or (tmp_path / "failed").exists())
        time.sleep(3 * FIRST_POST_SECS)  # the other would crash by then, if it did not wait for its turn
        return "unharmed"

    def crash():
        hold((tmp_path / "go").exists)
        psutil.Process().kill()

    with one_worker(threads=2, allowed_failures=0) as (_, cluster):
        innocent, guilty = cluster.submit(bystander, priority="high"), cluster.submit(crash)
        assert_died(guilty.exception(PATIENCE_SECS))
        (tmp_path / "failed").touch()
        assert innocent.result(timeout=PATIENCE_SECS) == "unharmed"


@pytest.mark.slow
def test_a_call_that_runs_alone_can_wait_for_tasks_of_dasks_own(tmp_path):
    def compute(i):
        if record(tmp_path / "calls") == 1:
            tasks = distributed.get_worker().state.tasks
            hold(lambda: sum(key.startswith("compute-") for key in list(tasks)) == 2)
            os._exit(1)
        with distributed.worker_client() as client:
            return client.submit(abs, -i).result()

    with one_worker(allowed_failures=0) as (_, cluster):
        runs = [cluster.submit(compute, i) for i in range(2)]
        assert [run.result(timeout=PATIENCE_SECS) for run in runs] == [0, 1]


@pytest.mark.slow
def test_an_item_of_a_map_that_ends_its_process_fails_alone():
    def square(i):
        if i == 500:
            os._exit(1)
        return i * i

    with one_worker(threads=2, allowed_failures=0) as (_, cluster):
        results = list(cluster.map(square, range(600)).results("return", timeout=PATIENCE_SECS).values())
    assert "PeerDown" in repr(results.pop(500))
    assert results == [i * i for i in range(600) if i != 500]


@pytest.mark.slow
def test_a_call_that_dask_has_given_up_kills_only_one_more_worker(tmp_path):
    with one_worker(allowed_failures=1) as (_, cluster):
        assert_died(cluster.submit(lambda: os._exit(record(tmp_path / "calls"))).exception(PATIENCE_SECS))
    assert (tmp_path / "calls").stat().st_size == 3


@pytest.mark.slow
@pytest.mark.parametrize("source", ["result", "argument"])
def test_a_call_fails_alone_although_each_of_its_crashes_takes_the_input_of_all(source, monkeypatch):
    def measure(data, i):
        return len(data) if i else os._exit(1)

    monkeypatch.setattr(engine_batch, "SUSPECT_DEATHS", 1)
    flow = af.Workflow("readers")
    data = flow.add(bytes, SCATTER_BYTES) if source == "result" else bytes(SCATTER_BYTES)
    readers = [flow.add(measure, data, i, priority="low" if i else "high") for i in range(3)]
    with one_worker() as (_, cluster):
        run = cluster.submit(flow)
        assert_died(run.exception(PATIENCE_SECS))
        assert [run.result(each, timeout=SOON) for each in readers[1:]] == [SCATTER_BYTES] * 2


def test_a_result_that_was_lost_three_times_is_not_left_on_dask_again():
    with one_worker(processes=False) as (client, cluster):
        run = cluster.submit(bytes, SCATTER_BYTES)
        for _ in range(RULES.lineage_limit + 2):
            assert len(run.result(timeout=SOON)) == SCATTER_BYTES
            client.cancel([distributed.Future(key, client) for key in client.futures.copy()])
        assert len(run.frames.attempts()) == 1 + RULES.lineage_limit


@pytest.mark.slow
def test_an_argument_is_sent_again_if_the_worker_dies_that_receives_it():
    with one_worker() as (client, cluster):
        client.run(lambda dask_worker: dask_worker.handlers.update(update_data=lambda **_: os._exit(1)))
        assert cluster.submit(len, bytes(SCATTER_BYTES)).result(timeout=PATIENCE_SECS) == SCATTER_BYTES


def test_an_argument_is_sent_again_if_it_is_lost_before_its_job_is_submitted(monkeypatch):
    scattered, put = [], DaskAdapter.put

    def lose_the_first(self, value, size):
        scattered.append(future := put(self, value, size))
        if len(scattered) == 1:
            future.cancel()
        return future

    monkeypatch.setattr(DaskAdapter, "put", lose_the_first)
    with one_worker(processes=False) as (_, cluster):
        assert cluster.submit(len, bytes(SCATTER_BYTES)).result(timeout=SOON) == SCATTER_BYTES
    assert len(scattered) == 2
