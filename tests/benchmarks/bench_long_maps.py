"""Measure the memory that a long map leaves after `release()`, and the CPU time to cancel and retry it.

    python tests/benchmarks/bench_long_maps.py [--items 2000000] [--rounds 3] [--on kernel home]

The cluster has every default. Memory is resident, in MB; of a home's masters and workers it is the largest. CPU time is
that of all processes until they are idle, and the workers are drained meanwhile. A home needs about 5 GB for a million items.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable

import psutil

import agentflow as af
from agentflow.remote.homes.node_lock import holder

PLACES = ("kernel", "home")
REST_SECS = {"kernel": 3, "home": 12}
"""Long enough for the followers to catch up, and for a node's periodic housekeeping."""


def increment(number: int) -> int:
    return number + 1


def measure(cluster: af.Cluster, place: str, items: int, rounds: int) -> None:
    groups = {place: [psutil.Process()]}
    if place == "home":
        for name, nodes in (("master", cluster.masters), ("worker", cluster.workers)):
            groups[name] = [psutil.Process(holder(cluster.home.lock_file(node))) for node in nodes]

    def show_memory(when: str, rest_secs: float = REST_SECS[place]) -> None:
        time.sleep(rest_secs)
        sizes = {name: max(each.memory_info().rss for each in group) for name, group in groups.items()}
        print(
            f"{when}:", ", ".join(f"{name} {size / 1e6:,.0f} MB" for name, size in sizes.items()), flush=True
        )

    def cpu_secs() -> float:
        return sum(sum(each.cpu_times()[:2]) for group in groups.values() for each in group)

    def show_cpu(what: str, command: Callable[[], object]) -> None:
        time.sleep(REST_SECS[place])
        began = cpu_secs()
        command()
        time.sleep(REST_SECS[place])
        print(f"{what}: {cpu_secs() - began:.1f} s of CPU time", flush=True)

    cluster.map(increment, range(100)).result()
    show_memory("before", 0)
    for number in range(1, rounds + 1):
        run = cluster.map(increment, range(items))
        assert run.result()[-1] == items
        show_memory(f"map {number} has finished", 0)
        run.release()
        show_memory("after release()")
        del run
        show_memory("without the variable")
    for worker in cluster.workers:
        cluster.drain(worker)
    run = cluster.map(increment, range(items))
    show_cpu("cancel()", run.cancel)
    show_cpu("retry()", run.retry)
    assert run.counts["unsettled"] == items
    run.cancel()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--items", type=int, default=2_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--on", nargs="+", choices=PLACES, default=PLACES)
    args = parser.parse_args()
    if len(args.on) > 1:
        # A process for each, so that it cannot reuse the memory of the previous cluster.
        return max(
            subprocess.call([sys.executable, __file__, *sys.argv[1:], "--on", each]) for each in args.on
        )
    with tempfile.TemporaryDirectory() as folder:
        cluster = af.Cluster(home=folder) if "home" in args.on else af.Cluster()
        try:
            measure(cluster, args.on[0], args.items, args.rounds)
        finally:
            cluster.shutdown()
    return 0


if __name__ == "__main__":
    sys.exit(main())
