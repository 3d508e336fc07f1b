"""Dask's futures, Ray's references and persisted collections as arguments, on a real Dask and a real Ray."""

from __future__ import annotations

import dataclasses
import enum
import functools
import gc
import importlib
import os
import pickle
import sys
import threading
import time
from collections import namedtuple

import cloudpickle
import numpy as np
import pandas as pd
import pytest
from local_dask import local_dask
from local_ray import local_ray
from polling import SOON, until

import agentflow as af
from agentflow.execution.engines.on_dask import DaskAdapter
from agentflow.execution.submission.future_arguments import FutureArgument

distributed = pytest.importorskip("distributed")

import dask  # noqa: E402
import dask.array as da  # noqa: E402
import dask.bag as db  # noqa: E402
import dask.dataframe as dd  # noqa: E402

pytestmark = [pytest.mark.filterwarnings("default"), pytest.mark.timeout(600)]

cloudpickle.register_pickle_by_value(sys.modules[__name__])

Pair = namedtuple("Pair", "left right")


@dataclasses.dataclass
class Holder:
    future: object


class OnDask:
    def __init__(self, client):
        self.executor, self.put = client, lambda value: client.scatter([value], hash=False)[0]
        self.get = client.gather

    def submit(self, fn, *args):
        return self.executor.submit(fn, *args, pure=False)


class OnRay:
    def __init__(self, ray):
        self.executor, self.put, self.get, self.ray = "ray", ray.put, ray.get, ray

    def submit(self, fn, *args):
        call = cloudpickle.dumps(functools.partial(fn, *args))  # Ray's own pickler would import this module
        return self.ray.remote(lambda: pickle.loads(call)()).remote()


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(watched):
    """The tests share the engines. Dask's offloading thread lasts as long as the interpreter."""
    distributed.utils._offload_executor.submit(int).result()
    with watched(patience=60.0):
        yield


@pytest.fixture(scope="module")
def client(nothing_left_behind):
    with local_dask(n_workers=1, threads_per_worker=1) as client:
        yield client


@pytest.fixture(scope="module", params=["dask", pytest.param("ray", marks=pytest.mark.slow)])
def engine(request):
    if request.param == "dask":
        yield OnDask(request.getfixturevalue("client"))
    else:
        with local_ray(num_cpus=1, object_store_memory=200_000_000) as ray:
            yield OnRay(ray)


@pytest.fixture(scope="module")
def cluster(engine):
    with af.Cluster(masters=1, executor=engine.executor) as cluster:
        yield cluster


@pytest.fixture
def on_dask(client):
    with af.Cluster(masters=1, executor=client) as cluster:
        yield cluster


@pytest.fixture
def nothing_fetched(monkeypatch):
    monkeypatch.setattr(FutureArgument, "_gather", lambda self: pytest.fail("it passed through the program"))


def same(*args, **kwargs):
    return args, kwargs


def bump(_, values):
    values += 1
    return int(values.sum())


def after(path, value):
    while not os.path.exists(path):
        time.sleep(0.01)
    return value


def scatter_anew(client, key, value):
    """Give a key another value."""
    if key in client.futures:
        distributed.Future(key, client).cancel()
    until(lambda: not any(client.run(lambda dask_worker: key in dask_worker.data).values()))
    return client.scatter({key: value})[key]


def error_of(run):
    error = run.exception(timeout=SOON)
    return error.__cause__ if isinstance(error, af.TaskFailed) else error


# --- Arguments ----------------------------------------------------------------------------------------------------


@pytest.mark.slow
def test_a_future_arrives_as_its_value_in_any_container(engine, cluster, nothing_fetched):
    def arguments(one, none):
        return one, [one, (none, {"a": Pair(one, 2)})], {one}, [one] * 300

    futures = arguments(engine.put(1), engine.submit(print))
    assert cluster.submit(same, *futures, named=futures).result(timeout=SOON) == same(
        *arguments(1, None), named=arguments(1, None)
    )


