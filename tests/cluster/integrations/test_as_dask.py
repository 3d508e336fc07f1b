"""Dask's collections give the same results on a cluster as on Dask's own scheduler."""

import subprocess
import sys
import threading

import dask
import dask.array as da
import dask.bag as db
import dask.dataframe as dd
import numpy as np
import pandas as pd
import pytest
from polling import SOON

import agentflow as af
from agentflow.execution.task_context.caller_settings import CallerSettings

SALES = pd.DataFrame({"shop": np.arange(60) % 7, "amount": np.arange(60.0)})


def product():
    x = da.from_array(np.arange(36.0).reshape(6, 6), chunks=3)
    return (x @ x.T - x.mean(axis=0))[::2]


def square(x):
    return x * x


JOBS = {
    "array": product,
    "random": lambda: da.random.default_rng(1).normal(size=12, chunks=4).cumsum(0),
    "groups": lambda: dd.from_pandas(SALES, 3).groupby("shop").amount.mean(),
    "shuffle": lambda: dd.from_pandas(SALES, 3).sort_values("amount", ascending=False),
    "bag": lambda: db.range(9, 3).map(square).groupby(lambda x: x % 2).map(lambda pair: sum(pair[1])).max(),
    "delayed": lambda: dask.delayed(sum)([dask.delayed(square)(n) for n in range(4)]),
}


@pytest.fixture(params=["threads", "processes", "home"])
def anywhere(request, tmp_path):
    where = {"home": tmp_path} if request.param == "home" else {"executor": request.param}
    with af.Cluster(masters=1, workers=1, max_tasks=2, **where) as cluster:
        yield cluster
        cluster.shutdown()  # a home would outlive the test


@pytest.fixture
def cluster():
    with af.Cluster(masters=1, workers=2) as cluster:
        yield cluster


def last_run(cluster):
    return cluster.attach(list(cluster.runs)[-1])


@pytest.mark.slow
def test_results_equal_those_of_dask(anywhere):
    for name, job in JOBS.items():
        with dask.config.set(scheduler="sync"):
            expected, collection = job().compute(), job()
            np.testing.assert_array_equal(collection.compute(scheduler=anywhere.as_dask()), expected, name)
        with anywhere.as_dask():
            np.testing.assert_array_equal(job().persist().compute(), expected, name)


def test_xarray_computes_on_the_cluster(cluster):
    xr = pytest.importorskip("xarray")
    heat = xr.DataArray(np.arange(24.0).reshape(6, 4), dims=["day", "site"])
    with cluster.as_dask():
        xr.testing.assert_equal(heat.chunk(day=2).mean("day").compute(), heat.mean("day"))
    assert len(cluster.runs) == 1


def test_a_computation_is_one_run_with_names_and_edges(cluster):
    JOBS["delayed"]().compute(scheduler=cluster.as_dask())
    flow = last_run(cluster).flow
    assert (len(cluster.runs), flow.name) == (1, "dask sum")
    assert set(flow.tasks["sum[0]"].dependencies) == {f"square[{n}]" for n in range(4)}


def test_leaving_the_block_restores_the_settings_of_dask(cluster):
    with cluster.as_dask(retries=1):
        assert dask.config.get("dataframe.shuffle.method") == "tasks"
    assert dask.config.get("scheduler", None) is None
    assert dask.config.get("dataframe.shuffle.method", None) is None


def test_tasks_on_threads_share_their_inputs(cluster):
    mine = np.zeros(3)
    passed = dask.delayed(lambda x: x)(mine)
    assert dask.compute(dask.delayed(id)(passed), scheduler=cluster.as_dask()) == (id(mine),)


@pytest.mark.slow
def test_a_long_fused_chain_is_computed(cluster):
    x = da.zeros(2)
    for _ in range(600):
        x = x + 1
    assert list(x.compute(scheduler=cluster.as_dask())) == [600, 600]


def test_store_writes_every_time_even_with_a_cache(tmp_path):
    with af.Cluster(masters=1, workers=1, cache=tmp_path) as cluster, cluster.as_dask():
        for _ in range(2):
            da.store(da.ones(4, chunks=2) + 1, target := np.zeros(4), lock=False)
            assert list(target) == [2] * 4


