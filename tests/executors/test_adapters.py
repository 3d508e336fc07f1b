"""Clusters on a real Dask and a real Ray, whose large values stay there."""

from __future__ import annotations

import functools
import gc
import importlib
import itertools
import logging
import os
import runpy
import sys
import time
import warnings
from contextlib import ExitStack, contextmanager

import cloudpickle
import numpy as np
import process_state
import pytest
from local_ray import local_ray, ray_node
from polling import SOON, until

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.execution import engine_calls
from agentflow.executors import RayExecutor
from agentflow.executors.adapters.on_dask import DaskAdapter
from agentflow.executors.adapters.on_ray import RayAdapter
from agentflow.executors.timeouts import MarkFile, Stopwatch

distributed = pytest.importorskip("distributed")

pytestmark = [pytest.mark.filterwarnings("default"), pytest.mark.timeout(600)]

cloudpickle.register_pickle_by_value(sys.modules[__name__])

N = 200_000
SIZE = 8 * N


@pytest.fixture(autouse=True, scope="module")
def nothing_left_behind(watched):
    """The tests share the engines. Dask's offloading thread lasts as long as the interpreter."""
    distributed.utils._offload_executor.submit(int).result()
    with watched(patience=60.0):
        yield


@contextmanager
def local_dask(**settings):
    ports = {"dashboard_address": None, "scheduler_kwargs": {"dashboard_address": "127.0.0.1:0"}}
    with (
        distributed.LocalCluster(host="127.0.0.1", protocol="tcp", **ports, **settings) as local,
        distributed.Client(local, set_as_default=False) as client,
    ):
        yield client


@pytest.fixture(scope="module", params=["dask", "ray"])
def engine(request):
    """What one writes as `executor=`. It runs one call at a time."""
    if request.param == "dask":
        with local_dask(n_workers=1, threads_per_worker=1) as client:
            yield client
    else:
        with local_ray(num_cpus=1, object_store_memory=200_000_000):
            yield "ray"


@pytest.fixture(scope="module")
def cluster(engine):
    with af.Cluster(masters=3, executor=engine) as cluster:
        yield cluster


@pytest.fixture
def moved(monkeypatch):
    """The ways in which large values have passed through this process: "put", "fetch", "call" or "report"."""
    found = []

    def note(way, size):
        found.extend([way] * (size >= SIZE))

    for kind in (DaskAdapter, RayAdapter):

        def put(self, value, size, real=kind.put):
            note("put", size)
            return real(self, value, size)

        def fetch(self, reference, real=kind.fetch):
            note("fetch", SIZE)
            return real(self, reference)

        def submit(self, job, ended, real=kind.submit):
            note("call", job.run.attempt.size)
            return real(self, job, lambda end: (note("report", len(getattr(end, "report", ""))), ended(end)))

        for method in (put, fetch, submit):
            monkeypatch.setattr(kind, method.__name__, method)
    return found


@pytest.fixture
def far(cluster, monkeypatch):
    """The engine's workers see none of this process's files."""
    monkeypatch.setattr(Stopwatch, "in_file", lambda self, new_path: MarkFile("", "another host"))
    monkeypatch.setattr(backend_of(cluster).launcher.board.pool, "_folder", str)


def load(i):
    return np.full(N, float(i))


def bump(values):
    values += 1
    return values


def first(values):
    return values[0]


def hold(path):
    while not os.path.exists(path):
        time.sleep(0.01)


def count_values(engine):
    """Count the large values that the engine holds."""
    if engine != "ray":
        sizes = engine.run(lambda dask_worker: [sys.getsizeof(each[1]) for each in dask_worker.data.values()])
        return sum(size >= SIZE for each in sizes.values() for size in each)
    import ray

    worker = ray._private.worker.global_worker.core_worker
    references = [ray.ObjectRef(bytes.fromhex(each.decode())) for each in worker.get_all_reference_counts()]
    found = ray.experimental.get_local_object_locations(references)
    return sum((each["object_size"] or 0) >= SIZE for each in found.values())