@pytest.mark.slow
def test_every_way_to_submit_passes_the_value(engine, cluster, nothing_fetched):
    ten, items = engine.put(10), [engine.put(n) for n in range(6)]
    expected = [10 + n for n in range(6)]

    def add(n, more):
        return n + more

    assert cluster.map(add, items, more=ten).result(timeout=SOON) == expected
    assert cluster.map(add, items, more=ten, chunksize=4).result(timeout=SOON) == expected
    assert list(cluster.imap(add, items, more=ten)) == expected
    assert list(cluster.apply(add, pd.Series(range(6)), more=ten).result(timeout=SOON)) == expected
    with cluster.as_executor() as executor:
        assert list(executor.map(add, items, [ten] * 6)) == expected
    flow = af.Workflow("sums")
    flow.map(add, flow.add(list, items), more=ten)
    assert cluster.submit(flow).result(timeout=SOON) == expected


@pytest.mark.slow
def test_a_large_argument_with_a_future_serves_every_call(engine, cluster, nothing_fetched):
    table = {n: bytes([n]) * 4000 for n in range(40)} | {"more": engine.put(10)}
    run = cluster.map(lambda n, table: n + table["more"], [engine.put(1), 2, engine.put(3)], table=table)
    assert run.result(timeout=SOON) == [11, 12, 13]


@pytest.mark.slow
def test_a_value_has_the_classes_of_the_call_that_receives_it(engine, cluster, nothing_fetched):
    # Ray's own pickler sends only local classes by value here.
    Side = enum.Enum("Side", "LEFT", module="__main__")

    @dataclasses.dataclass
    class Order:
        side: Side
        prices: object

    def check(orders):
        (order,) = orders
        order.prices += 1
        return isinstance(order, Order), order.side is Side.LEFT, int(order.prices.sum())

    future = engine.put(np.array([Order(Side.LEFT, np.zeros(20_000))]))
    assert cluster.map(check, [future] * 3).result(timeout=SOON) == [(True, True, 20_000)] * 3


@pytest.mark.slow
def test_a_class_that_only_a_future_brings_comes_back_and_later_calls_still_update_it(engine, cluster):
    class Tariff:
        rate = 1

    returned = cluster.submit(same, engine.put(Tariff())).result(timeout=SOON)
    assert type(returned[0][0]) is Tariff
    Tariff.rate = 2
    assert cluster.submit(lambda: Tariff.rate).result(timeout=SOON) == 2


def test_a_value_that_cannot_be_pickled_gets_the_classes_of_the_call_too(client, on_dask):
    class Model:
        def __init__(self):
            self.guard = threading.Lock()

    future = client.submit(Model, pure=False)
    run = on_dask.submit(lambda model: (isinstance(model, Model), model.guard.locked()), future)
    assert run.result(timeout=SOON) == (True, False)


@pytest.mark.slow
def test_a_value_has_the_programs_version_of_its_module(client, on_dask, tmp_path, monkeypatch):
    source = "class Part:\n    owner = {!r}\ndef check(part): return isinstance(part, Part), part.owner"
    for name in ("worker", "program"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "scattered_parts.py").write_text(source.format(name))
    client.run(lambda folder: sys.path.append(folder), str(tmp_path / "worker"))
    monkeypatch.syspath_prepend(tmp_path / "program")
    module = importlib.import_module("scattered_parts")
    try:
        future = client.scatter(module.Part())
        assert on_dask.submit(module.check, future).result(timeout=SOON) == (True, "program")
        assert client.submit(module.check, future).result(timeout=SOON) == (True, "worker")
    finally:
        del sys.modules["scattered_parts"]


def test_a_wrapper_in_a_value_is_not_taken_for_the_function_whose_name_it_has(client, on_dask):
    @functools.wraps(until)
    def wrapper():
        return "wrapped"

    future = client.submit(lambda: wrapper, pure=False)
    assert on_dask.submit(lambda function: function(), future).result(timeout=SOON) == "wrapped"