def test_store_into_memory_is_refused_on_processes():
    with af.Cluster(masters=1, workers=1, executor="processes") as cluster:
        with pytest.raises(af.Refused, match="nothing was written"):
            da.store(da.ones(4, chunks=2) + 1, np.zeros(4), scheduler=cluster.as_dask())
        assert not cluster.runs


def test_the_first_failure_is_raised_and_cancels_the_rest(cluster):
    released = threading.Event()
    slow, bad = dask.delayed(lambda: released.wait(SOON))(), dask.delayed(int)("x")
    with pytest.raises(ValueError, match="invalid literal"):
        dask.compute(slow, bad, scheduler=cluster.as_dask())
    assert "CANCELLED" in set(last_run(cluster).wait(SOON).frames.tasks().state)
    released.set()


def test_a_failed_task_is_retried(cluster):
    task = dask.delayed(lambda: 1 // (af.current_task().number - 1))()
    assert task.compute(scheduler=cluster.as_dask(retries=1)) == 1


def test_a_shuffle_on_disk_is_not_repeated(cluster):
    groups = db.range(4, 2).groupby(lambda x: x // (af.current_task().number - 1), shuffle="disk")
    with pytest.raises(af.Refused, match="rows might be duplicated"):
        groups.compute(scheduler=cluster.as_dask(retries=1))


def test_a_peer_to_peer_shuffle_is_replaced_or_refused(cluster):
    pytest.importorskip("distributed")
    with dask.config.set({"dataframe.shuffle.method": "p2p"}):  # as when the program has a client
        with cluster.as_dask():
            assert len(dd.from_pandas(SALES, 4).shuffle("shop").compute()) == len(SALES)
        with pytest.raises(af.Refused, match="nothing was submitted"):
            dd.from_pandas(SALES, 5).shuffle("shop").compute(scheduler=cluster.as_dask())


def test_num_workers_is_not_ignored_silently(cluster):
    with pytest.warns(UserWarning, match="max_tasks=3"):
        JOBS["delayed"]().compute(scheduler=cluster.as_dask(), num_workers=3)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("job", JOBS)
def test_a_computation_that_is_built_again_comes_from_the_cache(job, tmp_path):
    for _ in range(2):
        with af.Cluster(masters=1, workers=1, cache=tmp_path) as cluster, cluster.as_dask():
            np.testing.assert_array_equal(JOBS[job]().compute(), JOBS[job]().compute(scheduler="sync"))
            tasks = last_run(cluster).frames.tasks()
    assert tasks.cached.all()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("kind", ["csv", "parquet"])
def test_an_edited_file_is_read_again(kind, tmp_path):
    path = str(tmp_path / f"sales.{kind}")
    with af.Cluster(masters=1, workers=1, cache=tmp_path / "cache") as cluster, cluster.as_dask():
        for amount in (1, 2):
            getattr(SALES.assign(amount=amount), f"to_{kind}")(path)
            assert getattr(dd, f"read_{kind}")(path).amount.sum().compute() == 60 * amount


def test_importing_dask_changes_no_setting_that_cache_keys_include():
    assert pd.get_option("compute.use_numexpr") is False
    options = CallerSettings.capture().values.get("pandas options", {})
    assert ("compute.use_numexpr" in options) == ("numexpr" in sys.modules)


def test_without_dask_the_error_names_the_extra():
    code = "import sys, agentflow; sys.modules['dask'] = None; agentflow.Simulation().as_dask()"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert "the extra 'dask', needs the package 'dask': pip install" in done.stderr


SLICES_AN_ARGUMENT = """
import gc, agentflow as af, dask.array as da, numpy as np

def head(array):
    return array[:3].size, gc.isenabled()

with af.Cluster(masters=1, workers=1, executor="processes") as cluster:
    print(cluster.submit(head, da.from_array(np.arange(20_000), chunks=2000)).result())
"""


@pytest.mark.slow
def test_a_worker_that_imports_dask_while_it_loads_a_large_argument_keeps_collecting_garbage():
    output = subprocess.check_output([sys.executable, "-c", SLICES_AN_ARGUMENT], text=True, timeout=2 * SOON)
    assert output == "(3, True)\n"
