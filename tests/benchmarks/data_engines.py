"""Runs one engine of a benchmark in a separate process, so that its memory can be measured.

    python tests/benchmarks/data_engines.py ENGINE

`Engine` starts this program, sends it jobs, and watches its processes. Those of `bench_data` have two slots.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import importlib
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import Any, NamedTuple

import psutil
from older_commit import ROOT

SLOTS = 2


class Graph(NamedTuple):
    """A job of `data_jobs`. `workflow` builds it another way where the engine is agentflow."""

    build: Callable[..., Any]
    workflow: Callable[..., Any] | None = None
    keep: bool | None = False


class Calls(NamedTuple):
    """A map of one function over many equal items."""

    fn: Callable[[Any], Any]
    item: Any
    count: int


Prepare = Callable[[Graph | Calls], Callable[[], Any]]
"""Builds a job and returns what runs it; only that is timed."""


@contextlib.contextmanager
def agentflow(*, has_slots: bool = True, **settings: Any) -> Iterator[Prepare]:
    import agentflow as af

    def prepare(job: Graph | Calls) -> Callable[[], Any]:
        for run in cluster.runs.values():
            run.release()
        if isinstance(job, Calls):
            return lambda: cluster.map(job.fn, [job.item] * job.count).result(progress=False)
        flow = af.Workflow("job")
        last = job.build(flow.add) if job.workflow is None else job.workflow(flow)
        return lambda: cluster.submit(flow, keep=job.keep).wait(progress=False).result(last)

    cluster = af.Cluster(masters=3, **({"workers": SLOTS, "max_tasks": 1} if has_slots else {}), **settings)
    try:
        yield prepare
    finally:
        cluster.shutdown()


@contextlib.contextmanager
def dask_on(**scheduler: Any) -> Iterator[Prepare]:
    import dask

    def add(fn: Callable[..., Any], *args: Any) -> Any:
        return dask.delayed(fn)(*args)

    def prepare(job: Graph | Calls) -> Callable[[], Any]:
        if isinstance(job, Graph):
            return functools.partial(job.build(add).compute, **scheduler)
        client = sys.modules["distributed"].default_client()
        return lambda: client.gather(client.map(job.fn, [job.item] * job.count, pure=False))

    yield prepare


@contextlib.contextmanager
def dask_cluster(*, as_executor: bool = False, **limits: Any) -> Iterator[Prepare]:
    from distributed import Client, LocalCluster

    settings = {"n_workers": SLOTS, "threads_per_worker": 1, "dashboard_address": None, "silence_logs": 50}
    with (
        LocalCluster(**settings, **limits) as cluster,
        Client(cluster) as client,
        agentflow(has_slots=False, executor=client) if as_executor else dask_on() as prepare,
    ):
        yield prepare


@contextlib.contextmanager
def ray_cluster() -> Iterator[Prepare]:
    from bench_peers import ray_here

    with ray_here(num_cpus=SLOTS) as ray:
        remote = functools.cache(ray.remote)

        def prepare(job: Graph | Calls) -> Callable[[], Any]:
            if isinstance(job, Graph):
                return lambda: ray.get(job.build(lambda fn, *args: remote(fn).remote(*args)))
            return lambda: ray.get([remote(job.fn).remote(job.item) for _ in range(job.count)])

        yield prepare


@contextlib.contextmanager
def on_ray() -> Iterator[Prepare]:
    with ray_cluster(), agentflow(has_slots=False, executor="ray") as prepare:
        yield prepare


@contextlib.contextmanager
def joblib_processes() -> Iterator[Prepare]:
    from joblib import Parallel, delayed

    with Parallel(n_jobs=SLOTS) as parallel:
        yield lambda job: lambda: parallel(delayed(job.fn)(item) for item in [job.item] * job.count)


@contextlib.contextmanager
def thread_pool() -> Iterator[Prepare]:
    """A pool knows no dependencies, so it runs a graph layer by layer."""
    from concurrent.futures import ThreadPoolExecutor

    def prepare(job: Graph | Calls) -> Callable[[], Any]:
        if isinstance(job, Calls):
            return lambda: list(pool.map(job.fn, [job.item] * job.count))
        layers: list[list[tuple[int, Any, tuple[int, ...]]]] = []
        depths: list[int] = []

        def add(fn: Callable[..., Any], *parents: int) -> int:
            depths.append(depth := max((depths[each] + 1 for each in parents), default=0))
            layers.extend([] for _ in range(depth + 1 - len(layers)))
            layers[depth].append((len(depths) - 1, fn, parents))
            return len(depths) - 1

        def run() -> Any:
            values: dict[int, Any] = {}
            for layer in layers:
                futures = [pool.submit(fn, *[values[each] for each in parents]) for _, fn, parents in layer]
                values.update(
                    (task, future.result()) for (task, _, _), future in zip(layer, futures, strict=True)
                )
            return values[last]

        last = job.build(add)
        return run

    with ThreadPoolExecutor(SLOTS) as pool:
        yield prepare


@contextlib.contextmanager
def as_typed(module: str, name: str, **settings: Any) -> Iterator[Prepare]:
    """An engine of `bench_defaults`, whose jobs are functions of the engine's own object."""
    with getattr(importlib.import_module(module), name)(**settings) as engine:
        yield lambda job: functools.partial(job, engine)


