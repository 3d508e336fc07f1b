"""Compare jobs that people run in parallel with a loop, joblib and Dask, with their defaults and at their best.

    python tests/benchmarks/bench_ordinary.py [--only fits,tokens] [--rounds 3] [--write | --against COMMIT]

It needs the `bench` extra. Each cluster has its own process, and each side runs a few items first, so its workers are up. A ratio
is the median over alternating rounds. Every result is compared with the loop's, and of random ones the mean.

`--write` updates the table on the manual's page of figures. `--against` compares this checkout with an older commit
(release 0.7 or later for `"auto"`) instead, and fails if a job has become more than a fifth slower.
"""

from __future__ import annotations

import contextlib
import math
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import cache, partial
from pathlib import Path
from typing import Any, NamedTuple

import data_jobs
import numpy as np
import older_commit
import ordinary_jobs as jobs
from bench_data import spin_rate
from data_engines import Engine
from figures_page import write_rows

HEADER = '| Job | A loop | `"auto"` | joblib: default | best | Dask: default | best | `"threads"` | `"processes"` |'


class Job(NamedTuple):
    """`count` calls of `fn`, on the items that `make` returns for that count and an empty folder."""

    key: str
    words: str
    fn: Callable[[Any], Any]
    count: int
    make: Callable[[int, Path], list[Any]] = lambda count, _: list(range(count))
    threads: int | None = None
    """The threads of the other tools, if one for each core would be unfair to them."""
    is_rerun: bool = False
    """Whether the calls were made before, and only the step after them has changed."""
    is_random: bool = False
    """Whether each run has other results, of which only the mean can be compared."""


def all_jobs(url: str) -> Iterator[Job]:
    yield Job("fits", "fit 14 random forests", jobs.score_forest, 14)
    yield Job("rerun", "the same after an edit of a later step", jobs.score_forest, 14, is_rerun=True)
    yield Job("csv", "read 160 CSV files of 30,000 rows", jobs.read_sales, 160, jobs.csv_files)
    yield Job("simulation", "simulate 700 paths in pure Python", jobs.final_price, 700)
    words = "700 Monte Carlo estimates with the global `random`"
    yield Job("monte_carlo", words, jobs.chance_of_ruin, 700, is_random=True)
    urls = [f"{url}/{number}" for number in range(100)]
    yield Job("requests", "make 100 HTTP requests of 20 ms", jobs.fetch, 100, lambda *_: urls, threads=16)
    yield Job("tokens", "split 25,000 short texts into tokens", jobs.tokens, 25_000, jobs.reviews)
    yield Job("records", "read 1,500 JSON files of 200 records", jobs.read_orders, 1500, jobs.json_files)
    yield Job("bootstrap", "resample 50,000 rows 400 times", jobs.resampled_median, 400)
    yield Job("groups", "fit a regression to each of 400 groups", jobs.price_effect, 400, jobs.groups)
    yield Job("images", "resize 60 photos", jobs.thumbnail, 60, jobs.photos)
    rate = spin_rate()
    for micros in (10, 100, 1000):
        count, steps = 500_000 // micros, round(rate * micros / 1e6)
        words = f"{count:,} pure Python calls of {micros:,} µs"
        yield Job(f"{micros}us", words, data_jobs.spin, count, lambda n, _, steps=steps: [steps] * n)


class Calls(NamedTuple):
    """What an engine's process is sent. Each method is a side, and takes the engine's own object."""

    fn: Callable[[Any], Any]
    items: list[Any]
    threads: int | None
    is_rerun: bool

    def in_loop(self, _: None) -> list[Any]:
        return self._finish([self.fn(each) for each in self.items])

    def on_cluster(self, cluster: Any) -> list[Any]:
        run = cluster.map(self.fn, self.items)
        if self.is_rerun:
            run = cluster.map(jobs.report, run, edition=time.monotonic_ns())
        return run.result(progress=False)

    def on_joblib_threads(self, _: None) -> list[Any]:
        return self._on_joblib(n_jobs=self.threads or -1, prefer="threads")

    def on_joblib_processes(self, _: None) -> list[Any]:
        return self._on_joblib(n_jobs=-1)

    def _on_joblib(self, **options: Any) -> list[Any]:
        from joblib import Memory, Parallel, delayed

        fn = Memory(tempfile.gettempdir(), verbose=0).cache(self.fn) if self.is_rerun else self.fn
        return self._finish(Parallel(**options)(map(delayed(fn), self.items)))

    def on_dask(self, client: Any) -> list[Any]:
        import dask.bag

        options = {"scheduler": "threads", "num_workers": self.threads} if client is None else {}
        return self._finish(dask.bag.from_sequence(self.items).map(self.fn).compute(**options))

    def on_dask_defaults(self, _: None) -> list[Any]:
        return self._replace(threads=None).on_dask(None)

    def _finish(self, results: list[Any]) -> list[Any]:
        return [jobs.report(each, 0) for each in results] if self.is_rerun else results