def test_an_engines_worker_is_left_as_it_was(engine, cluster):
    file = process_state.__file__
    # What a library changes on import is not ours to undo. A call imports those that the program's settings name.
    libraries = ["numpy", "pandas", "psutil", "tqdm", *(each[2].__module__ for each in warnings.filters)]
    libraries += sys.modules.keys() & {"sklearn"}

    def remember():
        for name in ("agentflow.execution.engine_job", *libraries):
            importlib.import_module(name)
        work()
        sys.process_state = runpy.run_path(file)
        sys.process_state["remember"]()

    def work():
        logging.getLogger("etl").warning("at work")
        return sum(sys.modules["tqdm"].tqdm(range(3)))

    def changes():
        return sys.process_state["changes"]()

    def directly(fn):
        ray = sys.modules.get("ray")
        return ray.get(ray.remote(fn).remote()) if engine == "ray" else engine.submit(fn, pure=False).result()

    directly(remember)
    assert "logging.Logger.callHandlers" in cluster.submit(lambda: work() and changes()).result(timeout=300)
    assert not (left := directly(changes)), ", ".join(left)


def test_releasing_a_run_frees_its_results_and_arguments_on_the_engine(cluster, engine):
    for run in list(cluster.runs.values()):
        run.release()
    gc.collect()
    until(lambda: count_values(engine) == 0)
    gc.disable()
    try:
        run = cluster.map(np.add, range(3), [load(7)] * 3).wait(SOON)
        assert count_values(engine) == 4
        run.release()
        until(lambda: count_values(engine) == 0)
    finally:
        gc.enable()


@pytest.mark.parametrize("keep", [True, False])
def test_only_what_the_program_reads_is_fetched_and_no_task_sees_the_writes_of_another(cluster, moved, keep):
    flow = af.Workflow("fork")
    source = flow.add(load, 1)
    flow.add(bump, flow.add(bump, source), id="left")
    flow.add(lambda parts: parts["a"][0], {"a": flow.add(bump, source)}, id="right")
    run = cluster.submit(flow, keep=keep).wait(SOON)
    assert (run.result("right"), moved) == (2, [])
    assert (bump(run.result("left"))[0], moved) == (4, ["fetch"])


def test_the_values_of_dynamic_maps_and_returned_workflows_stay_on_the_engine(cluster, moved):
    def inner():
        flow = af.Workflow("inner")
        flow.add(load, 10, id="large")
        flow.add(int, 20, id="small")
        return flow

    flow = af.Workflow("dynamic")
    parts = flow.map(bump, flow.map(bump, flow.add(lambda: [load(i) for i in range(3)])))
    flow.add(
        lambda xs, more: [*map(first, xs), more["large"][0], more["small"]], parts, flow.add(inner), id="all"
    )
    assert (cluster.submit(flow).result("all", timeout=SOON), moved) == ([2, 3, 4, 10, 20], [])


def test_a_last_reader_may_receive_an_input_both_directly_and_inside_a_large_argument(cluster):
    flow = af.Workflow("twice")
    source = flow.add(load, 1)
    flow.add(lambda one, many: one is many[0], source, [source, *range(50_000)], id="same")
    assert cluster.submit(flow, keep=False).result("same", timeout=SOON)


def test_a_result_is_not_changed_when_its_function_refills_the_array(cluster):
    def refill(i):
        values = vars(os).setdefault("test_buffer", np.empty(N))
        values[:] = i
        return values

    assert list(map(first, cluster.map(refill, range(3)).result(timeout=SOON))) == [0, 1, 2]


def test_a_result_is_not_changed_when_its_function_refills_an_array_that_it_hides(cluster):
    def refill(i):
        values = vars(os).setdefault("test_buffer", np.empty(N))
        values[:] = i
        return lambda: values[0]

    assert [each() for each in cluster.map(refill, range(3)).wait(SOON).result()] == [0, 1, 2]


@pytest.mark.parametrize("store", ["cache", "objects"])
def test_a_store_that_draws_results_through_the_program_warns_once(engine, store, tmp_path, monkeypatch):
    monkeypatch.setattr(engine_calls, "QUIET_BYTES", SIZE)
    flow = af.Workflow("stored")
    flow.add(first, flow.add(bump, flow.add(bump, flow.add(load, 5))), id="last")
    with (
        af.Cluster(masters=1, executor=engine, **{store: tmp_path / store}) as cluster,
        pytest.warns(UserWarning, match=f"through this program.*{store}=") as shown,
    ):
        cluster.submit(flow).wait(SOON)
    assert sum("through this program" in str(each.message) for each in shown) == 1


