"""Compare a cluster in the kernel with the tools that do the same jobs without one, in alternating rounds.

    python tests/benchmarks/bench_kernel.py [--only pool,networkx,own] [--rounds 5] [--write]

`--write` updates the rows in README.md. Tools that are not installed are skipped and
listed (`pip install pysyncobj==0.3.17`). Masters keep their logs in memory, and a majority acknowledges
every entry.

* Graph: 50 layers of 100 no-op tasks, each of which depends on two random tasks of the previous layer.
  This program times building it, and `bench_data.py` running it.
* Growth: the CPU time per task of such a graph with 100,000 tasks, compared with one of 10,000.
* Mixed lengths: 80 tasks of 1 ms to 1 s, all ready at once, on four workers with one slot each. The
  baseline is a longest-first schedule without overhead.
* Messages: per second of CPU time, in a simulation of five masters that serve clients, or of five custom
  nodes that reply to each other.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import os
import platform
import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from heapq import heapreplace

import networkx as nx
from bench_cluster import idle, layered, noop, workflow
from bench_exploring import own_messages
from bench_growth import child
from bench_raft import agentflow_commits, pysyncobj_commits, simulator_speed
from figures_page import write_table
from paired_rounds import Measures, Pair, Quantity, Row, compare, needs

import agentflow as af

FULL = 20_000
"""So many open commands fill a client's window."""

QUANTITIES = {
    "trip": Quantity("round trip of a task, ms", more=False, aims={"thread pool": 0.25}),
    "build": Quantity("building a graph, tasks/s", aims={"networkx": 0.5}),
    "growth": Quantity("a task among 100,000, µs", more=False, aims={"among 10,000": 0.91}),
    "mixed": Quantity("tasks of mixed lengths, s", more=False, aims={"best order": 0.95}),
    "commits 1": Quantity("commits/s, one at a time", aims={"PySyncObj": 10.0}),
    "commits many": Quantity("commits/s, many at a time", aims={"PySyncObj": 30.0}),
    "masters": Quantity("messages/s between simulated masters"),
    "own": Quantity("messages/s between simulated custom nodes"),
    "idle": Quantity("idle cluster, % of a core", more=False, limit=0.5),
}


@contextlib.contextmanager
def kernel() -> Iterator[Measures]:
    """A cluster of three masters."""
    with af.Cluster(masters=3, workers=4) as cluster:
        cluster.submit(noop).wait(30)
        yield {"trip": lambda: trip(lambda: cluster.submit(noop).result(timeout=10))}


@contextlib.contextmanager
def thread_pool() -> Iterator[Measures]:
    """A bare pool of as many threads."""
    with ThreadPoolExecutor(16) as pool:
        yield {"trip": lambda: trip(lambda: pool.submit(noop).result())}


def trip(once: Callable[[], object]) -> float:
    """Milliseconds that one call takes in the middle of many."""
    times = []
    for _ in range(200):
        began = time.perf_counter()
        once()
        times.append(time.perf_counter() - began)
    return 1000 * sorted(times)[len(times) // 2]


@contextlib.contextmanager
def building() -> Iterator[Measures]:
    """`Workflow.add`."""
    tasks = layered()

    def build() -> float:
        began = time.process_time()
        workflow(tasks)
        return len(tasks) / (time.process_time() - began)

    yield {"build": build}


@contextlib.contextmanager
def networkx() -> Iterator[Measures]:
    """The same graph, whose nodes know their functions."""
    tasks = layered()

    def build() -> float:
        began = time.process_time()
        graph: nx.DiGraph[str] = nx.DiGraph()
        for task, before in tasks.items():
            graph.add_node(task, fn=noop)
            graph.add_edges_from((each, task) for each in before)
        return len(tasks) / (time.process_time() - began)

    yield {"build": build}


@contextlib.contextmanager
def grown(size: int) -> Iterator[Measures]:
    """The cost of a task in a graph of that size, in a process of its own."""
    yield {"growth": lambda: float(child("growth", 3, size)["cpu_us"])}


def lengths() -> list[float]:
    """Seconds from 1 ms to 1 s, as often below 30 ms as above."""
    rng = random.Random(5)
    return [10 ** rng.uniform(-3, 0) for _ in range(80)]


@contextlib.contextmanager
def mixed() -> Iterator[Measures]:
    """Four workers that do one thing at a time."""
    with af.Cluster(masters=3, workers=0) as cluster:
        for _ in range(4):
            cluster.add_worker(max_tasks=1)
        cluster.submit(noop).wait(30)

        def sleep() -> float:
            flow = af.Workflow("mixed")
            for seconds in lengths():
                flow.add(time.sleep, seconds, duration=seconds)
            began = time.perf_counter()
            assert cluster.submit(flow).wait(120).ok
            return time.perf_counter() - began

        yield {"mixed": sleep}


@contextlib.contextmanager
def best_order() -> Iterator[Measures]:
    """Whoever is free takes the longest task that is left (Graham 1969): at most a third above the best there is."""
    free = [0.0] * 4
    for seconds in sorted(lengths(), reverse=True):
        heapreplace(free, free[0] + seconds)
    yield {"mixed": lambda: max(free)}


@contextlib.contextmanager
def commits(many: Callable[[int], float]) -> Iterator[Measures]:
    """The rate with one command open, and with many."""
    yield {"commits 1": lambda: many(1), "commits many": lambda: many(FULL)}


@contextlib.contextmanager
def pysyncobj(seconds: float) -> Iterator[Measures]:
    """Its better configuration for each window."""
    needs("pysyncobj")
    with commits(lambda window: pysyncobj_commits(window, seconds, batch=window > 1).wall) as measures:
        yield measures


@contextlib.contextmanager
def alone(name: str, measure: Callable[[], float]) -> Iterator[Measures]:
    """What nothing else stands beside."""
    yield {name: measure}


def pairs(seconds: float) -> dict[str, Pair]:
    """What is measured beside what, by the peer's name; and what is measured alone, by its own."""
    beside = [
        Pair(kernel, "thread pool", thread_pool),
        Pair(building, "networkx", networkx),
        Pair(lambda: grown(100_000), "among 10,000", lambda: grown(10_000)),
        Pair(mixed, "best order", best_order),
        Pair(
            lambda: commits(lambda window: agentflow_commits(window, seconds).wall),
            "PySyncObj",
            lambda: pysyncobj(seconds),
        ),
    ]
    singly = {
        "masters": lambda: simulator_speed(seconds)[0].cpu,
        "own": own_messages,
        "idle": lambda: 100 * idle()[0],
    }
    return {pair.peer.lower(): pair for pair in beside} | {
        name: Pair(functools.partial(alone, name, measure), "", lambda: contextlib.nullcontext({}))
        for name, measure in singly.items()
    }


def main() -> None:
    """Print a row as soon as it is known."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument(
        "--only", default="", help="comma-separated parts of tool names, or masters, own, idle"
    )
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0, help="how long to measure each commit rate")
    parser.add_argument("--write", action="store_true", help="write the results to README.md")
    given = parser.parse_args()
    words = given.only.lower().split(",")
    rows: list[Row] = []
    print(
        f"{os.cpu_count()} cores, Python {platform.python_version()}, medians of up to {given.rounds} rounds"
    )
    for name, pair in pairs(given.seconds).items():
        if any(word in name for word in words):
            found, why = compare(QUANTITIES, pair, given.rounds)
            rows += found
            for row in found:
                print(row.line(), flush=True)
            if why:
                print(f"  left out: {why}", flush=True)
    if given.write:
        write_table("A cluster in the kernel", rows)


if __name__ == "__main__":
    main()
