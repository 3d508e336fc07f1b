"""Clusters on a real Dask and a real Ray, whose large values stay there."""

from __future__ import annotations

import calendar
import contextvars
import functools
import gc
import importlib
import itertools
import logging
import os
import pickle
import random
import runpy
import signal
import subprocess
import sys
import threading
import time
import warnings
import weakref
from contextlib import ExitStack, contextmanager

import cloudpickle
import numpy as np
import pandas as pd
import process_state
import psutil
import pytest
from cached import Notebook, check_memoized_calls_in_tasks
from local_dask import local_dask
from local_ray import local_ray, ray_node
from polling import SOON, until, until_collected

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.cluster.freeing import engine_leftovers
from agentflow.execution.cache.folder import CacheFolder
from agentflow.execution.engines import engine_batch
from agentflow.execution.engines.adapters import adapter_for
from agentflow.execution.engines.on_dask import DaskAdapter
from agentflow.execution.engines.on_ray import RayAdapter
from agentflow.executors import RayExecutor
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


@pytest.fixture(autouse=True, scope="module")
def lingering():
    """The unreferenced runs of one test are not fetched during another, even if they are collected between the two."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(engine_leftovers, "LINGER_SECS", 3600.0)
        yield


@pytest.fixture(scope="module", params=["dask", pytest.param("ray", marks=pytest.mark.slow)])
def engine(request):
    """What one writes as `executor=`. It runs one call at a time."""
    if request.param == "dask":
        with local_dask(n_workers=1, threads_per_worker=1) as client:
            yield client
    else:
        with local_ray(num_cpus=1, num_gpus=1, object_store_memory=200_000_000):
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

        def fetch(self, reference, timeout_secs, real=kind.fetch):
            note("fetch", SIZE)
            return real(self, reference, timeout_secs)

        def submit(self, job, ended, real=kind.submit):
            note("call", len(pickle.dumps(job.run)))
            return real(self, job, lambda end: (note("report", len(getattr(end, "report", ""))), ended(end)))

        for method in (put, fetch, submit):
            monkeypatch.setattr(kind, method.__name__, method)
    return found


@pytest.fixture
def far(cluster, monkeypatch):
    """The engine's workers see none of this process's files."""
    monkeypatch.setattr(Stopwatch, "in_file", lambda self, new_path: MarkFile("", "another host"))
    monkeypatch.setattr(backend_of(cluster).launcher.board.pool, "_folder", str)


@pytest.fixture
def unshared_cache(monkeypatch):
    """The engine's workers have a folder with the cache's path, but another one."""
    monkeypatch.setattr(CacheFolder, "new_probe", lambda self: os.path.join(self.path, "only here"))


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
        sizes = engine.run(lambda dask_worker: [sys.getsizeof(each) for each in dask_worker.data.values()])
        return sum(size >= SIZE for each in sizes.values() for size in each)
    import ray

    worker = ray._private.worker.global_worker.core_worker
    references = [ray.ObjectRef(bytes.fromhex(each.decode())) for each in worker.get_all_reference_counts()]
    found = ray.experimental.get_local_object_locations(references)
    return sum((each["object_size"] or 0) >= SIZE for each in found.values())


@pytest.mark.slow
def test_an_engines_worker_is_left_as_it_was(engine, cluster):
    file = process_state.__file__
    # What a library changes on import is not ours to undo. A call imports those that the program's settings name.
    libraries = ["numpy", "pandas", "psutil", "tqdm", *(each[2].__module__ for each in warnings.filters)]
    libraries += sys.modules.keys() & {"sklearn"}

    def remember():
        for name in ("agentflow.execution.engines.engine_job", *libraries):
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


@pytest.mark.ci_cases(1)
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


def test_a_container_of_a_large_array_that_is_passed_twice_is_one_object(cluster):
    table = {"values": np.zeros(N)}
    run = cluster.submit(lambda one, other, more: one is other is more[0], table, table, more=[table])
    assert run.result(timeout=SOON)


class Holder:
    def __init__(self, content):
        self.content = content


def test_an_item_is_found_in_a_large_table_by_identity_and_the_table_is_sent_once(cluster, moved):
    keys = [Holder(i) for i in range(40)]
    table = {"large": np.random.default_rng(1).random(N), **{key: key.content for key in keys}}
    run = cluster.map(lambda key, table: table[key], keys, table=table)
    assert (run.result(timeout=SOON), moved) == (list(range(40)), ["put"])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("way", ["argument", "attribute", "deep"])
def test_arguments_that_share_a_large_array_share_its_copy_and_it_is_sent_once(cluster, moved, way):
    weights = np.random.default_rng(list(b"shared " + way.encode())).random(N)
    other, find = {
        "argument": (weights, lambda other: other),
        "attribute": (Holder(weights), lambda other: other.content),
        "deep": ([[[[weights]]]], lambda other: other[0][0][0][0]),
    }[way]

    def train(step, model, other):
        model.content[0] = step
        return find(other)[0]

    run = cluster.map(train, range(8), model=Holder(weights), other=other)
    assert (run.result(timeout=SOON), moved) == (list(range(8)), ["put"])


@pytest.mark.slow
def test_frames_that_are_compared_in_pairs_are_not_sent_for_each_pair(cluster, moved):
    def compare(one, other):
        return one.x.sum() - other.x.sum()

    whole = pd.DataFrame({"x": np.random.default_rng(2).random(6 * N), "name": "a"})
    pairs = list(itertools.combinations([whole.iloc[at * N : (at + 1) * N] for at in range(6)], 2))
    assert cluster.starmap(compare, pairs).result(timeout=SOON) == [compare(*each) for each in pairs]
    assert moved in (["put"] * count for count in range(6, 13))  # with and without the labels that they share


def test_a_finished_run_does_not_keep_a_large_global_alive_but_it_is_not_sent_again(cluster, moved):
    notebook = {"__name__": "__main__", "table": np.random.default_rng(3).random(N)}
    exec("def look_up(i): return table[i]", notebook)
    run = cluster.map(notebook["look_up"], range(2)).wait(SOON)
    table, notebook["table"] = weakref.ref(notebook["table"]), notebook["table"].copy()
    until_collected(table)
    assert (cluster.map(notebook["look_up"], range(2)).result(timeout=SOON), moved) == (run.result(), ["put"])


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


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("store", ["cache", "objects"])
@pytest.mark.usefixtures("unshared_cache")
def test_a_store_that_draws_results_through_the_program_warns_once(engine, store, tmp_path, monkeypatch):
    monkeypatch.setattr(engine_batch, "QUIET_BYTES", SIZE)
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


@pytest.mark.slow
def test_a_lost_value_is_recomputed_by_the_cluster_without_the_rest_of_its_batch(tmp_path):
    def record(i):
        with open(tmp_path / "calls", "a") as file:
            print(i, file=file)
        return load(i) if i == 90 else i

    with (
        local_dask(n_workers=1, threads_per_worker=1, processes=False) as client,
        af.Cluster(masters=1, executor=client) as cluster,
    ):
        run, scheduler = cluster.map(record, range(100)).wait(SOON), client.cluster.scheduler
        until(lambda: sum(key.startswith("record-") for key in list(scheduler.tasks)) == 1)
        (holder,) = client.nthreads()
        client.cluster.scale(2)
        client.wait_for_workers(2)
        client.sync(scheduler.remove_worker, holder, stimulus_id="lost")
        assert (run.result(timeout=SOON)[90][0], len(run.frames.attempts())) == (90, 101)
    assert sorted(map(int, (tmp_path / "calls").read_text().split())) == sorted([*range(100), 90])


@pytest.mark.slow
def test_the_values_of_a_lost_dask_worker_are_recomputed_in_one_round(tmp_path):
    flow = af.Workflow("two passes")
    parts = [flow.add(load, i) for i in range(12)]
    total = flow.add(sum, [flow.add(first, part) for part in parts])
    gate = flow.add(lambda _: hold(tmp_path / "go"), total)
    flow.add(sum, [flow.add(lambda part, *_: part[0], part, total, gate) for part in parts], id="last")
    with (
        local_dask(n_workers=1, threads_per_worker=1, processes=False) as client,
        af.Cluster(masters=1, executor=client, max_tasks=1) as cluster,
    ):
        run = cluster.submit(flow)
        try:
            run.result(total, timeout=SOON)
            client.cancel(
                [distributed.Future(key, client) for key in client.futures.copy() if key.startswith("load-")]
            )
        finally:
            (tmp_path / "go").touch()
        assert run.result("last", timeout=SOON) == 66
        assert run.frames.attempts().task.value_counts().max() == 2


@pytest.mark.ci_cases(1)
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


@pytest.mark.usefixtures("unshared_cache")
def test_a_result_that_is_lost_before_it_is_cached_is_recomputed(engine, tmp_path, monkeypatch):
    kind, calls = RayAdapter if engine == "ray" else DaskAdapter, itertools.count()
    monkeypatch.setattr(kind, "fetch", lambda *args, real=kind.fetch: real(*args) if next(calls) else None)
    with af.Cluster(masters=1, executor=engine, cache=tmp_path / "cache") as cluster:
        assert cluster.submit(load, 5).result(timeout=SOON)[0] == 5


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("is_shared", [True, False])
def test_a_cached_result_is_read_without_its_engine(engine, tmp_path, monkeypatch, request, is_shared):
    if not is_shared:
        request.getfixturevalue("unshared_cache")
    with af.Cluster(masters=1, executor=engine, cache=tmp_path / "cache") as cluster:
        one, many = cluster.submit(load, 5).wait(SOON), cluster.map(load, [6, 7]).wait(SOON)
        # The other tests need the engine. This is what a closed one answers.
        monkeypatch.setattr(RayAdapter if engine == "ray" else DaskAdapter, "fetch", lambda *_: None)
        assert [one.result(timeout=SOON)[0] for _ in range(2)] == [5, 5]
    assert [each[0] for each in many.result()] == [6, 7]


@pytest.mark.slow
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


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["dask"], indirect=True)
def test_dasks_own_tasks_keep_their_version_of_a_module_that_a_run_has_sent(
    cluster, engine, tmp_path, monkeypatch
):
    def owner():
        return importlib.import_module("two_versions").OWNER

    for name in ("worker", "program"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "two_versions.py").write_text(f"OWNER = {name!r}")
    engine.run(lambda folder: sys.path.append(folder), str(tmp_path / "worker"))
    monkeypatch.syspath_prepend(tmp_path / "program")
    try:
        assert owner() == "program"
        for _ in range(2):
            assert cluster.submit(owner).result(timeout=SOON) == "program"
            assert engine.submit(owner, pure=False).result(timeout=SOON) == "worker"
    finally:
        del sys.modules["two_versions"]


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


@pytest.mark.slow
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


def test_the_share_of_a_drained_worker_goes_to_the_others(engine):
    with af.Cluster(masters=1, workers=2, executor=engine) as cluster:
        cluster.drain("worker-1")
        capacity = adapter_for(engine).capacity()
        until(
            lambda: (
                max(each.slots for each in list(cluster.plane().workers.values()))
                == capacity.depth * capacity.calls
            )
        )


@pytest.mark.slow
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


@pytest.mark.slow
def test_an_adaptive_cluster_at_an_address_grows_for_the_backlog_and_gives_all_workers_back(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(engine_leftovers, "LINGER_SECS", 0.1)

    def work(_, table):
        hold(tmp_path / "go")
        return table[:10_000]

    with (
        local_dask(n_workers=0, threads_per_worker=1, processes=False, resources={"GPU": 1}) as owner,
        distributed.Client(owner.scheduler.address, set_as_default=False) as client,
        af.Cluster(masters=1, executor=client) as cluster,
    ):
        owner.cluster.adapt(minimum=0, maximum=3, interval="100ms")
        run = cluster.map(work, range(40), table=np.ones(20_000), resources={"GPU": 1})
        try:
            until(lambda: len(owner.cluster.scheduler.tasks) >= 40 and len(client.nthreads()) == 3)
        finally:
            (tmp_path / "go").touch()
        name = run.wait(SOON).id
        del run
        until(lambda: not client.nthreads())
        assert np.sum(cluster.runs[name].result(timeout=SOON)) == 400_000
        assert len(cluster.runs[name].frames.attempts()) == 40


# --- Batches ----------------------------------------------------------------------------------------------


@pytest.fixture
def jobs(monkeypatch):
    """The jobs that the engines have received."""
    found = []
    for kind in (DaskAdapter, RayAdapter):
        monkeypatch.setattr(
            kind,
            "submit",
            lambda self, job, ended, real=kind.submit: found.append(job) or real(self, job, ended),
        )
    yield found
    found.clear()


def test_short_calls_go_in_batches_and_each_has_its_own_arguments_output_and_error(cluster, jobs):
    def step(i, seen):
        seen.append(i)
        print(i)
        return 1 // (i - 500), seen

    run = cluster.map(step, range(1000), seen=[]).wait(SOON)
    attempts = run.frames.attempts()
    assert (len(attempts), max(job.calls for job in jobs) >= 8) == (1000, True)
    assert sorted(attempts.stdout) == sorted(f"{i}\n" for i in range(1000))
    found = list(run.results("return").values())
    assert "ZeroDivisionError" in str(found.pop(500))
    assert found == [(1 // (i - 500), [i]) for i in range(1000) if i != 500]


@pytest.mark.slow
def test_large_results_of_one_batch_are_apart_from_each_other_and_from_the_functions_buffer(
    cluster, jobs, moved
):
    def refill(i):
        values = vars(os).setdefault("test_buffer", np.empty(N))
        values[:] = i
        return values

    flow = af.Workflow("refilled")
    flow.add(list, [flow.add(first, flow.add(bump, flow.add(refill, i))) for i in range(30)], id="all")
    assert (cluster.submit(flow).result("all", timeout=SOON), moved) == (list(range(1, 31)), [])
    assert max(job.calls for job in jobs) > 1


@pytest.mark.slow
def test_a_batch_does_not_draw_the_large_inputs_of_many_calls_to_one_worker(cluster, jobs):
    assert cluster.map(first, [np.full(3 * N, i) for i in range(24)]).result(timeout=SOON) == list(range(24))
    assert {job.calls for job in jobs} == {1}


@pytest.mark.slow
@pytest.mark.parametrize("timeout", [None, 2])
def test_a_slow_call_holds_up_no_result_of_its_batch_and_none_runs_twice(cluster, tmp_path, timeout):
    def step(i):
        with open(tmp_path / "calls", "a") as file:
            print(i, file=file)
        if i == 150:
            hold(tmp_path / "go")
        return load(i) if i == 149 else i

    flow = af.Workflow("slow")
    steps = flow.map(step, range(300), timeout=timeout)
    run = cluster.submit(flow)
    try:
        assert run.result(steps[148], timeout=SOON) == 148
        if timeout:
            with pytest.raises(af.TaskFailed, match="timeout"):
                run.result(steps[150], timeout=SOON)
    finally:
        (tmp_path / "go").touch()
    assert run.wait(SOON).result(steps[149])[0] == 149
    assert sorted(map(int, (tmp_path / "calls").read_text().split())) == list(range(300))


@pytest.mark.slow
def test_a_stream_of_short_calls_goes_in_batches(cluster, jobs):
    assert list(cluster.imap(abs, range(600), buffersize=200)) == list(range(600))
    assert max(job.calls for job in jobs) >= 8


@pytest.mark.slow
def test_only_the_call_that_ends_its_process_fails_and_not_those_that_wait_behind_it(tmp_path):
    def parse(i):
        if i == 0:
            hold(tmp_path / "go")
        if i == 1:
            os._exit(1)
        return i

    with (
        sys.modules["dask"].config.set(
            {"distributed.scheduler.allowed-failures": 0, "distributed.scheduler.worker-saturation": "inf"}
        ),
        local_dask(n_workers=1, threads_per_worker=1) as client,
        af.Cluster(masters=1, executor=client) as cluster,
    ):
        runs = [cluster.submit(parse, i, priority="high" if i < 2 else "low") for i in range(4)]
        until(lambda: sum(map(len, client.processing().values())) == 4)
        (tmp_path / "go").touch()
        assert [run.result(timeout=SOON) for run in runs[2:]] == [2, 3]
        with pytest.raises(af.TaskFailed, match="died"):
            runs[1].result(timeout=SOON)


def test_only_the_call_of_a_batch_that_cannot_be_pickled_fails(cluster):
    items = [*range(300), threading.Lock(), *range(20)]
    found = list(cluster.map(bool, items).results("return", SOON).values())
    assert "argument 1 of bool() (a lock) cannot be pickled" in str(found.pop(300))
    assert found == [bool(each) for each in items if isinstance(each, int)]


# --- The cache --------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("is_shared", [True, False])
def test_workers_that_see_the_cache_write_and_read_it_themselves(engine, tmp_path, moved, request, is_shared):
    class Part:
        def __init__(self, i):
            self.values = load(i)

    def submit(cluster, last):
        flow = af.Workflow("cached")
        flow.add(last, flow.add(lambda i: Part(i), 5), flow.add(bump, flow.add(load, 5)), id="last")
        run = cluster.submit(flow)
        return run.result("last", timeout=SOON), run.frames.tasks().cached.sum()

    if not is_shared:
        request.getfixturevalue("unshared_cache")
    with af.Cluster(masters=1, executor=engine, cache=tmp_path / "cache") as cluster:
        assert submit(cluster, lambda part, values: values[0]) == (6, 0)
        assert submit(cluster, lambda part, values: (isinstance(part, Part), values[0])) == ((True, 6), 3)
        assert (moved == []) is is_shared
    with af.Cluster(masters=1, cache=tmp_path / "cache") as cluster:
        assert submit(cluster, lambda part, values: (isinstance(part, Part), values[0])) == ((True, 6), 4)
    assert len(os.listdir(tmp_path / "cache" / "entries")) == 3


def test_the_file_of_a_result_that_may_not_be_cached_is_deleted(engine, tmp_path):
    with af.Cluster(masters=1, executor=engine, cache=tmp_path / "cache") as cluster:
        with pytest.warns(UserWarning, match="random"):
            values = [cluster.submit(lambda: np.random.rand(N)).result(timeout=SOON)[0] for _ in range(2)]
        assert values[0] != values[1]
        assert os.listdir(tmp_path / "cache" / "entries") == []


# --- No harm to the engine --------------------------------------------------------------------------------


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("option", [{"locks": ["db"]}, {"max_running": 1}])
@pytest.mark.parametrize("way", [pytest.param("timeout", marks=pytest.mark.slow), "cancel"])
def test_a_call_on_dask_keeps_its_lock_and_its_place_until_it_has_ended(two_threads, tmp_path, option, way):
    def write(name):
        (tmp_path / name).touch()
        if name == "first":
            hold(tmp_path / "go")
        return (tmp_path / "go").exists()

    with af.Cluster(masters=1, executor=two_threads) as cluster:
        try:
            run = cluster.submit(write, "first", timeout=0.2 if way == "timeout" else None, **option)
            until((tmp_path / "first").exists)
            run.wait(SOON) if way == "timeout" else run.cancel()
            second = cluster.submit(write, "second", **option)
            with pytest.raises(af.TimedOut):
                second.wait(1)
        finally:
            (tmp_path / "go").touch()
        assert second.result(timeout=SOON)


@pytest.fixture(scope="module")
def two_threads():
    with local_dask(n_workers=1, threads_per_worker=2, processes=False) as client:
        yield client


@contextmanager
def dask_worker_after(change, client):
    """Yield the client, whose only worker has run the code `change`. It must be the same process at the end."""

    def call(code):
        exec(f"import sys; {code}", {})
        return os.getpid()

    save = "import agentflow; sys.saved = agentflow, agentflow.__version__"
    restore = "sys.modules['agentflow'], sys.modules['agentflow'].__version__ = vars(sys).pop('saved')"
    before = client.submit(call, f"{save}; {change}", pure=False).result()
    try:
        yield client
    finally:
        assert client.submit(call, restore, pure=False).result() == before


@contextmanager
def ray_workers_after(change, folder):
    """Yield an executor whose workers have run the code `change`. One of them must be alive at the end.

    Even with one CPU, Ray may have several workers, so a task cannot change them all. A runtime environment has its own.
    """
    (folder / "sitecustomize.py").write_text(
        f"import os, sys; {change}; open(f'{folder}/{{os.getpid()}}.pid', 'w').close()"
    )
    yield RayExecutor(runtime_env={"env_vars": {"PYTHONPATH": str(folder)}})
    assert any(psutil.pid_exists(int(path.stem)) for path in folder.glob("*.pid"))


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    ("change", "found"),
    [
        ("sys.modules['agentflow'] = None", "no agentflow"),
        ("import agentflow; agentflow.__version__ = '0.1'", "agentflow 0.1"),
    ],
)
def test_a_worker_without_this_version_says_how_to_install_it_and_lives_on(engine, tmp_path, change, found):
    changed = ray_workers_after(change, tmp_path) if engine == "ray" else dask_worker_after(change, engine)
    with changed as executor, af.Cluster(masters=1, executor=executor) as fresh:
        for argument in ([1], np.ones(20_000), np.random.default_rng().random(N)):
            with pytest.raises(
                af.TaskFailed, match=f"{found}.*this program has {af.__version__}.*the same checkout"
            ):
                fresh.submit(len, argument).result(timeout=SOON)


@pytest.mark.slow
def test_dasks_scheduler_unpickles_nothing_of_agentflow(two_threads, monkeypatch):
    pickles, submit = [], two_threads.submit
    monkeypatch.setattr(
        two_threads,
        "submit",
        lambda *args, **options: pickles.append(cloudpickle.dumps(args)) or submit(*args, **options),
    )
    with af.Cluster(masters=1, executor=two_threads) as cluster:
        cluster.submit(np.tile, np.ones(20_000), 2).result(timeout=SOON)
    program = "import pickle, sys; sys.modules['agentflow'] = None; [*map(pickle.loads, pickle.load(sys.stdin.buffer))]"
    assert len(pickles) >= 3
    subprocess.run([sys.executable, "-c", program], input=pickle.dumps(pickles), check=True)


@pytest.mark.parametrize("engine", ["dask"], indirect=True)
def test_reading_a_value_from_a_frozen_worker_keeps_its_timeout(engine, cluster):
    run = cluster.submit(load, 3).wait(SOON)
    (pid,) = engine.run(os.getpid).values()
    os.kill(pid, signal.SIGSTOP)
    try:
        with pytest.raises(af.TimedOut, match="did not deliver"):
            run.result(timeout=0.1)
    finally:
        os.kill(pid, signal.SIGCONT)
    assert run.result(timeout=SOON)[0] == 3


# --- Resources and priorities -----------------------------------------------------------------------------


@pytest.mark.slow
def test_a_task_runs_on_the_dask_worker_that_has_its_resources_or_that_an_annotation_names():
    def where(_):
        return distributed.get_worker().name

    with (
        local_dask(n_workers=1, threads_per_worker=2, processes=False) as client,
        af.Cluster(masters=1, executor=client) as cluster,
    ):
        run, local = cluster.map(where, range(8), resources={"GPU": 1}), client.cluster
        until(lambda: "a worker of the engine" in (text := run.explain()) and "add_worker" not in text)
        local.worker_spec["gpu"] = {
            **local.new_spec,
            "options": {**local.new_spec["options"], "resources": {"GPU": 1}},
        }
        local.scale(2)
        assert set(run.result(timeout=SOON)) == {"gpu"}
        with sys.modules["dask"].annotate(workers=[0]):
            run = cluster.map(where, range(8))
        assert set(run.result(timeout=SOON)) == {0}
        run = cluster.submit(where, 0, resources={"GPU": 2})
        until(lambda: "Dask has no worker with resources={'GPU': 2.0}" in cluster.diagnose())
        run.cancel()


def test_an_executor_whose_resources_no_worker_has_is_diagnosed(two_threads):
    with af.Cluster(masters=1, executor=two_threads.get_executor(resources={"TPU": 1})) as cluster:
        run = cluster.submit(int)
        until(lambda: "Dask has no worker with resources={'TPU': 1}" in cluster.diagnose())
        run.cancel()


def test_an_urgent_task_overtakes_those_in_the_queue_of_dask(two_threads, tmp_path):
    def note(name):
        with open(tmp_path / "calls", "a") as file:
            print(name, file=file)
        hold(tmp_path / "go")

    scheduler = two_threads.cluster.scheduler
    with af.Cluster(masters=1, executor=two_threads) as cluster:
        try:
            low = cluster.map(note, ["low"] * 7, priority="low")
            until(lambda: sum(key.startswith("note-") for key in list(scheduler.tasks)) == 7)
            cluster.submit(lambda: note("urgent"), priority="urgent")
            (worker,) = two_threads.cluster.workers.values()
            until(lambda: any("lambda" in key for key in list(worker.state.tasks)))
        finally:
            (tmp_path / "go").touch()
        low.wait(SOON)
    assert "urgent" in (tmp_path / "calls").read_text().split()[:4]


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["ray"], indirect=True)
def test_a_task_gets_a_gpu_from_ray_whose_process_then_ends(engine, cluster):
    def work(_):
        return sys.modules["ray"].get_gpu_ids(), os.getpid()

    (ids, one), (_, other) = cluster.map(work, range(2), resources={"GPU": 1}).result(timeout=SOON)
    assert (len(ids), one == other) == (1, False)


def test_the_scheduler_of_dask_retains_no_result_in_its_events(two_threads):
    with af.Cluster(masters=1, executor=two_threads) as cluster:
        assert cluster.map(str.upper, ["private"] * 20).result(timeout=SOON) == ["PRIVATE"] * 20
    assert not [topic for topic, events in two_threads.get_events().items() if "PRIVATE" in str(events)]


def test_a_function_of_random_that_was_sent_before_the_first_seed_leaves_a_seeded_stream_alone(cluster):
    draw = random.Random.random.__get__(random.seed.__self__)

    def seeded():
        random.seed(1)
        contextvars.Context().run(draw)  # as another task would
        return random.random()

    assert cluster.submit(seeded).result(timeout=SOON) == random.Random(1).random()


def test_task_seed_gives_the_numbers_of_any_other_executor(cluster):
    def draws(on, **options):
        return on.map(lambda _: (random.random(), np.random.rand()), range(4), task_seed=1, **options).result(
            timeout=SOON
        )

    assert draws(cluster) == draws(cluster, chunksize=3) == draws(af.Simulation(masters=1, workers=1))


def test_a_check_finds_a_setting_that_the_workers_of_an_engine_lack(cluster):
    def first_week(year):
        return calendar.monthcalendar(year, 3)[0]

    assert cluster.map(first_week, cluster.submit(list, range(2000, 2005))).check()
    calendar.setfirstweekday(calendar.SUNDAY)
    try:
        verdict = cluster.map(first_week, range(2000, 2005)).check()
    finally:
        calendar.setfirstweekday(calendar.MONDAY)
    assert verdict.is_violated
    assert "5 of 5 results from a worker elsewhere" in str(verdict)


def test_a_function_with_batch_size_gets_lists_and_only_its_bad_row_fails(cluster):
    def sizes(items):
        return [len(items) // bool(item) for item in items]

    run = cluster.map(sizes, [1, 1, 1, 1, 1, 1, 1, 0], batch_size=4, return_exceptions=True)
    *good, bad = run.result()
    assert (good, type(bad)) == ([4, 4, 4, 4, 2, 2, 1], ZeroDivisionError)


def test_a_task_shares_the_results_of_memoized_calls_and_follows_their_files(engine, tmp_path):
    with Notebook(tmp_path).cluster(executor=engine) as cluster:
        check_memoized_calls_in_tasks(cluster, tmp_path)
