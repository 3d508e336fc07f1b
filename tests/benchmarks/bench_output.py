"""Measure live output and progress: their cost to a task, their delay, and the effect of a flood on other tasks.

python tests/benchmarks/bench_output.py [--calls 1000000] [--only threads|processes|home]
"""

from __future__ import annotations

import argparse
import os
import statistics
import tempfile
import time

import agentflow as af

KINDS = ("threads", "processes", "home")


def call_often(what, calls):
    """Return the CPU microseconds that one call takes."""
    task, began = af.current_task(), time.thread_time()
    for done in range(calls):
        if what == "progress":
            task.progress(done, calls)
        else:
            print("line", done)
    return (time.thread_time() - began) / calls * 1e6


def print_time(seconds):
    """Print the time, and keep running."""
    print(time.time())
    time.sleep(seconds)


def keep_busy(stop, prints):
    """Use a core until a file has been deleted."""
    while os.path.exists(stop):
        for done in range(10_000):
            print("line", done) if prints else str(done)


def delay_secs(cluster):
    """Return the time from a print to its appearance in the table."""
    run = cluster.submit(print_time, 1.0)
    while not (text := "".join(run.frames.attempts().stdout)).endswith("\n"):
        time.sleep(0.01)
    delay = time.time() - float(text)
    run.wait()
    return delay


def round_trip_ms(cluster, prints):
    """Return the median round trip of a tiny task beside a task that prints, or only computes."""
    with tempfile.NamedTemporaryFile() as mark:
        busy, took = cluster.submit(keep_busy, mark.name, prints), []
        for _ in range(30):
            began = time.perf_counter()
            cluster.submit(int).result()
            took.append(time.perf_counter() - began)
    busy.wait()
    return statistics.median(took) * 1e3


def main():
    """Print a line for each kind of cluster."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--calls", type=int, default=1_000_000)
    parser.add_argument("--only", choices=KINDS)
    given = parser.parse_args()
    for name in [given.only] if given.only else KINDS:
        with (
            tempfile.TemporaryDirectory() as home,
            af.Cluster(
                masters=1, workers=2, **{"home": home} if name == "home" else {"executor": name}
            ) as cluster,
        ):
            report, line = (
                cluster.submit(call_often, each, given.calls).result() for each in ("progress", "print")
            )
            cluster.frames.attempts()  # imports pandas
            delay = max(delay_secs(cluster) for _ in range(3))
            quiet, flooded = (round_trip_ms(cluster, prints) for prints in (False, True))
        print(
            f"{name:>9}: progress {report:.2f} µs, print {line:.1f} µs, visible after {delay:.2f} s; round trip "
            f"{quiet:.1f} ms beside a busy task, {flooded:.1f} ms beside a flood"
        )


if __name__ == "__main__":
    main()
