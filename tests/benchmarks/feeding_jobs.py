"""The jobs of `bench_feeding`. Each returns its elapsed seconds, and needs a fresh interpreter.

    python tests/benchmarks/feeding_jobs.py many_cores auto 0.005

As in a notebook, the mapped functions belong to `__main__`, and a process imports no library for them.
"""

from __future__ import annotations

import contextlib
import math
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import time
import unicodedata
from collections.abc import Callable, Sequence
from typing import Any

Map = Callable[..., list[Any]]

MANY_CORES = 16
STOP_WORDS = {"the", "a", "of", "and", "to", "in", "is", "it"}


def map_of(side: str, jobs: int = -1) -> Map:
    """Return the `map` of joblib, or that of a new cluster with this executor."""
    if side == "joblib":
        from joblib import Parallel, delayed

        return lambda fn, items, **_: Parallel(n_jobs=jobs)(map(delayed(fn), items))
    import agentflow as af

    cluster = af.Cluster(executor=side)
    return lambda fn, items, **options: cluster.map(fn, items, **options).result(progress=False)


def timed(run: Map, fn: Callable[[Any], Any], items: Sequence[Any]) -> float:
    """Time a map, and compare a sample of its results with the loop's."""
    began = time.perf_counter()
    results = run(fn, items)
    secs = time.perf_counter() - began
    assert results[::97] == list(map(fn, items[::97]))
    return secs


def many_cores(side: str, call_secs: float) -> float:
    """Emulate 16 cores with calls that sleep, and report their duration as CPU time. Each process has 1.5 s of them."""

    def nap(item: int) -> int:
        time.sleep(call_secs)
        return item

    def pretend_to_compute(_: int) -> int:
        time.process_time = time.monotonic
        time.sleep(0.5)
        return os.getpid()

    if side != "joblib":
        from agentflow.executors import spawning

        spawning.core_count = lambda: MANY_CORES  # before the modules that import it by name
        from agentflow.execution.admission import pool

        pool.choose = lambda *_, **__: pool.Choice.PROCESSES  # on a thread the calls would be seen to sleep
    run = map_of(side, MANY_CORES)
    pids: set[int] = set()
    while len(pids) < MANY_CORES:
        pids.update(run(pretend_to_compute, range(MANY_CORES), executor="processes"))
    items = range(round(MANY_CORES * 1.5 / call_secs))
    run(nap, items)
    return timed(run, nap, items)


def first_map(side: str, count: float) -> float:
    """Clean texts of about 0.1 ms each. Each side starts its processes with the map."""

    def clean(text: str) -> list[str]:
        text = unicodedata.normalize("NFKD", text).encode("ascii", "ignore").decode().lower()
        text = re.sub(r"[^a-z\s]", " ", re.sub(r"<[^>]+>|[@#]\w+", " ", text))
        return [re.sub(r"(ing|ed|s)$", "", word) for word in text.split() if word not in STOP_WORDS]

    words = [
        *sorted(STOP_WORDS),
        "Café",
        "<b>great</b>",
        "@shop",
        "#deal",
        "shipping,",
        "arrived!",
        "boxes",
        "late",
    ]
    rng = random.Random(0)
    texts = [" ".join(rng.choices(words, k=80)) for _ in range(int(count))]
    return timed(map_of(side), clean, texts)


def busy_machine(side: str, programs: float) -> float:
    """Map a new function of pure Python, with the processes up, while other programs compute."""

    def final_price(seed: int) -> float:
        rng = random.Random(seed)
        return math.prod(math.exp(rng.gauss(0, 0.01)) for _ in range(5000))

    run = map_of(side)
    run(time.sleep, [0.5] * 2 * (os.cpu_count() or 1), executor="processes")
    spin = f"import os\nwhile os.getppid() == {os.getpid()}: sum(range(100_000))"
    with contextlib.ExitStack() as stack:
        for _ in range(int(programs)):
            stack.callback(stack.enter_context(subprocess.Popen([sys.executable, "-c", spin])).kill)
        return timed(run, final_price, range(700))


def lost_workers(side: str, workers: float) -> float:
    """Map brief calls at a home with four workers. If `side` is "killed", some die after a fifth of the calls."""
    import agentflow as af

    def square(item: int) -> int:
        # A call kills them, because the program might learn of the progress only when all calls have been made.
        if item == 10_000 and side == "killed":
            for pid in sorted(pids - {os.getpid()})[: int(workers)]:
                os.kill(pid, signal.SIGKILL)
        return item * item

    with tempfile.TemporaryDirectory() as folder:
        cluster = af.Cluster(home=f"{folder}/home", workers=4)
        try:
            pids: set[int] = set()
            while len(pids) < 4:
                pids.update(
                    cluster.map(lambda _: time.sleep(0.2) or os.getpid(), range(32)).result(progress=False)
                )
            began = time.perf_counter()
            run = cluster.map(square, range(50_000))
            results = run.result(progress=False)
            secs = time.perf_counter() - began
            assert results == [item * item for item in range(50_000)]
            print(
                f"{side}: {len(run.frames.attempts()) - len(results):,} attempts were lost", file=sys.stderr
            )
            return secs
        finally:
            cluster.shutdown()


if __name__ == "__main__":
    function, chosen_side, argument = sys.argv[1:]
    print(globals()[function](chosen_side, float(argument)))
