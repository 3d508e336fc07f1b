"""A cluster as an executor: what programs written for `concurrent.futures` find when they use one."""

import asyncio
import decimal
import gc
import itertools
import os
import subprocess
import sys
import threading
import time
import weakref
from concurrent.futures import FIRST_COMPLETED, wait
from contextlib import closing

import dask
import numpy as np
import pandas as pd
import pytest
from polling import SOON, until

import agentflow as af


def boom(value):
    raise ValueError(value)


@pytest.mark.ci_cases(1)
def test_futures_give_what_calls_return_and_raise_what_they_raise(anywhere):
    with anywhere.as_executor() as pool:
        futures = [pool.submit(pow, 2, exp=each) for each in range(4)]
        failed = pool.submit(boom, 7)
        assert [each.result(SOON) for each in futures] == [1, 2, 4, 8]
        assert list(pool.map(divmod, [7, 9], [2, 2], timeout=SOON)) == [(3, 1), (4, 1)]
        assert list(pool.map(divmod, range(7), [2] * 7, chunksize=3)) == [
            divmod(each, 2) for each in range(7)
        ]
        with pytest.raises(ValueError, match="7"):
            failed.result(SOON)
    with pytest.raises(RuntimeError, match="was shut down"):
        pool.submit(int)
    assert anywhere.submit(int).result(timeout=SOON) == 0


@pytest.mark.ci_cases(1)
def test_a_graph_of_dask_runs_on_a_cluster(anywhere):
    double = dask.delayed(lambda x: 2 * x)
    with anywhere.as_executor() as pool:
        assert dask.delayed(sum)([double(each) for each in range(10)]).compute(scheduler=pool) == 90
    with pytest.raises(
        af.InvalidConfig, match=r"is a Dask graph.* its compute\(scheduler=cluster.as_dask\(\)\)"
    ):
        anywhere.submit(double(1))
    assert double(1).compute(scheduler=anywhere.as_dask()) == 2


def test_calls_that_come_close_together_are_handed_over_together(fresh):
    with fresh.as_executor(retries=1) as pool:
        assert sum(pool.map(int, range(1000), timeout=SOON)) == 499_500
    assert len(fresh.runs) < 200
    assert all(
        len(each.flow.tasks) and each.flow.tasks[each.tasks[0]].retries == 1 for each in fresh.runs.values()
    )


def test_one_call_that_cannot_be_made_fails_alone(live):
    def one(x):
        return x

    with live.as_executor() as pool:
        wrong, right = pool.submit(one), pool.submit(one, 1)
        assert isinstance(wrong.exception(SOON), af.InvalidConfig)
        assert right.result(SOON) == 1


@pytest.mark.slow
def test_a_call_that_cannot_be_sent_to_another_process_fails_alone(at_home):
    with at_home.as_executor() as pool:
        futures = [pool.submit(abs, each) for each in (-1, threading.Lock(), -2, -3)]
        errors = [each.exception(SOON) for each in futures]
        assert [type(each) for each in errors] == [type(None), af.Unpicklable, type(None), type(None)]
        assert [futures[each].result() for each in (0, 2, 3)] == [1, 2, 3]


def test_settings_of_the_calls_are_not_taken_for_arguments_of_the_functions(live):
    def fetch(url, timeout=None):
        return url, timeout

    with live.as_executor(timeout=SOON, resources={"cpu": 1}) as pool:
        assert pool.submit(fetch, "a").result(SOON) == ("a", None)
        assert pool.submit(fetch, "b", timeout=5).result(SOON) == ("b", 5)
    node = max(live.runs.items(), key=lambda each: int(each[0].split("-")[1]))[1].flow.tasks["fetch"]
    assert (node.timeout_secs, node.resources) == (SOON, {"cpu": 1})
    with pytest.raises(af.InvalidConfig, match="retries"):
        live.as_executor(retries=-1)


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_in_a_forked_child_an_executor_says_whose_it_is_instead_of_waiting_forever(live):
    with live.as_executor() as pool:
        pool.submit(int).result(SOON)
        child = os.fork()
        if not child:
            try:
                pool.submit(int)
            except af.Refused as error:
                os._exit(7 if "was forked from it" in str(error) else 8)
            finally:
                os._exit(9)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7