@pytest.mark.slow
def test_a_call_may_write_to_its_own_copy(engine, cluster):
    values = engine.put(np.zeros(100_000))
    assert cluster.map(bump, range(40), values=values).result(timeout=SOON) == [100_000] * 40
    assert not engine.get(values).any()


@pytest.mark.slow
def test_a_call_waits_for_a_pending_future_that_the_program_has_dropped(engine, cluster, tmp_path):
    pending, held = engine.submit(after, tmp_path / "go", 5), engine.put(2)
    run = cluster.submit(pow, pending, held, timeout=SOON)
    getattr(held, "release", int)()
    del pending, held
    gc.collect()
    (tmp_path / "go").touch()
    assert run.result(timeout=SOON) == 25


@pytest.mark.slow
def test_a_failed_future_fails_only_its_own_calls(engine, cluster):
    items = [*range(60), engine.submit(int, "x"), *[engine.put(7)] * 20]
    run = cluster.map(abs, items).wait(SOON)
    assert run.counts["COMPLETED"] == 80
    assert isinstance(error_of(run), ValueError)


@pytest.mark.slow
def test_a_future_inside_another_object_stays_a_future(engine, cluster):
    def read(holder):
        if type(holder.future).__name__ == "ObjectRef":
            return sys.modules["ray"].get(holder.future)
        return dask.delayed(abs)(holder.future).compute()

    assert cluster.submit(read, Holder(engine.put(3))).result(timeout=SOON) == 3


@pytest.mark.slow
def test_other_executors_of_a_cluster_get_copies_of_the_value(engine):
    workers = {"far": engine.executor, "here": "threads", "apart": "processes"}
    with af.Cluster(masters=1, workers=workers, max_tasks=1) as cluster:
        values, failed = engine.put(np.zeros(3)), engine.submit(int, "x")
        for group in workers:
            assert cluster.map(bump, range(30), values=values, group=group).result(timeout=SOON) == [3] * 30
            run = cluster.map(abs, [*range(30), failed, 1], group=group).wait(SOON)
            assert run.counts["COMPLETED"] == 31
            assert isinstance(error_of(run), ValueError), group


@pytest.mark.slow
def test_on_threads_alone_a_task_gets_the_future_itself(engine):
    with af.Cluster(masters=1, workers=1) as cluster:
        assert cluster.submit(lambda future: engine.get(future), engine.put(4)).result(timeout=SOON) == 4


@pytest.mark.slow
def test_a_result_from_a_future_is_neither_cached_nor_reused(engine, tmp_path):
    future = engine.put(-1)
    with af.Cluster(masters=1, executor=engine.executor, cache=tmp_path) as cluster:
        with pytest.warns(UserWarning, match="the value of a future is on Dask or Ray"):
            runs = [cluster.submit(abs, future).wait(SOON) for _ in range(2)]
        assert not runs[1].frames.tasks().cached.any()


def test_a_key_that_is_scattered_again_is_not_reused(client, on_dask):
    def flow(value):
        made = af.Workflow("rate")
        made.add(abs, scatter_anew(client, "rate", value))
        return made

    first = on_dask.submit(flow(-1)).wait(SOON)
    with pytest.warns(UserWarning, match="computed again"):
        assert on_dask.submit(flow(-2), reuse=first).result(timeout=SOON) == 2


def test_a_cancelled_or_unbound_future_is_named(client, on_dask, tmp_path):
    pending = client.submit(after, tmp_path / "go", 1)
    runs = [on_dask.submit(abs, pending)]
    pending.cancel()
    until(pending.cancelled)
    runs += [on_dask.submit(abs, pending), on_dask.submit(abs, pickle.loads(pickle.dumps(pending)))]
    (tmp_path / "go").touch()
    for run, fact in zip(runs, ["was cancelled", "was cancelled", "has no client"], strict=True):
        assert isinstance(error := error_of(run), af.Refused)
        assert pending.key in str(error)
        assert fact in str(error)


