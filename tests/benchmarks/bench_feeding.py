"""Measure how well processes are kept busy: on many cores, in a first map, on a busy machine and after losing workers.

    python tests/benchmarks/bench_feeding.py [--only 5ms,first] [--rounds 5] [--write | --against COMMIT]

It needs Linux and the `bench` extra. `feeding_jobs` describes the jobs. Each measurement has a fresh interpreter, the sides
alternate, and a ratio is the median of the rounds' ratios.

`--write` updates the tables in README.md. `--against` compares this checkout with an older commit
instead, and fails if a job has become more than a fifth slower.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from statistics import median
from typing import NamedTuple

import older_commit
from figures_page import write_rows

BESIDE_JOBLIB = '| Job | joblib | `"auto"` | `"processes"` |'
WITH_FAULTS = "| Job | No fault | Three workers killed |"


class Job(NamedTuple):
    """A function of `feeding_jobs` with its argument. The first side is the one that the others are compared with."""

    key: str
    words: str
    function: str
    argument: float
    sides: tuple[str, ...] = ("joblib", "auto", "processes")
    header: str = BESIDE_JOBLIB


JOBS = [
    Job("5ms", "16 processes, 4,800 calls of 5 ms", "many_cores", 0.005),
    Job("1ms", "16 processes, 24,000 calls of 1 ms", "many_cores", 0.001),
    Job("first", "a first map of 10,000 texts", "first_map", 10_000),
    Job("busy", "700 paths in pure Python, while ten other programs compute", "busy_machine", 10),
    Job("killed", "50,000 brief calls at a home", "lost_workers", 3, ("no fault", "killed"), WITH_FAULTS),
]


def measure(job: Job, side: str, source: Path = older_commit.ROOT) -> float:
    """Return the elapsed seconds of a job, with the package in the folder `source`."""
    program = Path(__file__).with_name("feeding_jobs.py")
    variables = os.environ | {"PYTHONPATH": str(source), "PYTHONDONTWRITEBYTECODE": ""}
    command = [sys.executable, program, job.function, side, str(job.argument)]
    return float(subprocess.check_output(command, env=variables, cwd=source))


def row_of(job: Job, rounds: int) -> list[str]:
    """Return a job's row of its table."""
    first, *others = zip(*[[measure(job, side) for side in job.sides] for _ in range(rounds)], strict=True)
    ratios = [median(ours / theirs for ours, theirs in zip(times, first, strict=True)) for times in others]
    return [job.words, f"{median(first):.2f} s", *(f"{ratio:.2f}x" for ratio in ratios)]


def main() -> None:
    options = older_commit.parse_options(__doc__, rounds=5)
    with older_commit.comparison(options.against) as older:
        for job in older_commit.chosen(JOBS, options.only):
            if older is None:
                row = row_of(job, options.rounds)
                print(" | ".join(row), flush=True)
                if options.write:
                    write_rows(job.header, [row])
                continue
            for side in job.sides[1:]:
                ratios = [
                    measure(job, side) / measure(job, side, older.source) for _ in range(options.rounds)
                ]
                older.report(f"{job.words}, {side}", median(ratios))


if __name__ == "__main__":
    main()
