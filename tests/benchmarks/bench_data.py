"""Compare jobs on real data with Dask, Ray, joblib and a thread pool, in alternating rounds. Linux only.

    python tests/benchmarks/bench_data.py [--only chains,calls] [--engines threads,Ray] [--rounds 5] [--write]

It needs the `bench` extra. Every engine has two slots, and agentflow has three masters and `keep=False`
unless a row says otherwise. A time is the median of the rounds, and a ratio the median of the rounds'
ratios. Building a graph is not timed, except that Ray starts each task as it is added. Memory is the peak
above the idle level, summed over an engine's processes and measured in a separate round. Every result is
compared with the other engine's, and those of TPC-H with DuckDB's. On free-threaded Python the calls run
on threads.

`--write` updates the tables on the pages of figures.
"""

from __future__ import annotations

import argparse
import contextlib
import math
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import data_jobs as jobs
import tpch
from data_engines import Calls, Engine, Graph
from figures_page import write_rows

MB = 1e6

ON_DATA = (
    ("Dask threads", {"threads": 1.15}),
    ("Dask cluster", {"processes": 0.7, "home": 0.7, "Ray": None}),
)
ON_SPILLING = (("Dask cluster in 1 GB", {"threads in 1 GB": 1.0}),)
IS_FREE_THREADED = not getattr(sys, "_is_gil_enabled", lambda: True)()
ON_CALLS = (("joblib", {"threads": 1.15} if IS_FREE_THREADED else {"processes": 1.15, "home": 1.3}),)
"""Each peer, and the engines beside it with the most time that they aim at, as a multiple of the peer's."""


class Case(NamedTuple):
    """A job, a small one of its kind that imports and starts what it needs, and the engines that run it."""

    key: str
    words: str
    job: Graph | Calls
    warm_up: Graph | Calls
    groups: tuple[tuple[str, dict[str, float | None]], ...]
    kept_bytes: int | None = 0
    """What the manual says is kept beside what the job needs; None if memory is not measured."""
    check: Callable[[Any], None] | None = None


class Figure(NamedTuple):
    secs: float
    ratio: float
    peak_bytes: int | None


def cases(folder: str) -> Iterator[Case]:
    small = Graph(jobs.warm_up)
    for key, words, job in (
        ("chains", "100 chains: make a 30 MB array, double it, sum it", Graph(jobs.chains)),
        ("frames", "40 DataFrames of 500,000 rows: make, filter, group", Graph(jobs.frames)),
        ("broadcast", "one 200 MB array, read by 200 tasks", Graph(jobs.broadcast)),
        ("pairs", "50 pairs of 30 MB arrays, added", Graph(jobs.pairs)),
        ("tree", "128 arrays of 30 MB, added in a tree", Graph(jobs.tree)),
        ("neighbors", "100 arrays of 30 MB, each added to its neighbors", Graph(jobs.neighbors)),
        ("late", "the chains as maps that expand at run time", Graph(jobs.chains, jobs.late_maps)),
        ("more", "1,000 chains", Graph(partial(jobs.chains, count=1000))),
    ):
        yield Case(key, words, job, small, ON_DATA)
    # `bench_defaults` measures this job on threads.
    kept = Graph(jobs.chains, keep=None)
    yield Case("kept", "100 chains with the default `keep`", kept, small, ON_DATA[1:], 1 << 30)
    yield Case(
        "spill", "100 arrays of 30 MB, each read in two passes", Graph(jobs.two_passes), small, ON_SPILLING
    )
    for number, query in tpch.QUERIES.items():
        job, warm_up = Graph(partial(query, folder=folder)), Graph(partial(query, folder=f"{folder}/small"))
        yield Case(
            "tpch", f"TPC-H query {number}", job, warm_up, ON_DATA, 0, partial(check_query, number, folder)
        )
    steps_per_sec = spin_rate()
    for secs, count in ((0.0001, 20_000), (0.003, 1000), (0.02, 200)):
        calls = Calls(jobs.spin, round(secs * steps_per_sec), count)
        yield Case(
            "calls",
            f"{count:,} calls of {secs * 1000:g} ms",
            calls,
            Calls(jobs.spin, 10**6, 8),
            ON_CALLS,
            None,
        )
    graph, calls = Graph(jobs.layers), Calls(jobs.nothing, 0, 20_000)
    yield Case(
        "empty",
        "5,000 empty tasks that take two results each",
        graph,
        graph,
        (("thread pool", {"threads": 2.0}),),
        None,
    )
    yield Case("empty", "map of 20,000 empty calls", calls, calls, (("thread pool", {"threads": 1.0}),), None)


