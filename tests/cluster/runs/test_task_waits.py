"""A function with `max_running=` that submits itself and waits, in each way that a task can wait."""

import asyncio
import threading
import time

import pytest
from polling import SOON

import agentflow as af


class Service:
    """Records the most calls that have used it at once."""

    def __init__(self):
        self.lock, self.calls, self.most = threading.Lock(), 0, 0

    def call(self):
        with self.lock:
            self.calls += 1
            self.most = max(self.most, self.calls)
        time.sleep(0.01)  # so that a call beyond the limit would overlap
        with self.lock:
            self.calls -= 1


def of_a_map(cluster, fn, depths, **limit):
    return cluster.map(fn, depths, **limit).result()


def of_each_task(cluster, fn, depths, **limit):
    return iter(cluster.map(fn, depths, **limit))


def as_completed(cluster, fn, depths, **limit):
    return (run.result() for run in af.as_completed([cluster.submit(fn, each, **limit) for each in depths]))


def of_a_stream(cluster, fn, depths, **limit):
    return cluster.imap(fn, depths, **limit)


def through_another_task(cluster, fn, depths, **limit):
    return cluster.submit(lambda: of_a_map(cluster, fn, depths, **limit)).result()


def through_an_argument(cluster, fn, depths, **limit):
    return cluster.submit(list, cluster.map(fn, depths, **limit)).result()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("limit", [1, 2])
@pytest.mark.parametrize(
    "results", [of_a_map, of_each_task, as_completed, of_a_stream, through_another_task, through_an_argument]
)
def test_a_limited_function_that_waits_for_itself_finishes_within_its_limit(results, limit):
    service = Service()

    def crawl(depth):
        service.call()
        pages = 1
        for below in results(cluster, crawl, [depth - 1] * 3, max_running=limit) if depth else ():
            service.call()
            pages += below
        return pages

    with af.Cluster(masters=1, workers=1, max_tasks=2) as cluster:
        assert cluster.submit(crawl, 2, max_running=limit).result(timeout=SOON) == 13
    assert service.most <= limit


@pytest.mark.parametrize("limit", [1, 3])
def test_a_limited_coroutine_that_awaits_itself_finishes_within_its_limit(limit):
    service = Service()

    async def crawl(depth):
        await asyncio.to_thread(service.call)
        if depth == 0:
            return 1
        if depth == 1:
            runs = await asyncio.gather(*[cluster.submit(crawl, 0, max_running=limit) for _ in range(3)])
            return 1 + sum(run.result() for run in runs)
        run = cluster.map(crawl, [1] * 3, max_running=limit)
        async for _ in run:
            await asyncio.to_thread(service.call)
        return 1 + sum(run.result())

    with af.Cluster(masters=1, workers=1, max_tasks=2) as cluster:
        assert cluster.submit(crawl, 2, max_running=limit).result(timeout=SOON) == 13
    assert service.most <= limit


@pytest.mark.slow
def test_a_limited_function_that_opens_its_own_home_and_waits_for_itself_finishes(tmp_path):
    def crawl(depth):
        with af.Cluster(home=tmp_path) as cluster:
            return 1 + (cluster.submit(crawl, depth - 1, max_running=1).result() if depth else 0)

    with af.Cluster(masters=1, workers=1, home=tmp_path) as cluster:
        try:
            assert cluster.submit(crawl, 2, max_running=1).result(timeout=SOON) == 3
        finally:
            cluster.shutdown()
