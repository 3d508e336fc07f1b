"""Measures engines with worker processes: small tasks, the round trip of a single task, and CPU-bound work."""

from __future__ import annotations

import contextlib
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any

from bench_peers import ray_here
from paired_rounds import LeftOut, Measures, needs

WORKERS = 2
SMALL_TASKS = 5_000
TRIPS = 50


def square(number: int) -> int:
    """Do next to nothing."""
    return number * number


def count_primes(limit: int) -> int:
    """Keep a core busy with Python."""
    return sum(all(number % each for each in range(2, int(number**0.5) + 1)) for number in range(2, limit))


LIMIT, PARTS = 30_000, 16
"""Primes are counted up to here, so many times over: about a second of one core."""


def small_tasks(run: Callable[[Any, range], list[int]], count: int = SMALL_TASKS) -> float:
    """Tasks a second."""
    began = time.perf_counter()
    found = run(square, range(count))
    took = time.perf_counter() - began
    assert sum(found) == (count - 1) * count * (2 * count - 1) // 6
    return count / took


def round_trip(run: Callable[[Any, int], int]) -> float:
    """Milliseconds from handing over a task to its result."""
    times = []
    for number in range(TRIPS):
        began = time.perf_counter()
        assert run(square, number) == number * number
        times.append(time.perf_counter() - began)
    return 1000 * statistics.median(times)


def busy_work(run: Callable[[Any, list[int]], list[int]]) -> float:
    """Counts of primes a second."""
    began = time.perf_counter()
    found = run(count_primes, [LIMIT] * PARTS)
    took = time.perf_counter() - began
    assert len(set(found)) == 1
    return PARTS / took


@contextlib.contextmanager
def one_core() -> Iterator[Measures]:
    """A plain loop in this process."""
    yield {"work": lambda: busy_work(lambda fn, items: [fn(item) for item in items])}


@contextlib.contextmanager
def dask() -> Iterator[Measures]:
    """Dask's `LocalCluster` of processes."""
    needs("distributed")
    from distributed import Client, LocalCluster

    settings = {"n_workers": WORKERS, "threads_per_worker": 2, "dashboard_address": ":0", "silence_logs": 50}
    with LocalCluster(**settings) as cluster, Client(cluster) as client:

        def run(fn: Any, items: Any) -> list[int]:
            return client.gather(client.map(fn, items, pure=False))

        run(square, range(100))
        yield {
            "tasks": lambda: small_tasks(run),
            "trip": lambda: round_trip(lambda fn, item: client.submit(fn, item, pure=False).result()),
            "work": lambda: busy_work(run),
        }


@contextlib.contextmanager
def ipyparallel() -> Iterator[Measures]:
    """Engines of ipyparallel behind its load balancer."""
    needs("ipyparallel")
    import ipyparallel

    with tempfile.TemporaryDirectory() as folder:
        settings = {"controller_ip": "127.0.0.1", "log_level": 40, "profile_dir": f"{folder}/profile"}
        cluster = ipyparallel.Cluster(n=WORKERS, **settings)
        client = cluster.start_and_connect_sync(activate=False)
        try:
            view = client.load_balanced_view()

            def run(fn: Any, items: Any) -> list[int]:
                return view.map_async(fn, items, chunksize=1).get()

            run(square, range(20))
            # A hundred a second is what it does, so that fewer tell as much.
            yield {
                "tasks": lambda: small_tasks(run, SMALL_TASKS // 25),
                "trip": lambda: round_trip(view.apply_sync),
            }
        finally:
            client.close()
            cluster.stop_cluster_sync()


@contextlib.contextmanager
def ray() -> Iterator[Measures]:
    """Ray, if it starts."""
    needs("ray")
    with contextlib.ExitStack() as stack:
        try:
            engine = stack.enter_context(ray_here(object_store_memory=80_000_000))
        except Exception as error:
            raise LeftOut(f"Ray did not start: {error}") from error

        def run(fn: Any, items: Any) -> list[int]:
            remote = engine.remote(fn)
            return engine.get([remote.remote(item) for item in items])

        small = engine.remote(square)
        run(square, range(100))
        yield {
            "tasks": lambda: small_tasks(run),
            "trip": lambda: round_trip(lambda _, item: engine.get(small.remote(item))),
        }