def check_query(number: int, folder: str, found: Any) -> None:
    tpch.check(found, tpch.answer(number, folder))


def spin_rate() -> float:
    """Return the steps of `spin` in a second."""
    took = []
    for _ in range(50):
        began = time.perf_counter()
        jobs.spin(20_000)
        took.append(time.perf_counter() - began)
    return 20_000 / statistics.median(took)


def measure(case: Case, peer: str, names: list[str], rounds: int) -> dict[str, Figure]:
    """Run a case on a peer and on the engines beside it, in turns."""
    with contextlib.ExitStack() as stack:
        engines = [stack.enter_context(Engine(name)) for name in (peer, *names)]
        for engine in engines:
            engine.time(case.warm_up)
        peaks = {
            each.name: None if case.kept_bytes is None else each.peak_bytes(case.job) for each in engines
        }
        times: dict[str, list[float]] = {each.name: [] for each in engines}
        for _ in range(rounds):
            results = {}
            for engine in engines:
                took, results[engine.name] = engine.time(case.job)
                times[engine.name].append(took)
            for name, result in results.items():
                if case.check is not None:
                    case.check(result)
                else:
                    is_float = isinstance(result, float)
                    assert math.isclose(result, results[peer]) if is_float else result == results[peer], name
    return {
        name: Figure(
            statistics.median(mine),
            statistics.median(ours / theirs for ours, theirs in zip(mine, times[peer], strict=True)),
            peaks[name],
        )
        for name, mine in times.items()
    }


def verdict(case: Case, figure: Figure, peer: Figure, aim: float | None) -> str:
    """Say which aims a figure misses; there is none for the time of a job that keeps its values."""
    if aim is None:
        return ""
    missed = []
    if figure.ratio > aim and not case.kept_bytes:
        missed.append(f"time ({aim:g}x)")
    if figure.peak_bytes is not None:
        most = 1.25 * peer.peak_bytes + 100 * MB + case.kept_bytes
        if figure.peak_bytes > most:
            missed.append(f"memory ({most / MB:,.0f} MB)")
    return f"MISSED {', '.join(missed)}" if missed else "met"


def cell(figure: Figure | None, *, is_peer: bool = False) -> str:
    if figure is None:
        return ""
    took = f"{figure.secs:.2f} s" if is_peer else f"{figure.ratio:.1f}x"
    return took if figure.peak_bytes is None else f"{took}, {figure.peak_bytes / MB:,.0f} MB"


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--only", default="", help="comma-separated keys of the cases to run")
    parser.add_argument("--engines", default="", help="the engines to compare; by default all")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()
    only, wanted = options.only.split(","), options.engines.split(",")
    with tempfile.TemporaryDirectory(prefix="bench-tpch-") as folder:
        if not options.only or "tpch" in only:
            tpch.generate(Path(folder), 1)
            tpch.generate(Path(folder, "small"), 0.01)
        for case in cases(folder):
            if options.only and case.key not in only:
                continue
            print(case.words)
            for peer, aims in case.groups:
                names = [name for name in aims if not options.engines or name in wanted]
                if case.key == "more" and "Ray" in names:
                    names.remove("Ray")  # it makes all arrays first, and writes 30 GB to the disk
                if not names:
                    continue
                found = measure(case, peer, names, options.rounds)
                print(f"    {peer:<13} {cell(found[peer], is_peer=True)}")
                for name in names:
                    judged = verdict(case, found[name], found[peer], aims[name])
                    print(
                        f"      {name:<11} {found[name].secs:.2f} s  {cell(found[name]):<18} {judged}",
                        flush=True,
                    )
                row = [case.words, cell(found[peer], is_peer=True), *[cell(found.get(name)) for name in aims]]
                if options.write:
                    write_rows(f"| Job | {' | '.join([peer, *aims])} |", [row])


if __name__ == "__main__":
    main()