Side = tuple[Engine, Callable[[Calls, Any], list[Any]]]


def measure(job: Job, sides: list[Side], rounds: int) -> list[list[float]]:
    """Return the seconds of each side in each round."""
    with tempfile.TemporaryDirectory() as folder:
        calls = Calls(job.fn, job.make(job.count, Path(folder)), job.threads, job.is_rerun)
        first = calls if job.is_rerun else calls._replace(items=calls.items[:4])
        for engine, run in sides:
            engine.time(partial(run, first))
        times = []
        for _ in range(rounds):
            seconds, results = zip(*[engine.time(partial(run, calls)) for engine, run in sides], strict=True)
            for found in results[1:]:
                assert _agrees(job, found, results[0]), job.key
            times.append(list(seconds))
        return times


def _agrees(job: Job, found: list[Any], expected: list[Any]) -> bool:
    if job.is_random:
        return len(found) == len(expected) and math.isclose(np.mean(found), np.mean(expected), rel_tol=0.1)
    return all(is_same(*pair) for pair in zip(found, expected, strict=True))


def is_same(one: Any, other: Any) -> bool:
    return one.equals(other) if hasattr(one, "equals") else bool(np.all(one == other))


def ratio(times: list[list[float]], side: int) -> float:
    """Return the time of a side as a multiple of the first one's."""
    return statistics.median(each[side] / each[0] for each in times)


def clusters_for(job: Job) -> tuple[str, str, str]:
    if job.is_rerun:
        return "Cluster(cache)", "Cluster(processes, cache)", "Cluster(auto, cache)"
    return "Cluster()", "Cluster(processes)", "Cluster(auto)"


def start_processes(cluster: Any) -> None:
    """Start the processes of "auto", which a few items would not do. Then a row does not depend on the jobs before it."""
    cluster.map(jobs.final_price, range(16), executor="processes").wait(progress=False)


def beside_peers(job: Job, engine: Callable[[str], Engine], rounds: int) -> list[str]:
    """Return a job's row of the table."""
    plain, threads, processes, auto = map(engine, ("none", *clusters_for(job)))
    sides: dict[str, Side] = {
        "loop": (plain, Calls.in_loop),
        "auto": (auto, Calls.on_cluster),
        "joblib": (plain, Calls.on_joblib_processes),
        "joblib's threads": (plain, Calls.on_joblib_threads),
        "threads": (threads, Calls.on_cluster),
        "processes": (processes, Calls.on_cluster),
        "Dask": (plain, Calls.on_dask_defaults),
        "Dask's client": (engine("Client()"), Calls.on_dask),
    }
    if job.threads:
        sides["Dask with more threads"] = plain, Calls.on_dask
    auto.time(start_processes)
    times = measure(job, list(sides.values()), rounds)
    ratios = {name: ratio(times, at) for at, name in enumerate(sides)}
    cells = [ratios["auto"]]
    for tool in ("joblib", "Dask"):
        cells += [ratios[tool], min(each for name, each in ratios.items() if name.startswith(tool))]
    cells += [ratios["threads"], ratios["processes"]]
    loop_secs = statistics.median(each[0] for each in times)
    return [job.words, f"{loop_secs:.1f} s", *(f"{each:.2f}" for each in cells)]


def main() -> None:
    options = older_commit.parse_options(__doc__, rounds=3)
    with (
        jobs.service() as url,
        older_commit.comparison(options.against) as older,
        contextlib.ExitStack() as stack,
    ):
        engine = cache(lambda *args: stack.enter_context(Engine(*args)))
        for job in older_commit.chosen(all_jobs(url), options.only):
            if older is None:
                row = beside_peers(job, engine, options.rounds)
                print(" | ".join(row), flush=True)
                if options.write:
                    write_rows(HEADER, [row])
                continue
            for name in clusters_for(job):
                sides = [(each, Calls.on_cluster) for each in (engine(name, older.source), engine(name))]
                if "auto" in name:
                    for each, _ in sides:
                        each.time(start_processes)
                older.report(f"{job.words}, on {name}", ratio(measure(job, sides, options.rounds), 1))


if __name__ == "__main__":
    import bench_ordinary  # the module in which pickles name `Calls`

    bench_ordinary.main()