def test_the_result_of_a_task_with_a_lock_stays_on_the_engine(cluster, moved):
    flow = af.Workflow("locked")
    flow.add(first, flow.add(load, 8, locks=["db"]), id="last")
    assert (cluster.submit(flow).result("last", timeout=SOON), moved) == (8, [])


def test_dask_does_not_recompute_a_lost_value_without_the_lock_of_its_task():
    with (
        local_dask(n_workers=1, threads_per_worker=1, processes=False) as client,
        af.Cluster(masters=1, executor=client) as cluster,
    ):
        run, scheduler = cluster.submit(load, 8, locks=["db"]).wait(SOON), client.cluster.scheduler
        # The ticket is freed. A large argument, such as the code of the imported tests, may stay.
        until(lambda: not any(key.startswith("ticket-") for key in list(scheduler.tasks)))
        (result,) = [key for key in list(scheduler.tasks) if key.startswith("load-")]
        (holder,) = client.nthreads()
        client.cluster.scale(2)
        client.wait_for_workers(2)
        client.sync(scheduler.remove_worker, holder, stimulus_id="lost")
        until(lambda: result not in scheduler.tasks)
        assert (run.result(timeout=SOON)[0], len(run.frames.attempts())) == (8, 2)


@pytest.mark.parametrize("way", ["argument", "nested", "closure", "partial", "loop"])
def test_a_large_argument_is_sent_once(cluster, moved, way):
    table = np.random.default_rng(list(way.encode())).random(N)
    runs = {
        "argument": lambda: [cluster.map(lambda i, t: bump(t)[i] - 1, range(4), t=table)],
        "nested": lambda: [
            cluster.map(lambda job: job["t"][job["i"]], [{"t": table, "i": i} for i in range(4)])
        ],
        "closure": lambda: [cluster.map(lambda i: table[i], range(4))],
        "partial": lambda: [cluster.map(functools.partial(np.take, table), range(4))],
        "loop": lambda: [cluster.submit(np.take, table, i) for i in range(4)],
    }[way]()
    assert np.ravel([run.result(timeout=SOON) for run in runs]) == pytest.approx(table[:4])
    assert moved == ["put"]


def test_values_cross_between_groups_and_final_ones_outlive_the_cluster(engine, moved):
    with af.Cluster(masters=1, workers={"near": 1, "far": engine}) as cluster:
        flow = af.Workflow("both")
        near = flow.add(load, 40, group="near")
        there = [flow.add(bump, near, group="far", id=f"far-{i}") for i in range(2)]
        flow.add(first, there[0], group="near", id="back")
        run = cluster.submit(flow).wait(SOON)
        assert (run.result("back"), moved) == (41, ["put", "fetch"])
    moved.clear()
    assert (run.result("far-1")[0], moved) == (41, [])


def test_the_cache_and_retries_work_with_values_on_the_engine(engine, tmp_path):
    def flaky(values):
        values += 1
        if af.current_task().number == 1:
            raise OSError("once")
        return values

    def submit(last):
        flow = af.Workflow("cached")
        flow.add(last, flow.add(flaky, flow.add(load, 5), retries=1), id="last")
        run = cluster.submit(flow)
        return run.result("last", timeout=SOON), run.frames.tasks().cached.sum()

    with af.Cluster(masters=1, executor=engine, cache=tmp_path / "cache") as cluster:
        assert [submit(first), submit(len)] == [(6, 0), (N, 2)]


def test_a_result_that_is_lost_before_it_is_cached_is_recomputed(engine, tmp_path, monkeypatch):
    kind, calls = RayAdapter if engine == "ray" else DaskAdapter, itertools.count()
    monkeypatch.setattr(kind, "fetch", lambda *args, real=kind.fetch: real(*args) if next(calls) else None)
    with af.Cluster(masters=1, executor=engine, cache=tmp_path / "cache") as cluster:
        assert cluster.submit(load, 5).result(timeout=SOON)[0] == 5


def test_own_modules_reach_the_engine_also_after_an_edit(cluster, tmp_path, monkeypatch):
    (tmp_path / "only_here").mkdir()
    (file := tmp_path / "only_here" / "prices.py").write_text("def price(): return 1")
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("only_here.prices")
    try:
        assert cluster.submit(module.price).result(timeout=SOON) == 1
        file.write_text("def price(): return 22")
        assert cluster.submit(importlib.reload(module).price).result(timeout=SOON) == 22
    finally:
        del sys.modules["only_here"], sys.modules["only_here.prices"]


