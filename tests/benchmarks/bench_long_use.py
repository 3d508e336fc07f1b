"""Measure whether memory and disk stay flat while a cluster with every default runs jobs that nobody keeps.

    python tests/benchmarks/bench_long_use.py [--tasks 2000000] [--on threads processes home] [--jobs map graph ...]

The jobs take turns, and each result is checked. Memory is the resident size of the program and all processes of the
cluster. Disk is the size of the home and the temporary files. Both rise and fall as logs are compacted, so each column
is the peak over one tenth of the tasks. The exit status is 1 if the peak of the second half exceeds that of the first
fifth by more than 15 % and 20 MB.
"""

from __future__ import annotations

import argparse
import contextlib
import io
import itertools
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import psutil

import agentflow as af
from agentflow.remote.homes.node_lock import holder

PLACES = ("threads", "processes", "home")


def increment(number: int) -> int:
    return number + 1


def print_and_fail(number: int) -> None:
    print(f"line {number}\n" * 50)
    raise ValueError(number)


def run_map(cluster: af.Cluster) -> int:
    assert cluster.map(increment, range(5000)).result()[-1] == 5000
    return 5000


def run_graph(cluster: af.Cluster) -> int:
    flow = af.Workflow("pairs")
    flow.add(max, [flow.add(increment, flow.add(increment, number)) for number in range(500)])
    assert cluster.submit(flow).result() == 501
    return 1001


def run_stream(cluster: af.Cluster) -> int:
    assert max(cluster.imap(increment, range(2000))) == 2000
    return 2000


def run_singles(cluster: af.Cluster) -> int:
    runs = [cluster.submit(increment, number) for number in range(20)]
    assert max(run.result() for run in runs) == 20
    return 20


def run_failures(cluster: af.Cluster) -> int:
    with contextlib.redirect_stderr(io.StringIO()):  # the tasks' lines would bury the progress
        assert not cluster.map(print_and_fail, range(20)).wait().ok
    return 20


JOBS = {"map": run_map, "graph": run_graph, "imap": run_stream, "submit": run_singles, "fail": run_failures}


def memory_bytes(cluster: af.Cluster, place: str) -> int:
    """Return the resident size of this program, the nodes of its home, and their children."""
    roots = [psutil.Process()]
    if place == "home":
        roots += [psutil.Process(holder(cluster.home.lock_file(node))) for node in cluster.home.living()]
    total = 0
    for process in {each for root in roots for each in (root, *root.children(recursive=True))}:
        with contextlib.suppress(psutil.NoSuchProcess):
            total += process.memory_info().rss
    return total


def disk_bytes(folder: Path) -> int:
    total = 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += Path(parent, name).stat().st_size
    return total


def measure(place: str, tasks: int, jobs: list[str], folder: Path) -> bool:
    """Print the rows of one kind of cluster, and return whether they are flat."""
    options = {"threads": {}, "processes": {"executor": "processes"}, "home": {"home": folder / "home"}}
    cluster = af.Cluster(**options[place])
    memory, disk = [0.0] * 10, [0.0] * 10
    done, turns = 0, itertools.cycle(jobs)
    try:
        for tenth in range(10):
            while done < tasks * (tenth + 1) // 10:
                done += JOBS[next(turns)](cluster)
                memory[tenth] = max(memory[tenth], memory_bytes(cluster, place) / 1e6)
                disk[tenth] = max(disk[tenth], disk_bytes(folder) / 1e6)
            print(f"{place}: {done:,} tasks, {memory[tenth]:.0f} MB, {disk[tenth]:.0f} MB", file=sys.stderr)
    finally:
        cluster.shutdown()
    for name, row in (("memory", memory), ("disk", disk)):
        print(f"| {place}, {name} |", *(f"{each:,.0f} |" for each in row))
    return all(max(row[5:]) <= 1.15 * max(row[:2]) + 20 for row in (memory, disk))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--tasks", type=int, default=2_000_000)
    parser.add_argument("--on", nargs="+", choices=PLACES, default=PLACES)
    parser.add_argument("--jobs", nargs="+", choices=JOBS, default=list(JOBS))
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    args = parser.parse_args()
    if args.folder:
        return int(not measure(args.on[0], args.tasks, args.jobs, args.folder))
    print("| MB, up to task |", *(f"{args.tasks * tenth // 10:,} |" for tenth in range(1, 11)))
    print("|---" * 11 + "|", flush=True)
    statuses = []
    for place in args.on:
        # A process of its own, so that it cannot reuse the memory of the previous cluster.
        with tempfile.TemporaryDirectory() as folder:
            command = [sys.executable, __file__, *sys.argv[1:], "--on", place, "--folder", folder]
            statuses.append(subprocess.call(command, env={**os.environ, "TMPDIR": folder}))
    return int(any(statuses))


if __name__ == "__main__":
    sys.exit(main())