def test_futures_end_one_by_one_and_a_loop_can_await_them(live):
    gate = threading.Event()
    with live.as_executor() as pool:
        done, left = wait([pool.submit(gate.wait, SOON), pool.submit(int)], SOON, FIRST_COMPLETED)
        assert (len(done), len(left)) == (1, 1)
        gate.set()

        async def ask():
            return await asyncio.get_running_loop().run_in_executor(pool, abs, -3)

        assert asyncio.run(ask()) == 3


def test_no_future_outlives_its_cluster():
    with closing(af.Cluster(masters=1, workers=1)) as cluster:
        pool = cluster.as_executor()
        future = pool.submit(until, lambda: cluster._backend.launcher.is_closing)
        until(lambda: cluster.runs)
    with pytest.raises((af.Closed, af.TaskCancelled)):
        future.result(SOON)
    assert isinstance(pool.submit(int).exception(SOON), af.Closed)
    pool.shutdown()


def test_a_setting_that_calls_cannot_share_and_a_simulation_are_refused(live, sim):
    with pytest.raises(af.InvalidConfig, match="'id' is not a setting of all calls"):
        live.as_executor(id="x")
    with pytest.raises(af.InvalidConfig, match="virtual time"):
        sim.as_executor()


def wait_for(path):
    limit = time.monotonic() + SOON
    while not path.exists() and time.monotonic() < limit:
        time.sleep(0.005)


@pytest.mark.ci_cases(1)
def test_calls_that_wait_for_a_slot_are_not_running_and_can_be_cancelled(anywhere, tmp_path):
    anywhere.submit(int).wait(SOON)
    with anywhere.as_executor() as pool:
        pool.submit(wait_for, tmp_path).result(SOON)  # says nothing about the calls that follow
        blockers = [pool.submit(wait_for, tmp_path / "go") for _ in range(pool._max_workers)]
        waiting = [pool.submit((tmp_path / str(each)).touch) for each in range(4)]
        assert all(each.running() and not each.cancel() for each in blockers)
        assert not any(each.running() for each in waiting)
        assert waiting[0].cancel()
        assert waiting[2].cancel()
        (tmp_path / "go").touch()
    assert {each.name for each in tmp_path.iterdir()} == {"go", "1", "3"}
    assert not wait(waiting, 0).not_done


def test_shutdown_and_a_map_that_times_out_cancel_the_calls_that_wait(live):
    gate, ran = threading.Event(), []
    live.submit(int).wait(SOON)
    pool = live.as_executor()
    blockers = [pool.submit(gate.wait, SOON) for _ in range(pool._max_workers)]
    for chunksize in (1, 2):
        with pytest.raises(TimeoutError):
            next(pool.map(lambda item: ran.append(item), range(5), timeout=0, chunksize=chunksize))
    gate.set()
    pool.shutdown()
    assert (ran, [each.result() for each in blockers]) == ([], [True] * len(blockers))

    gate.clear()
    pool = live.as_executor()
    futures = [pool.submit(gate.wait, SOON) for _ in range(50)]
    pool.shutdown(wait=False, cancel_futures=True)
    assert wait(futures, 0).done == set(futures[len(blockers) :])
    assert all(each.cancelled() for each in futures[len(blockers) :])
    gate.set()
    pool.shutdown()
    assert all(each.result() for each in futures[: len(blockers)])


@pytest.mark.parametrize("chunksize", [1, 3])
def test_map_with_a_buffersize_reads_only_that_far_ahead_of_its_results(live, chunksize):
    items = itertools.count()
    with live.as_executor() as pool:
        results = pool.map(str, items, buffersize=2, chunksize=chunksize, timeout=SOON)
        assert next(results) == "0"
        results.close()
        assert next(items) == 3 * chunksize
        assert list(pool.map(pow, range(7), [2] * 9, buffersize=2, chunksize=chunksize)) == [
            each**2 for each in range(7)
        ]
        with pytest.raises(ValueError, match="buffersize must be None or > 0"):
            pool.map(str, items, buffersize=0)
        with pytest.raises(TypeError, match="buffersize must be an integer"):
            pool.map(str, items, buffersize=2.0)