def test_a_task_has_the_name_of_its_function_on_the_engine(cluster, engine):
    def clean_orders(is_ray):
        if is_ray:
            return sys.modules["ray"].get_runtime_context().get_task_name()
        return sys.modules["dask"].utils.key_split(sys.modules["distributed"].get_worker().get_current_task())

    assert cluster.submit(clean_orders, engine == "ray").result(timeout=SOON) == "clean_orders"


def test_on_another_machine_output_is_live_and_a_queued_task_neither_runs_nor_times_out(
    cluster, far, tmp_path
):
    go = tmp_path / "go"
    try:
        ahead = cluster.submit(lambda: (print("begun"), hold(go)), id="ahead")
        until(lambda: "begun" in "".join(ahead.frames.attempts().stdout.dropna()))
        until(lambda: "is running" in ahead.explain("ahead"))
        queued, due = cluster.submit(int, 7, id="queued", timeout=2), time.monotonic() + 3
        until(lambda: time.monotonic() > due)
        until(lambda: "waits for its turn" in queued.explain("queued"))
    finally:
        go.touch()
    assert queued.result(timeout=SOON) == 7


def test_on_another_machine_a_call_that_has_begun_times_out(cluster, far, tmp_path):
    try:
        with pytest.raises(af.TaskFailed, match=r"timeout of 0\.2 s"):
            cluster.submit(hold, tmp_path / "go", timeout=0.2).result(timeout=SOON)
    finally:
        (tmp_path / "go").touch()


def test_a_job_finishes_although_the_leader_and_the_worker_with_its_values_are_lost(engine, moved, tmp_path):
    def hang_once(*_):
        if not (tmp_path / "begun").exists():
            (tmp_path / "begun").touch()
            hold(tmp_path / "die")
            os._exit(1)

    flow = af.Workflow("losses")
    kept = flow.add(bump, load(70))
    length = flow.add(len, flow.add(bump, kept, id="final"))
    parts = flow.map(bump, flow.map(load, flow.add(range, 3)))
    flow.add(lambda xs, _: sum(map(first, xs)), parts, flow.add(hang_once, parts, kept, length), id="sum")
    # Ray's values are in the store of a node, which outlives its workers.
    node = functools.partial(ray_node, num_cpus=0, resources={"far": 1}, object_store_memory=80_000_000)
    executor = RayExecutor(num_cpus=0, resources={"far": 1}) if engine == "ray" else engine
    with ExitStack() as nodes, af.Cluster(masters=3, executor=executor) as cluster:
        run = cluster.submit(flow, keep=True)
        if engine == "ray":
            until(lambda: "Ray has no worker" in cluster.diagnose())
            nodes.enter_context(node())
        until((tmp_path / "begun").exists)
        cluster.kill(cluster.leader)
        if engine == "ray":
            nodes.close()
            nodes.enter_context(node())
        (tmp_path / "die").touch()
        assert run.result("sum", timeout=2 * SOON) == 6
        assert set(moved) == {"put"}
        assert run.result("final", timeout=SOON)[0] == 72


def test_slots_follow_dask_from_no_worker_up_and_down_again():
    def slots():
        return cluster.frames.workers().max_tasks.sum()

    with (
        local_dask(n_workers=0, threads_per_worker=24, processes=False) as client,
        af.Cluster(masters=1, executor=client) as cluster,
    ):
        run = cluster.submit(first, load(3))
        until(lambda: "Dask has no worker" in cluster.diagnose())
        client.cluster.scale(1)
        assert run.result(timeout=SOON) == 3
        until(lambda: slots() == 96 and "no worker" not in cluster.diagnose())
        cluster.add_worker(max_tasks=3)
        run.release()
        client.cluster.scale(0)
        until(lambda: slots() == 4 + 3)


def test_an_adaptive_cluster_grows_for_the_backlog(tmp_path):
    with (
        local_dask(n_workers=0, threads_per_worker=1, processes=False) as client,
        af.Cluster(masters=1, executor=client.get_executor()) as cluster,
    ):
        client.cluster.adapt(maximum=3, interval="100ms")
        run = cluster.map(hold, [tmp_path / "go"] * 40)
        try:
            until(lambda: len(client.cluster.scheduler.tasks) >= 40 and len(client.nthreads()) == 3)
        finally:
            (tmp_path / "go").touch()
        assert run.result(timeout=SOON) == [None] * 40
