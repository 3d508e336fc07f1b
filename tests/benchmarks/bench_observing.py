"""Measure what observing a cached call costs, and what the alternatives to patches would.

    python tests/benchmarks/bench_observing.py [--rounds 15]

Each way runs in its own process, because an audit hook cannot be removed. A time is the least of the rounds, and is compared
with the plain call in the same process. The alternatives do nothing with their events, so they are lower bounds. "idle" is the
program's own code while a cache is open. The last line compares a cluster's time for a cached task with the fixed cost.
"""

from __future__ import annotations

import argparse
import contextlib
import copy
import functools
import glob
import json
import multiprocessing
import random
import sys
import tempfile
import time
import timeit
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import numpy as np
import pandas as pd

import agentflow as af
from agentflow.execution.cache.observing.hints import Hints
from agentflow.execution.cache.observing.observation import PATCHES, Observation
from agentflow.execution.file_facts import facts

WAYS = ("observed", "idle", "audit hook", "audit hook in C", "sys.setprofile")


def simulate(module) -> float:
    module.seed(1)
    return sum(module.random() for _ in range(50_000))


def make_jobs() -> dict[str, Callable[[], object]]:
    table = pd.DataFrame(np.random.default_rng(1).integers(0, 1000, (200_000, 4)), columns=list("abcd"))
    table.to_csv("large.csv")
    table.head(2000).to_csv("small.csv")
    table.to_parquet("large.parquet")
    rows = table.head(2000).to_dict("records")
    for at in range(200):
        Path(f"{at}.json").write_text(json.dumps(rows[:100]))
    return {
        "deepcopy": lambda: copy.deepcopy(rows),
        "groupby": lambda: table.groupby("a").mean(),
        "read_csv, 4 MB": lambda: pd.read_csv("large.csv"),
        "read_csv, 40 kB": lambda: pd.read_csv("small.csv"),
        "read_parquet": lambda: pd.read_parquet("large.parquet"),
        "to_csv": lambda: table.head(20_000).to_csv("out.csv"),
        "200 JSON files": lambda: [len(json.loads(Path(each).read_text())) for each in glob.glob("*.json")],
        "seeded random": lambda: simulate(random),
        "seeded np.random": lambda: simulate(np.random),
    }


def observed(job: Callable[[], object]) -> None:
    facts._remembered.cache_clear()  # as for files that no earlier task has read
    observation = Observation(functools.partial(job), Hints())
    findings = observation.close(job())
    assert not findings.uncacheable_reason, findings


def measure(way: str, rounds: int) -> dict[str, tuple[float, float]]:
    def least(job: Callable[[], object]) -> float:
        return min(timeit.repeat(job, number=1, repeat=rounds))

    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        jobs = make_jobs()
        plain = {name: least(job) for name, job in jobs.items()}
        match way:
            case "audit hook":
                sys.addaudithook(lambda event, args: None)
            case "audit hook in C":
                sys.addaudithook({}.get)
            case "sys.setprofile":
                sys.setprofile(lambda frame, event, arg: None)
            case _:
                PATCHES.hold(way)
        return {
            name: (plain[name], least(functools.partial(observed, job) if way == "observed" else job))
            for name, job in jobs.items()
        }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=15)
    rounds = parser.parse_args().rounds
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), max_tasks_per_child=1) as pool:
        columns = [pool.submit(measure, way, rounds).result() for way in WAYS]
    print(f"| Call | plain | {' | '.join(WAYS)} |\n{'|---' * (len(WAYS) + 2)}|")
    for name, (plain, _) in columns[0].items():
        shares = [f"{each[name][1] / each[name][0] - 1:+.0%}" for each in columns]
        print(f"| {name} | {plain * 1e3:.1f} ms | {' | '.join(shares)} |")
    with tempfile.TemporaryDirectory() as folder, af.Cluster(cache=folder) as cluster:
        began = time.perf_counter()
        cluster.map(abs, range(1000)).result()
        whole = time.perf_counter() - began
        fixed = min(timeit.repeat(lambda: observed(int), number=1000, repeat=rounds))
    print(
        f"An empty task that is stored takes {whole * 1e3:.0f} µs, of which observing is {fixed * 1e3:.0f} µs."
    )


if __name__ == "__main__":
    main()