def test_the_function_and_arguments_of_a_call_that_succeeded_are_freed_without_a_collection(anywhere):
    class Thing:
        def method(self): ...

    things = [Thing() for _ in range(3)]
    freed = threading.Semaphore(0)
    for each in things:
        weakref.finalize(each, freed.release)
    gc.disable()
    try:
        with anywhere.as_executor() as pool:
            pool.submit(things.pop().method)
            pool.submit(len, [things.pop()])
            pool.submit(lambda thing=things.pop(): None)  # noqa: B008
            del each
            assert all(freed.acquire(timeout=SOON) for _ in range(3))
    finally:
        gc.enable()


def test_a_call_that_failed_can_be_run_again_and_one_that_succeeded_says_why_not(live):
    with live.as_executor() as pool:
        pool.submit(abs, -1).result(SOON)
        pool.submit(boom, 7).exception(SOON)
    *_, succeeded, failed = live.runs.values()
    with pytest.raises(ValueError, match="7"):
        failed.rerun()
    assert succeeded.result() == 1
    with pytest.raises(af.ObjectLost, match="an executor keeps no functions and arguments"):
        succeeded.rerun()


@pytest.mark.ci_cases(1)
def test_a_call_has_the_settings_of_the_moment_of_its_submission_however_long_it_waits(anywhere, tmp_path):
    def settings(*_):
        return decimal.getcontext().prec, np.geterr()["divide"], pd.get_option("display.max_rows")

    with anywhere.as_executor() as pool, decimal.localcontext() as context:
        for _ in range(pool._max_workers):
            pool.submit(wait_for, tmp_path / "go")
        futures = []
        for context.prec in (3, 5):
            futures.append(pool.submit(settings))
        with np.errstate(divide="raise"), pd.option_context("display.max_rows", 7):
            mapped = pool.map(settings, range(3), buffersize=1, timeout=SOON)
        context.prec = 9
        (tmp_path / "go").touch()
        assert [each.result(SOON)[:2] for each in futures] == [(3, "warn"), (5, "warn")]
        # Threads share the options of pandas with the notebook.
        rows = 7 if hasattr(anywhere, "home") else pd.get_option("display.max_rows")
        assert list(mapped) == [(5, "raise", rows)] * 3


def test_calls_that_wait_outlast_a_time_without_masters_and_new_work_is_refused(fresh):
    gate = threading.Event()
    fresh.submit(int).wait(SOON)
    with fresh.as_executor() as pool:
        pool.submit(gate.wait, SOON)
        pool.submit(int).result(SOON)
        away = list(fresh.masters)[:2]
        for each in away:
            fresh.kill(each)
        later = [pool.submit(abs, -each) for each in range(20)]
        with fresh.as_executor() as other:
            refused = [other.submit(int) for _ in range(1000)]
        assert all(isinstance(each.exception(), af.NoQuorum | af.Unknown) for each in refused)
        for each in away:
            fresh.restart(each)
        gate.set()
        assert [each.result(SOON) for each in later] == list(range(20))


def test_calls_that_wait_make_an_adaptive_cluster_grow():
    together = threading.Barrier(3)
    with af.Cluster(masters=1, workers=1, max_tasks=1) as cluster:
        cluster.adapt(most=3)
        with cluster.as_executor() as pool:
            assert sorted(pool.map(lambda _: together.wait(SOON), range(3))) == [0, 1, 2]


PROGRAM = """
import atexit, pathlib, sys, time
import agentflow as af

def write(path):
    time.sleep(0.05)
    pathlib.Path(path).touch()

def too_late():
    try:
        pools[0].submit(int)
    except RuntimeError as error:
        print(error)

if __name__ == "__main__":
    atexit.register(too_late)
    kinds = ["threads", "processes"]
    pools = [af.Cluster(masters=1, workers=1, max_tasks=1, executor=each).as_executor() for each in kinds]
    for kind, pool in zip(kinds, pools):
        for number in range(3):
            pool.submit(write, f"{sys.argv[1]}/{kind}-{number}")
    pools[0].shutdown(wait=False)
"""


@pytest.mark.slow
def test_a_program_exits_only_when_its_calls_have_finished(tmp_path):
    ended = subprocess.run(
        [sys.executable, "-c", PROGRAM, tmp_path], capture_output=True, text=True, timeout=SOON, check=False
    )
    assert (ended.returncode, ended.stderr) == (0, "")
    assert ended.stdout == "cannot schedule new futures after interpreter shutdown\n"
    assert len(list(tmp_path.iterdir())) == 6
