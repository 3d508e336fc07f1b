"""A private name that a new version of a library lacks costs at most its feature, never a submission or a right answer.

Most tests run in a process whose libraries, and those of its workers, were rewritten by `renamed_names`.
"""

import functools
import os
import pickle
import shutil
import sys
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import cloudpickle
import numpy as np
import pandas as pd
import pytest
import renamed_names
from fresh_process import fresh_process, in_fresh_process
from polling import SOON

import agentflow as af
from agentflow.execution.submission.joblib_calls import _has_callbacks
from agentflow.execution.task_context import pandas_options
from agentflow.executors.own_modules import Reloads
from agentflow.serialization.pickling import dumps

pytestmark = pytest.mark.timeout(600)

small_cluster = functools.partial(af.Cluster, masters=1, workers=1)


@pytest.fixture(scope="module")
def process(tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    shutil.copy(renamed_names.__file__, folder / "sitecustomize.py")
    with pytest.MonkeyPatch.context() as patcher:
        patcher.setenv("PYTHONPATH", str(folder), prepend=os.pathsep)
        with fresh_process(check_renamed) as pool:
            patcher.undo()
            yield pool


def check_renamed():
    with ThreadPoolExecutor(1) as pool:
        assert not hasattr(pool, "_max_workers")
    assert not hasattr(threading, "_register_atexit")


@pytest.mark.slow
@in_fresh_process
def test_pandas_options_reach_other_processes_and_the_cache():
    with small_cluster(executor="processes", max_tasks=1, cache="cache") as cluster:
        for rows in (7, 8, 60):
            with pd.option_context("display.max_rows", rows):
                assert cluster.submit(pd.get_option, "display.max_rows").result(timeout=5 * SOON) == rows


def test_the_public_functions_of_pandas_show_the_same_options_as_its_tables():
    options = pandas_options.pandas_options()
    with pd.option_context("display.max_rows", 7), warnings.catch_warnings(action="ignore"):
        assert options.changed()["display.max_rows"] == 7
        for key in options.known:
            assert options.get(key) == pd.get_option(key), key


@pytest.mark.parametrize("name", ["blocks", "refs", "_ndarray"])
def test_a_refilled_table_is_mapped_as_it_was_without_the_internals_of_pandas(name, monkeypatch):
    days = np.arange(20_000).astype("datetime64[s]")
    table = pd.DataFrame(days, copy=False)
    kind = type(
        {"blocks": table._mgr, "refs": table._mgr.blocks[0], "_ndarray": table._mgr.blocks[0].values}[name]
    )
    field = getattr(kind, name)

    def hidden(self):  # compiled code cannot be rewritten
        if sys._getframe(1).f_globals["__name__"].startswith("agentflow."):
            raise AttributeError(name)
        return field.__get__(self)

    monkeypatch.setattr(kind, name, property(hidden, field.__set__))

    def refilled():
        for second in (1, 2, 3):
            days[0] = second
            yield table

    run = af.Simulation(workers=1, seed=1).map(lambda table: table.iloc[0, 0].second, refilled())
    assert run.result() == [1, 2, 3]


@pytest.mark.slow
@in_fresh_process
def test_scikit_learn_keeps_its_configuration_and_its_callbacks():
    import sklearn
    from sklearn.callback import ProgressBar
    from sklearn.preprocessing import StandardScaler

    with small_cluster() as cluster, sklearn.config_context(working_memory=7):
        assert cluster.submit(sklearn.get_config).result(timeout=SOON)["working_memory"] == 7
    assert _has_callbacks(StandardScaler().set_callbacks(ProgressBar()))


@in_fresh_process
def test_joblib_gets_its_results_and_its_errors():
    from joblib import Parallel, delayed

    with small_cluster() as cluster, cluster.as_joblib():
        for kind in ("list", "generator"):
            parallel = Parallel(-1, return_as=kind)
            assert list(parallel(delayed(abs)(-each) for each in range(100))) == list(range(100))
            with pytest.raises(ZeroDivisionError):
                list(parallel(delayed(divmod)(1, 70 - each) for each in range(100)))
            with pytest.raises(ZeroDivisionError):
                list(parallel(delayed(abs)(1 / (70 - each)) for each in range(100)))


@in_fresh_process
def test_a_client_of_dask_and_a_pool_still_run_tasks():
    from distributed import Client

    ports = {"dashboard_address": None, "scheduler_kwargs": {"dashboard_address": "127.0.0.1:0"}}
    with (
        Client(processes=False, host="127.0.0.1", protocol="tcp", n_workers=1, **ports) as client,
        ThreadPoolExecutor(1) as pool,
    ):
        for executor in (client, pool):
            with small_cluster(executor=executor) as cluster, cluster.as_executor() as calls:
                assert list(calls.map(abs, [-1, -2], timeout=SOON)) == [1, 2]


@in_fresh_process
def test_a_fused_store_of_dask_is_still_refused_on_processes():
    import dask.array as da

    with (
        small_cluster(executor="processes") as cluster,
        cluster.as_dask(),
        pytest.raises(af.Refused, match="cannot store"),
    ):
        (da.ones(4, chunks=2) + 1).store(np.zeros(4), lock=False)


@in_fresh_process
def test_a_store_by_an_unknown_function_of_dask_is_neither_cached_nor_lost():
    import dask.array as da

    stored = da.ones(4, chunks=2).store(target := np.zeros(4), lock=False, compute=False)
    with pytest.MonkeyPatch.context() as patcher:
        for name in ("__name__", "__qualname__"):
            patcher.setattr(da.core.load_store_chunk, name, "write_chunk")
        patcher.delattr(da.core, "load_store_chunk")
        with (
            small_cluster(executor="processes") as cluster,
            pytest.raises(af.Refused, match="version of Dask"),
        ):
            stored.compute(scheduler=cluster.as_dask())
        with small_cluster(cache="cache") as cluster:
            for _ in range(2):
                target[:] = 0
                stored.compute(scheduler=cluster.as_dask())
                assert target.all()


def test_as_dask_says_so_if_it_cannot_read_the_graphs_of_this_version(monkeypatch):
    monkeypatch.delattr("dask.core.convert_legacy_graph")
    for name in ("as_dask", "dask_graph"):
        monkeypatch.delitem(sys.modules, f"agentflow.cluster.integrations.{name}", raising=False)
    with pytest.raises(af.Refused, match="does not support this version of Dask"):
        af.Simulation(workers=1, seed=1).as_dask()


@in_fresh_process
def test_objects_whose_internals_are_unknown_get_no_stale_result():
    import requests
    import scipy.stats
    import sqlalchemy
    from xarray.backends import CachingFileManager

    with small_cluster(cache="cache") as cluster, warnings.catch_warnings(action="ignore"):
        for text in ("1", "22"):
            Path("input").write_text(text)
            for value, read in [
                (requests.cookies.cookiejar_from_dict({"key": text}), lambda jar: jar["key"]),
                (sqlalchemy.create_engine(f"sqlite:///{text}"), lambda engine: engine.url.database),
                (scipy.stats.norm(int(text)), lambda normal: f"{normal.mean():.0f}"),
                (CachingFileManager(open, "input"), lambda file: file.acquire().read()),
            ]:
                assert cluster.submit(read, value).result(timeout=SOON) == text


@in_fresh_process
def test_under_autoreload_an_edit_counts_as_a_reload():
    from IPython import InteractiveShell

    Path("edited.py").write_text("")
    shell, reloads = InteractiveShell.instance(ipython_dir="."), Reloads()
    sys.path.append(os.getcwd())
    shell.run_cell("%load_ext autoreload\nimport edited").raise_error()
    assert reloads.count() == 0
    os.utime("edited.py", (2**32, 2**32))
    assert reloads.count() == 1
    InteractiveShell.clear_instance()


def set_boxed_state(target, box):
    box["set"](target, box["state"])


@pytest.mark.slow
def test_functions_and_classes_are_sent_if_cloudpickle_has_another_layout(monkeypatch):
    class Local:
        def answer(self):
            return 42

    def reduce(pickler, value, usual=cloudpickle.Pickler.reducer_override):
        if (reduced := usual(pickler, value)) is NotImplemented or len(reduced) < 6:
            return reduced
        return *reduced[:2], {"state": reduced[2], "set": reduced[5]}, None, None, set_boxed_state

    monkeypatch.setattr(cloudpickle.Pickler, "reducer_override", reduce)
    assert pickle.loads(dumps(lambda: Local().answer()))() == 42
