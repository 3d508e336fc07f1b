"""`Cluster(initializer=)` on threads. `cluster/runs/test_like_futures.py` compares it with a process pool."""

import asyncio
import multiprocessing
import pickle
import threading
import time

import pytest
from polling import SOON

import agentflow as af
from agentflow.execution.submission.compile import compile_flow
from agentflow.execution.task_context.initializer import initializer_of
from agentflow.executors import common_loop


def test_each_thread_is_initialized_once_before_its_first_call():
    threads, together = [], threading.Barrier(3)

    def count(_):
        together.wait(SOON)
        return threads.count(threading.current_thread())

    with af.Cluster(
        1, max_workers=3, initializer=lambda to: to.append(threading.current_thread()), initargs=[threads]
    ) as cluster:
        assert [cluster.map(count, range(3)).result(timeout=SOON) for _ in range(2)] == [[1, 1, 1]] * 2


def test_the_thread_of_the_common_loop_is_initialized_once():
    threads = []

    async def count():
        await asyncio.sleep(0)
        return threading.current_thread(), threads.count(threading.current_thread())

    with af.Cluster(
        1, max_workers=1, initializer=lambda: threads.append(threading.current_thread())
    ) as cluster:
        found = {cluster.submit(count, max_running=1).result(timeout=SOON) for _ in range(3)}
    ((thread, calls),) = found
    assert (thread.name, calls) == ("agentflow-async", 1)
    thread.join(SOON)
    assert not thread.is_alive()


def test_a_slow_initializer_does_not_drive_calls_from_the_common_loop(monkeypatch):
    monkeypatch.setattr(common_loop, "BLOCKED_SECS", 0.5)

    def set_up():
        if threading.current_thread().name == "agentflow-async":
            time.sleep(0.7)

    async def where(_):
        await asyncio.sleep(0)
        return threading.current_thread().name

    with af.Cluster(1, max_workers=2, initializer=set_up) as cluster:
        assert cluster.map(where, range(2), max_running=2).result(timeout=SOON) == ["agentflow-async"] * 2


@pytest.mark.parametrize("options", [{}, {"concurrency": 2}, {"max_running": 2}])
def test_an_initializer_may_run_its_own_loop_before_a_coroutine(options):
    local = threading.local()

    def set_up():
        local.value = asyncio.run(asyncio.sleep(0, 7))

    async def read(_):
        await asyncio.sleep(0)
        return local.value

    with af.Cluster(1, max_workers=1, initializer=set_up) as cluster:
        assert cluster.map(read, range(2), **options).result(timeout=SOON) == [7, 7]


def test_every_task_reports_a_failed_initializer():
    with af.Cluster(1, max_workers=1, initializer=int, initargs=("x",)) as cluster:
        for _ in range(2):
            with pytest.raises(af.TaskFailed, match="the initializer int raised ValueError"):
                cluster.submit(abs, 1).result(SOON)


def test_results_that_may_depend_on_an_initializer_are_not_cached(tmp_path):
    with af.Cluster(1, max_workers=1, initializer=int, cache=tmp_path) as cluster:
        with pytest.warns(UserWarning, match="once_per_process"):
            cluster.submit(abs, 1).wait(SOON)
        assert len(cluster.outdated(cluster.submit, abs, 1)) == 1


def test_the_stored_calls_of_a_run_keep_their_initializer():
    _, table = compile_flow(af.Workflow(), key="key", payload="key")
    table.settings = table.settings._replace(initializer=initializer_of(int, ()))
    assert pickle.loads(pickle.dumps(table)).settings.initializer.token == table.settings.initializer.token


@pytest.mark.parametrize(
    "words", [{"initializer": 1}, {"initargs": (1,)}, {"initializer": int, "initargs": 1}]
)
def test_an_invalid_initializer_is_refused(words):
    with pytest.raises(af.InvalidConfig, match="init"):
        af.Cluster(**words)


def test_a_lock_of_multiprocessing_is_answered_with_that_of_a_manager():
    with pytest.raises(af.Unpicklable, match=r"share one from multiprocessing.Manager\(\)"):
        pickle.dumps(initializer_of(id, [multiprocessing.get_context("fork").Lock()]))
