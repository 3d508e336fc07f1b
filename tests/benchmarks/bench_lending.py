"""Measure the cost of private inputs: many tasks that receive one value, compared with tasks without arguments.

    python tests/benchmarks/bench_lending.py [--mib 1000] [--only NAME]

Each case runs in a separate process. Memory is the process's peak, minus its usage once the value was
created. Time is CPU time, from submission to the last completion.
"""

from __future__ import annotations

import argparse
import resource
import subprocess
import sys
import time

import numpy as np
import pandas as pd

import agentflow as af

CASES = {
    "nothing": (1000, lambda size: None),
    "100,000 texts": (1000, lambda size: [str(at) for at in range(100_000)]),
    "100,000 numbers": (1000, lambda size: list(range(100_000))),
    "10,000 records": (1000, lambda size: [{"id": at, "name": str(at)} for at in range(10_000)]),
    "array": (100, lambda size: np.ones(size // 8)),
    "DataFrame": (100, lambda size: pd.DataFrame({"x": np.ones(size // 8)})),
    "array, 4 that write": (4, lambda size: np.ones(size // 8)),
}


def read(value, at):
    """Take the length of a value, and write to a hundredth of an array."""
    if isinstance(value, np.ndarray):
        value[: len(value) // 100] = at
    return None if value is None else len(value)


def peak_mib():
    """The most memory that this process had, as Linux counts it."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024


def measure(name, size):
    """Print what a case takes."""
    count, make = CASES[name]
    with af.Cluster(masters=1, workers=4) as cluster:
        value = make(size)
        before = peak_mib()
        flow = af.Workflow(name)
        for at in range(count):
            flow.add(read, value, at, id=str(at))
        began = time.process_time()
        run = cluster.submit(flow)
        submitted = time.process_time()
        assert run.wait(600).ok
        ended = time.process_time()
        print(
            f"{name:>20} to {count:>5} tasks: {submitted - began:6.2f} s to submit, {ended - submitted:6.2f} s to run, "
            f"{peak_mib() - before:7,.0f} MiB more",
            flush=True,
        )


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--mib", type=int, default=1000)
    parser.add_argument("--only", choices=CASES)
    options = parser.parse_args()
    if options.only:
        measure(options.only, options.mib << 20)
        return
    for name in CASES:
        subprocess.run([sys.executable, __file__, "--mib", str(options.mib), "--only", name], check=True)


if __name__ == "__main__":
    main()