ENGINES: dict[str, Callable[[], contextlib.AbstractContextManager[Prepare]]] = {
    "threads": agentflow,
    "processes": lambda: agentflow(executor="processes"),
    "home": lambda: agentflow(home=Path(tempfile.gettempdir(), "home")),
    "Dask threads": lambda: dask_on(scheduler="threads", num_workers=SLOTS),
    "Dask cluster": dask_cluster,
    "threads in 1 GB": lambda: agentflow(memory_limit=10**9),
    "Dask cluster in 1 GB": lambda: dask_cluster(memory_limit=10**9 // SLOTS),
    "Ray": ray_cluster,
    "on Dask": lambda: dask_cluster(as_executor=True),
    "on Ray": on_ray,
    "joblib": joblib_processes,
    "thread pool": thread_pool,
    "Cluster()": lambda: as_typed("agentflow", "Cluster"),
    "Cluster(processes)": lambda: as_typed("agentflow", "Cluster", executor="processes"),
    "Cluster(cache)": lambda: as_typed("agentflow", "Cluster", cache=Path(tempfile.gettempdir(), "cache")),
    "Cluster(processes, cache)": lambda: as_typed(
        "agentflow", "Cluster", executor="processes", cache=Path(tempfile.gettempdir(), "cache")
    ),
    "Cluster(auto)": lambda: as_typed("agentflow", "Cluster", executor="auto"),
    "Cluster(auto, cache)": lambda: as_typed(
        "agentflow", "Cluster", executor="auto", cache=Path(tempfile.gettempdir(), "cache")
    ),
    "Client()": lambda: as_typed("distributed", "Client"),
    "ThreadPoolExecutor()": lambda: as_typed("concurrent.futures", "ThreadPoolExecutor"),
    "none": lambda: as_typed("contextlib", "nullcontext"),
}


class Engine:
    """An engine's process, as the benchmark sees it; a context manager. It imports agentflow from `source`."""

    def __init__(self, name: str, source: Path = ROOT) -> None:
        self.name = name
        self._folder = tempfile.TemporaryDirectory(prefix="bench-data-", dir="/var/tmp")
        self._connection, theirs = Pipe()
        path = os.pathsep.join(
            [str(source), str(Path(__file__).parent), *filter(None, [os.environ.get("PYTHONPATH")])]
        )
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, __file__, name, str(theirs.fileno())],
                pass_fds=[theirs.fileno()],
                cwd=source,  # worker processes may import from the current folder first
                env={**os.environ, "TMPDIR": self._folder.name, "PYTHONPATH": path},
            )

    def __enter__(self) -> Engine:
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()
        self._process.wait()
        self._folder.cleanup()

    def time(self, job: Graph | Calls) -> tuple[float, Any]:
        """Run a job; return the seconds and the result."""
        self._prepare(job)
        return self._run()

    def cpu_secs(self, job: Graph | Calls) -> float:
        """Run a job; return the CPU time of all the engine's processes, including what they put off."""
        self._prepare(job)
        root = psutil.Process(self._process.pid)
        processes = [root, *root.children(recursive=True)]
        before = sum(sum(each.cpu_times()[:2]) for each in processes)
        self._run()
        return sum(sum(each.cpu_times()[:2]) for each in processes) - before

    def peak_bytes(self, job: Graph, runs: int = 1) -> int:
        """Run a job some times; return how far the memory of all the engine's processes rose, sampled every 5 ms.

        This is their proportional set size: a page of shared memory or of a mapped file counts once.
        """
        self._prepare(job)
        root = psutil.Process(self._process.pid)
        # The nodes of a home are nobody's children, and name it in their command line.
        nodes = [
            each
            for each in psutil.process_iter(["cmdline"])
            if self._folder.name in str(each.info["cmdline"])
        ]
        pids = {each.pid for each in (root, *root.children(recursive=True), *nodes)}
        rest = peak = _pss(pids)
        ended = threading.Event()

        def watch() -> None:
            nonlocal peak
            while not ended.wait(0.005):
                peak = max(peak, _pss(pids))

        (watcher := threading.Thread(target=watch)).start()
        try:
            self._run()
            for _ in range(runs - 1):
                self.time(job)
        finally:
            ended.set()
            watcher.join()
        return peak - rest

    def _prepare(self, job: Graph | Calls) -> None:
        self._connection.send(job)
        self._connection.recv()

    def _run(self) -> tuple[float, Any]:
        self._connection.send("run")
        return self._connection.recv()


def _pss(pids: set[int]) -> int:
    total = 0
    for pid in pids:
        with contextlib.suppress(OSError), open(f"/proc/{pid}/smaps_rollup") as file:  # it may have ended
            total += sum(int(line.split()[1]) * 1024 for line in file if line.startswith("Pss:"))
    return total


def serve(name: str, connection: Connection) -> None:
    with ENGINES[name]() as prepare, contextlib.suppress(EOFError):
        while True:
            run = prepare(connection.recv())
            gc.collect()
            connection.send("ready")
            connection.recv()
            began = time.perf_counter()
            result = run()
            took = time.perf_counter() - began
            time.sleep(0.6)  # what an engine puts off must not slow down the next engine's turn
            connection.send((took, result))


if __name__ == "__main__":
    import data_engines  # the module in which pickles name the classes of jobs

    data_engines.serve(sys.argv[1], Connection(int(sys.argv[2])))