def test_a_future_of_another_dask_is_not_taken_for_one_with_its_key(client, on_dask):
    with local_dask(n_workers=1, threads_per_worker=1, processes=False) as other:
        futures = [each.scatter({"shared": value})["shared"] for each, value in ((client, 1), (other, 2))]
        assert on_dask.submit(list, futures).result(timeout=SOON) == [1, 2]


@pytest.mark.slow
def test_a_home_gets_the_value(client, tmp_path):
    with af.Cluster(masters=1, workers=1, home=tmp_path) as cluster:
        try:
            assert cluster.submit(sum, [client.scatter(1), 2]).result(timeout=SOON) == 3
        finally:
            cluster.shutdown()


# --- Collections --------------------------------------------------------------------------------------------------

N = 40_000

COLLECTIONS = {
    "array": lambda: da.arange(2 * N, chunks=N),
    "frame": lambda: dd.from_pandas(pd.DataFrame({"a": np.arange(2 * N)}), 2).a + 0,
    "bag": lambda: db.range(2 * N, 2).map(abs),
    "delayed": lambda: dask.delayed(np.arange)(2 * N),
}
TOTAL = sum(range(2 * N))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("kind", COLLECTIONS)
def test_a_task_computes_a_persisted_collection(kind, client, on_dask, nothing_fetched):
    run = on_dask.submit(lambda data: data.sum().compute(), client.persist(COLLECTIONS[kind]()))
    gc.collect()
    assert run.result(timeout=SOON) == TOTAL


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("kind", COLLECTIONS)
def test_as_dask_computes_what_dask_has_persisted(kind, client, on_dask, nothing_fetched):
    data = client.persist(COLLECTIONS[kind]())
    with on_dask.as_dask():
        assert data.sum().compute() == TOTAL
        assert len(data.compute()) == 2 * N


@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
def test_as_dask_on_other_executors_reads_from_the_default_client(executor, client):
    job = client.persist(da.ones(4, chunks=2)).map_blocks(np.add, client.scatter(2), dtype=float).sum()
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor=executor) as cluster:
        with client.as_current():
            assert job.compute(scheduler=cluster.as_dask()) == 12
        with pytest.raises(KeyError, match="persist it again"):
            job.compute(scheduler=cluster.as_dask())


def test_as_dask_with_a_cache_reads_a_future_every_time(client, tmp_path, recwarn):
    with af.Cluster(masters=1, executor=client, cache=tmp_path) as cluster, cluster.as_dask():
        for value in (-1, -2):
            assert dask.delayed(abs)(scatter_anew(client, "level", value)).compute() == -value
    assert not [each for each in recwarn if "cache" in str(each.message)]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("kind", COLLECTIONS)
def test_persist_leaves_the_data_on_dask(kind, client, on_dask, nothing_fetched, monkeypatch):
    with monkeypatch.context() as patcher, on_dask.as_dask():
        patcher.setattr(DaskAdapter, "fetch", lambda *_: pytest.fail("it passed through the program"))
        data = COLLECTIONS[kind]().persist()
        on_dask.attach("run-1").release()
        assert data.persist().sum().compute() == TOTAL
    assert distributed.futures_of(data)
    assert client.compute(data.sum()).result(SOON) == TOTAL


@pytest.mark.slow
def test_to_netcdf_writes_from_several_threads_of_dask(tmp_path):
    xr = pytest.importorskip("xarray")
    pytest.importorskip("netCDF4")
    heat = xr.Dataset({"heat": (["day", "site"], np.arange(240.0).reshape(60, 4))})
    with (
        local_dask(n_workers=1, threads_per_worker=4) as client,
        af.Cluster(masters=1, executor=client) as cluster,
        cluster.as_dask(timeout=SOON),
    ):
        heat.chunk(day=2).persist().to_netcdf(tmp_path / "heat.nc")
    xr.testing.assert_equal(xr.load_dataset(tmp_path / "heat.nc"), heat)
