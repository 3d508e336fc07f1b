"""Compare the time from a fresh interpreter to the first results from new processes with joblib's.

    python tests/benchmarks/bench_cold_start.py [--rounds 15] [--write]

It needs the `bench` extra. The tools alternate, after a round that caches their bytecode. A time is the median of the
rounds, and a ratio the median of the rounds' ratios.

`--write` updates the table on the manual's page of figures.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from statistics import median

import psutil
from figures_page import write_rows

HEADER = "| Until the first results | joblib | agentflow |"
ALL_CPU = "CPU time of all processes"
ELAPSED = "elapsed time"
AIMS = {ALL_CPU: 1.3, ELAPSED: 1.0}

JOBLIB = "from joblib import Parallel, delayed; results = Parallel(n_jobs=-1)(map(delayed(f), range(8)))"
AGENTFLOW = "import agentflow as af; cluster = af.Cluster(executor='processes'); results = cluster.map(f, range(8)).result()"


def measure(job: str) -> dict[str, float]:
    """Run a job in a new interpreter, and return the seconds that it has used when it prints its results."""
    code = f"def f(x): return x * x\n{job}\nprint(sum(results), flush=True)\ninput()"
    variables = os.environ | {"PYTHONDONTWRITEBYTECODE": ""}
    began = time.perf_counter()
    with subprocess.Popen(
        [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=variables
    ) as started:
        assert started.stdout.readline().strip() == b"140"
        elapsed = time.perf_counter() - began
        # The usage at exit would omit the resource trackers, for which no process waits.
        program = psutil.Process(started.pid)
        own, others = cpu_secs(program), sum(map(cpu_secs, program.children(recursive=True)))
        began = time.perf_counter()
        started.stdin.write(b"\n")
        started.stdin.flush()
        started.wait()
        exit_secs = time.perf_counter() - began
    return {
        ALL_CPU: own + others,
        "CPU time of the program alone": own,
        ELAPSED: elapsed,
        "elapsed time, with the program's exit": elapsed + exit_secs,
    }


def cpu_secs(process: psutil.Process) -> float:
    used = process.cpu_times()
    return used.user + used.system + used.children_user + used.children_system


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--write", action="store_true")
    options, rows = parser.parse_args(), []
    _, *rounds = [(measure(JOBLIB), measure(AGENTFLOW)) for _ in range(1 + options.rounds)]
    for what in rounds[0][0]:
        secs = median(theirs[what] for theirs, _ in rounds)
        ratio = median(ours[what] / theirs[what] for theirs, ours in rounds)
        rows.append([what, f"{secs:.2f} s", f"{ratio:.1f}x"])
        print(f"{what}: joblib {secs:.2f} s, agentflow {ratio:.2f}x")
        if aim := AIMS.get(what):
            print(f"  at most {aim}x: {'met' if round(ratio, 1) <= aim else 'MISSED'}")
    if options.write:
        write_rows(HEADER, rows)


if __name__ == "__main__":
    main()
