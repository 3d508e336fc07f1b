"""Compare the memory and CPU time of a job over Parquet and CSV partitions with Dask's threads. Linux only.

    python tests/benchmarks/bench_memory.py [--gigabytes 3] [--formats Parquet,CSV] [--held 5] [--write]

The job loads, filters and groups partitions that take 30 MB in memory. They are all read from one file, so the disk plays
no part. Both sides have every default, and a new process for each measurement. Memory is resident, above the level after
a job on tiny partitions. CPU time includes what an engine puts off. Each held run spills up to 1 GiB to /var/tmp.

`--write` updates the table on the manual's page of figures.
"""

from __future__ import annotations

import argparse
import math
import tempfile
import time
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import pandas as pd
from data_engines import Engine
from data_jobs import Add, plus
from figures_page import write_rows

PARTITION_MB = 30
ROWS = 625_000
ALLOWANCE_MB = (1 << 30) / 1e6

_held: list[Any] = []


class Usage(NamedTuple):
    """What a process has used so far."""

    peak_mb: float
    resident_mb: float
    cpu_secs: float

    def above(self, idle: Usage) -> Usage:
        return Usage(
            self.peak_mb - idle.resident_mb,
            self.resident_mb - idle.resident_mb,
            self.cpu_secs - idle.cpu_secs,
        )


def usage(_: object) -> Usage:
    fields = dict(line.split(":", 1) for line in Path("/proc/self/status").read_text().splitlines())
    peak, resident = (int(fields[name].split()[0]) * 1024 / 1e6 for name in ("VmHWM", "VmRSS"))
    return Usage(peak, resident, time.process_time())


def write_partition(path: Path, rows: int) -> Path:
    rng = np.random.default_rng(0)
    frame = pd.DataFrame(
        {
            "id": np.arange(rows),
            "shop": rng.integers(0, 100, rows),
            "amount": rng.uniform(0, 100, rows).round(2),
            "weight": rng.random(rows),
            "city": rng.choice(["Valparaiso", "Lisbon", "Helsinki"], rows),
        }
    )
    (frame.to_csv if path.suffix == ".csv" else frame.to_parquet)(path, index=False)
    return path


def load(path: Path) -> pd.DataFrame:
    return pd.read_csv(path) if path.suffix == ".csv" else pd.read_parquet(path)


def select(frame: pd.DataFrame) -> pd.DataFrame:
    return frame[frame.weight > 0.1]


def best_shop(frame: pd.DataFrame) -> float:
    return float(frame.groupby("shop").amount.sum().max())


def sales(add: Add, paths: list[Path]) -> Any:
    return add(plus, *[add(best_shop, add(select, add(load, path))) for path in paths])


def on_dask(paths: list[Path], _: None) -> float:
    import dask

    return sales(lambda fn, *args: dask.delayed(fn)(*args), paths).compute()


def on_cluster(paths: list[Path], cluster: Any, **options: Any) -> float:
    import agentflow as af

    flow = af.Workflow("sales")
    sales(flow.add, paths)
    _held.append(cluster.submit(flow, **options))
    return _held[-1].result(progress=False)


def release(_: object) -> None:
    while _held:
        _held.pop().release()


def measure(name: str, job: Any, tiny: Path, paths: list[Path], runs: int = 1) -> list[Usage]:
    """Return the usage after each run of a job, and after all are released."""
    expected, found = len(paths) * best_shop(select(load(paths[0]))), []
    with Engine(name) as engine:
        engine.time(partial(job, [tiny] * 2))
        idle = engine.time(usage)[1]
        for _ in range(runs):
            assert math.isclose(engine.time(partial(job, paths))[1], expected)
            found.append(engine.time(usage)[1])
        engine.time(release)
        found.append(engine.time(usage)[1])
    return [each.above(idle) for each in found]


def compare(tiny: Path, paths: list[Path], held: int) -> dict[str, str]:
    """Print the figures for one format with their aims, and return them by name."""
    dask, _ = measure("none", on_dask, tiny, paths)
    lean, _ = measure("Cluster()", partial(on_cluster, keep=False), tiny, paths)
    *runs, released = measure("Cluster()", on_cluster, tiny, paths, held)
    working_mb, cells = 1.5 * dask.peak_mb, {}
    megabytes, ratio = "{:,.0f} MB".format, "{:.2f}x".format
    for words, shown, figure, aim in (
        ("Dask's peak", megabytes, dask.peak_mb, None),
        ("peak with defaults", megabytes, runs[0].peak_mb, ALLOWANCE_MB + working_mb),
        ("peak with `keep=False`", megabytes, lean.peak_mb, working_mb),
        (f"peak with {held} runs held", megabytes, runs[-1].peak_mb, ALLOWANCE_MB + working_mb),
        ("at rest with one run held", megabytes, runs[0].resident_mb, None),
        (f"at rest with {held} runs held", megabytes, runs[-1].resident_mb, None),
        ("after `release()`", megabytes, released.resident_mb, 250),
        ("CPU time beside Dask", ratio, runs[0].cpu_secs / dask.cpu_secs, 1.15),
        ("CPU time with `keep=False`", ratio, lean.cpu_secs / dask.cpu_secs, 1.15),
        (f"CPU time with {held} runs held", ratio, runs[-1].cpu_secs / held / dask.cpu_secs, None),
    ):
        cells[words] = shown(figure)
        verdict = "" if aim is None else f"{'met' if figure <= aim else 'MISSED'} ({shown(aim)})"
        print(f"    {words:<28} {cells[words]:>9}  {verdict}", flush=True)
    return cells


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--gigabytes", type=float, default=3, help="the size of all partitions in memory")
    parser.add_argument("--formats", default="Parquet,CSV", choices=["Parquet", "CSV", "Parquet,CSV"])
    parser.add_argument("--held", type=int, default=5, help="the number of runs that are held together")
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()
    count, columns = math.ceil(options.gigabytes * 1000 / PARTITION_MB), {}
    with tempfile.TemporaryDirectory(prefix="bench-memory-") as folder:
        for name in options.formats.split(","):
            print(f"{count} partitions of {name}")
            tiny, path = (
                write_partition(Path(folder, f"{rows}.{name.lower()}"), rows) for rows in (100, ROWS)
            )
            columns[name] = compare(tiny, [path] * count, options.held)
    if options.write:
        rows = pd.DataFrame(columns).reset_index().to_numpy().tolist()
        write_rows(f"| {options.gigabytes:g} GB of partitions | {' | '.join(columns)} |", rows)


if __name__ == "__main__":
    import bench_memory  # the module in which the engines' processes find the jobs

    bench_memory.main()
