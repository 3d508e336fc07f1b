"""Measure waiting `async` tasks that share slots, and how close a rate limit comes to its limit.

    python tests/benchmarks/bench_services.py [--waits 1000] [--calls 200] [--executor threads]

Waits: the time for that many waits of 0.5 s in one slot. Limit: the calls per second under `rate_limit="50/s"`, for
brief calls and for calls of 0.5 s, and the most starts in any second.
"""

from __future__ import annotations

import argparse
import asyncio
import time
from bisect import bisect_left

import agentflow as af

LIMIT = 50


async def call(_: int, secs: float) -> float:
    """Wait, and return when the call began."""
    began = time.time()
    await asyncio.sleep(secs)
    return began


def main() -> None:
    """Print the figures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--waits", type=int, default=1000)
    parser.add_argument("--calls", type=int, default=4 * LIMIT)
    parser.add_argument("--executor", default="threads")
    asked = parser.parse_args()
    with af.Cluster(workers=1, executor=asked.executor) as cluster:
        cluster.submit(call, 0, 0.0, concurrency=2).result()
        began = time.perf_counter()
        cluster.map(call, range(asked.waits), secs=0.5, concurrency=asked.waits).result()
        print(f"{asked.waits} waits of 0.5 s: {time.perf_counter() - began:.2f} s")
        for secs in (0.0, 0.5):
            run = cluster.map(call, range(asked.calls), secs=secs, concurrency=LIMIT, rate_limit=f"{LIMIT}/s")
            starts = sorted(run.result())
            most = max(bisect_left(starts, each + 1) - at for at, each in enumerate(starts))
            # The first calls count for longer, so the rate is taken from the second wave on.
            rate = (len(starts) - 2 * LIMIT) / (starts[-LIMIT] - starts[LIMIT])
            print(f"calls of {secs} s: {rate:.1f} per second, at most {most} in any second")


if __name__ == "__main__":
    main()
