"""Compare Dask and Ray as a cluster's executor with each engine alone, in alternating rounds. Linux only.

    python tests/benchmarks/bench_engines.py [--only calls,chains,tpch] [--engines Dask,Ray] [--rounds 5] [--scale 1] [--write]

It needs the `bench` extra. Each engine has two slots, and the cluster has every default. The rules are those of
`bench_data`. `tests/faults/engines.py` counts the bytes that pass through the program.
`--write` updates the table on the manual's page of figures.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
from functools import partial
from pathlib import Path

import data_jobs as jobs
import tpch
from data_engines import Calls, Engine, Graph
from figures_page import write_rows

ALONE = {"Dask": "Dask cluster", "Ray": "Ray"}
HEADER = "| Engine and job | alone | as the executor | ratio |"


def compare(alone: Engine, ours: Engine, job: Graph, rounds: int) -> list[str]:
    """Time a job on both, after a round that warms them up."""
    times = []
    for _ in range(rounds + 1):
        (theirs, expected), (mine, found) = alone.time(job), ours.time(job)
        if isinstance(expected, float):
            assert found == expected
        else:
            tpch.check(found, expected.reset_index(drop=True))
        times.append((theirs, mine, mine / theirs))
    theirs, mine, ratio = map(statistics.median, zip(*times[1:], strict=True))
    return [f"{theirs:.2f} s", f"{mine:.2f} s", f"{ratio:.1f}x"]


def compare_cpu(alone: Engine, ours: Engine, job: Calls, rounds: int) -> list[str]:
    """Do what `compare` does with the CPU time of all of an engine's processes."""
    times = [(alone.cpu_secs(job), ours.cpu_secs(job)) for _ in range(rounds + 1)][1:]
    theirs, mine = map(statistics.median, zip(*times, strict=True))
    return [f"{theirs:.2f} s", f"{mine:.2f} s", f"{mine / theirs:.2f}x"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--only", default="calls,chains,tpch")
    parser.add_argument("--engines", default="Dask,Ray")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--scale", type=float, default=1, help="the scale factor of TPC-H")
    parser.add_argument("--queries", default=",".join(map(str, tpch.QUERIES)))
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="bench-tpch-") as folder:
        cases = (
            {"5,000 small calls, CPU time": Calls(jobs.double, 1, 5000)} if "calls" in options.only else {}
        )
        if "chains" in options.only:
            chains = partial(jobs.chains, count=20)
            cases["20 chains of 30 MB arrays"] = Graph(chains, keep=None)
        if "tpch" in options.only:
            tpch.generate(Path(folder), options.scale)
            for number in options.queries.split(","):
                query = tpch.QUERIES[int(number)]
                cases[f"TPC-H query {number} at scale {options.scale:g}"] = Graph(
                    partial(query, folder=folder), keep=None
                )
        print(HEADER)
        for name in options.engines.split(","):
            with Engine(ALONE[name]) as alone, Engine(f"on {name}") as ours:
                for words, job in cases.items():
                    measure = compare_cpu if isinstance(job, Calls) else compare
                    row = [f"{name}, {words}", *measure(alone, ours, job, options.rounds)]
                    print(*row, sep=" | ", flush=True)
                    if options.write:
                        write_rows(HEADER, [row])


if __name__ == "__main__":
    main()
