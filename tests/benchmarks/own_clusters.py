"""agentflow's side of the benchmarks: a cluster of processes or one in this process, and its measurements."""

from __future__ import annotations

import asyncio
import contextlib
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from bench_agents import CONTENT, timed
from paired_rounds import Measures
from task_engines import WORKERS, busy_work, round_trip, small_tasks, square

import agentflow as af

KEYS = 5_000
"""So many are written by one call."""

OTHER_PROCESS = str(Path(__file__).with_name("other_process.py"))


@contextlib.contextmanager
def cluster_of(kind: str, folder: str | None, workers: int = WORKERS) -> Iterator[tuple[Any, str]]:
    """Three masters and some workers; and where their home is."""
    if kind == "kernel":
        with af.Cluster(masters=3, workers=workers) as cluster:
            yield cluster, ""
        return
    with tempfile.TemporaryDirectory(dir=folder) as place:
        home = f"{place}/home"
        cluster = af.Cluster(masters=3, workers=workers, home=home)
        try:
            yield cluster, home
        finally:
            cluster.shutdown()


@contextlib.contextmanager
def commits(kind: str, folder: str | None, seconds: float) -> Iterator[Measures]:
    """Writes of the key-value store a second, each acknowledged by a majority."""
    with cluster_of(kind, folder) as (cluster, _):
        client = cluster.client("writing")
        yield {
            "commits 1": lambda: rate(lambda: client.set("key", 1), seconds),
            "commits many": lambda: (
                KEYS * rate(lambda: client.set_many(dict.fromkeys(map(str, range(KEYS)), 1)), seconds)
            ),
        }


def rate(fn: Callable[[], object], seconds: float) -> float:
    """How often a second this can be called."""
    began, times = time.perf_counter(), 0
    while (taken := time.perf_counter() - began) < seconds:
        fn()
        times += 1
    return times / taken


@contextlib.contextmanager
def tasks(kind: str, folder: str | None) -> Iterator[Measures]:
    """What the engines are measured by."""
    with cluster_of(kind, folder) as (cluster, _):

        def run(fn: Any, items: Any) -> list[int]:
            return cluster.map(fn, items).result(timeout=120)

        run(square, range(100))
        yield {
            "tasks": lambda: small_tasks(run),
            "trip": lambda: round_trip(lambda fn, item: cluster.submit(fn, item).result(timeout=30)),
            "work": lambda: busy_work(run),
        }


@contextlib.contextmanager
def agents(kind: str, folder: str | None, requests: int) -> Iterator[Measures]:
    """Request and answer; the agent that answers is in another process if the cluster's nodes are."""
    with (
        cluster_of(kind, folder) as (cluster, home),
        in_other_process("agent", home) if home else answering(cluster),
        cluster.agent("asking") as asking,
    ):
        yield {"ask": lambda: median_ms(timed(lambda: asking.request("answering", CONTENT), requests))}


@contextlib.contextmanager
def answering(cluster: Any) -> Iterator[None]:
    """An agent that gives back what it is asked."""
    with cluster.agent("answering") as agent:

        @agent.on("task_request")
        async def answer(message: af.AgentMessage) -> Any:
            return message.content

        yield


def median_ms(times: Any) -> float:
    """The median of times that a coroutine measures, in milliseconds."""
    return 1000 * statistics.median(asyncio.run(times))


@contextlib.contextmanager
def in_other_process(*what: str) -> Iterator[str]:
    """Have another process do something until the end of the `with`; give the line that it wrote when it was ready."""
    command = [sys.executable, OTHER_PROCESS, *what]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        line = process.stdout.readline()
        if not line:
            raise RuntimeError(f"{' '.join(command)} ended with {process.wait()}")
        yield line
        process.communicate()


@contextlib.contextmanager
def starting(kind: str, folder: str | None) -> Iterator[Measures]:
    """Seconds until a new cluster has done its first task, and until a new process has the old cluster again."""

    def start() -> float:
        began = time.perf_counter()
        with cluster_of(kind, folder, workers=4) as (cluster, _):
            assert cluster.submit(square, 3).result(timeout=60) == 9
            return time.perf_counter() - began

    def attach(home: str) -> float:
        with in_other_process("attach", home) as seconds:
            return float(seconds)

    with cluster_of(kind, folder, workers=4) as (_, home):
        yield {"start": start} | ({"attach": lambda: attach(home)} if home else {})
