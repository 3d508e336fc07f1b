"""Tasks that submit work to their own cluster and wait for it."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from polling import SOON, until

import agentflow as af


def square(x):
    return x * x


@pytest.fixture
def one():
    """A cluster with a single slot."""
    with af.Cluster(masters=1, workers=0) as cluster:
        cluster.add_worker(max_tasks=1, gpu_count=1)
        yield cluster


def test_tasks_that_wait_for_maps_end_on_a_single_slot(one):
    def whole(n):
        return sum(one.map(square, range(n)).result())

    assert one.map(whole, [3] * 6).result(timeout=SOON) == [5] * 6


def test_recursion_needs_no_more_slots_than_one(one):
    def fib(n):
        if n < 2:
            return n
        before = one.submit(fib, n - 1), one.submit(fib, n - 2)
        return sum(run.result() for run in before)

    assert one.submit(fib, 6).result(timeout=SOON) == 8


@pytest.mark.parametrize("way", ["wait", "results", "as_completed", "await", "async for"])
def test_every_way_to_wait_lends_the_slot(one, way):
    async def looped(run):
        if way == "await":
            await run
        else:
            async for _ in run:
                pass
        return run.result()

    def whole():
        run = one.map(square, range(3))
        if way in ("await", "async for"):
            return asyncio.run(looped(run))
        if way == "as_completed":
            return [run.result(task) for task in run.as_completed()]
        return list(run.results().values()) if way == "results" else run.wait().result()

    assert one.submit(whole).result(timeout=SOON) == [0, 1, 4]


def test_a_resource_that_a_waiting_task_has_is_there_for_what_it_waits_for(one):
    def train():
        return one.map(square, range(3), resources={"gpu": 1}).result()

    assert one.submit(train, resources={"gpu": 1}).result(timeout=SOON) == [0, 1, 4]


def test_a_task_that_waits_for_a_run_behind_it_in_the_queue_lets_it_pass(one):
    runs, there = [], threading.Event()

    def reader():
        there.wait(SOON)
        return runs[0].result()

    read = one.submit(reader)
    runs.append(one.submit(square, 3))
    there.set()
    assert read.result(timeout=SOON) == 9


def test_an_attempt_that_is_given_up_while_it_waits_leaves_a_slot_behind(one):
    release = threading.Event()

    def whole():
        return one.submit(release.wait, SOON).result()

    run = one.submit(whole)
    until(lambda: len(one.runs) == 2)
    assert run.cancel() == 1
    release.set()
    assert one.map(square, range(4)).result(timeout=SOON) == [0, 1, 4, 9]


def test_a_worker_that_dies_while_its_task_waits_costs_nothing_but_time(fresh):
    begun = threading.Event()

    def whole(n):
        run = fresh.map(square, range(n))
        begun.set()
        return sum(run.result())

    run = fresh.map(whole, [4] * 12)
    assert begun.wait(SOON)
    fresh.kill("worker-1")
    assert run.result(timeout=SOON) == [14] * 12


def test_a_recursion_without_end_is_refused(one):
    def deeper(n):
        return one.submit(deeper, n + 1).result()

    with pytest.raises(af.TaskFailed, match="would be nested 65 levels deep") as failed:
        one.submit(deeper, 0).result(timeout=SOON)
    assert "let the tasks return a Workflow" in str(failed.value)


def test_a_pool_that_cannot_lend_is_explained_with_the_way_out():
    with ThreadPoolExecutor(1) as pool, af.Cluster(masters=1, workers=1, executor=pool) as cluster:

        def whole():
            return cluster.submit(square, 3).result(timeout=SOON)

        run = cluster.submit(whole)
        until(lambda: cluster.diagnose().cause == "slots_kept")
        with pytest.raises(af.TimedOut, match="return a Workflow instead of waiting for a run"):
            run.wait(0.01)
        cluster.attach("run-2").cancel()


def test_a_task_in_another_process_is_told_that_the_cluster_is_not_there():
    with af.Cluster(masters=1, workers=1, executor="processes") as cluster:
        run = cluster.submit(lambda: cluster.submit(square, 3).result())
        with pytest.raises(af.TaskFailed, match="Let the task return a Workflow"):
            run.result(timeout=SOON)


def test_a_task_on_the_loop_itself_is_refused_instead_of_waiting_for_ever():
    with af.Cluster(masters=1, workers=1, executor="inline") as cluster:
        with pytest.raises(af.TaskFailed, match="would wait for itself"):
            cluster.submit(lambda: cluster.submit(square, 3).result()).result(timeout=SOON)
        assert len(cluster.runs) == 1


def test_a_task_that_waits_for_its_own_end_is_refused(one):
    def of_itself():
        return one.attach(af.current_task().run).result()

    def of_all():
        return one.attach(af.current_task().run).wait()

    for fn in (of_itself, of_all):
        with pytest.raises(af.TaskFailed, match="would wait for its own end"):
            one.submit(fn).result(timeout=SOON)


def test_a_task_may_wait_for_a_run_of_another_cluster_that_has_the_same_name(one):
    with af.Cluster(masters=1, workers=1) as other:
        assert one.submit(lambda: other.submit(square, 3).result()).result(timeout=SOON) == 9
        back = one.submit(lambda: other.submit(lambda: one.submit(square, 3).result()).result())
        assert back.result(timeout=SOON) == 9


def test_threads_that_a_task_starts_lend_its_slot_too(one):
    def pooled():
        with ThreadPoolExecutor(3) as pool:
            return list(pool.map(lambda number: one.submit(square, number).result(), range(3)))

    assert one.map(lambda _: pooled(), range(3)).result(timeout=SOON) == [[0, 1, 4]] * 3


def test_tasks_that_wait_for_a_lock_let_its_holder_go_on(one):
    def under_lock(number):
        with one.lock("l", max_duration=None):
            return one.submit(square, number).result()

    async def under_lock_in_a_coroutine(number):
        async with one.lock("l", max_duration=None):
            return (await one.submit(square, number)).result()

    for work in (under_lock, under_lock_in_a_coroutine):
        assert one.map(work, range(4)).result(timeout=SOON) == [0, 1, 4, 9]
