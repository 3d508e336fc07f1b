"""The cost of `apply` and `table` by the number of rows, and the speed and memory of `imap` over a long stream.

python tests/benchmarks/bench_rows.py [--rows 100000] [--items 300000] [--home]
"""

import argparse
import contextlib
import itertools
import tempfile
import time

import psutil

import agentflow as af


def add(a, b):
    return {"sum": a + b, "sign": a > b}


def megabytes(home):
    """Return the resident memory of this process, and of the cluster's other processes together."""
    others = 0
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            if process.pid != psutil.Process().pid and home in " ".join(process.cmdline()):
                others += process.memory_info().rss
    return psutil.Process().memory_info().rss >> 20, others >> 20


def measure_stream(cluster, items, home):
    began = time.perf_counter()
    with contextlib.closing(cluster.imap(abs, itertools.count())) as results:
        for step in range(1, 7):
            sum(itertools.islice(results, items // 6))
            done, (own, others) = step * (items // 6), megabytes(home)
            rate = done / (time.perf_counter() - began)
            print(f"imap {done:>9,} items {rate:>8,.0f}/s, {own} MB here, {others} MB in nodes", flush=True)
    for size in (1, 16, 256):
        count, began = min(items, 50 * size), time.perf_counter()
        sum(cluster.imap(abs, range(count), buffersize=size))
        print(f"imap buffersize={size}: {count / (time.perf_counter() - began):,.0f}/s")


def measure_rows(cluster, most):
    for count, chunksize in itertools.product((most // 10, most), (None, 1000)):
        rows, began = af.grid(a=range(count // 10), b=range(10)), time.perf_counter()
        run = cluster.apply(add, rows, chunksize=chunksize).wait(progress=False)
        ran = time.perf_counter()
        assert run.table()["sum"].count() == len(rows)
        run_us, table_us = (1e6 * secs / len(rows) for secs in (ran - began, time.perf_counter() - ran))
        print(f"apply {count:>9,} rows, {chunksize=}: {run_us:.0f} µs a row, and {table_us:.0f} µs for table")
        run.release()


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("--rows", type=int, default=100_000)
    parser.add_argument("--items", type=int, default=300_000)
    parser.add_argument("--home", action="store_true", help="run the nodes as processes")
    given = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as home,
        af.Cluster(masters=3, workers=2, home=home if given.home else None) as cluster,
    ):
        try:
            measure_stream(cluster, given.items, home)
            measure_rows(cluster, given.rows)
        finally:
            cluster.shutdown()
