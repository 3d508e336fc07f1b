"""Measure what a map of short calls costs: the default threads beside a thread pool, and processes beside joblib.

    python tests/benchmarks/bench_map.py [--only logs,imap] [--rounds 5] [--write | --against COMMIT]

It needs the `bench` extra. Each side has its own process and every default, and runs a few items first, so its workers are up.
A ratio is the median over alternating rounds. A sample of each side's results is compared with the loop's.

`--write` updates the tables on the manual's page of figures. `--against` compares this checkout with an older commit instead,
and fails if a job has become more than a fifth slower.
"""

from __future__ import annotations

import contextlib
import json
import statistics
import tempfile
from collections.abc import Callable, Iterator
from functools import cache, partial
from pathlib import Path
from typing import Any, NamedTuple

import map_jobs as jobs
import older_commit
from bench_ordinary import is_same
from data_engines import Engine
from figures_page import write_rows

COLUMNS = " | A loop | A thread pool | joblib | Threads beside the pool | Processes beside joblib |"
SHORT_CALLS = "| Short calls" + COLUMNS
MUCH_DATA = "| Calls with much Python data" + COLUMNS
INTERFACES = "| Interface" + COLUMNS

CLUSTERS = ("Cluster()", "Cluster(processes)")
SAMPLE = 20


class Job(NamedTuple):
    """`count` calls of `fn`, which a cluster gets through one of the methods of `Calls`."""

    key: str
    words: str
    fn: Callable[[Any], Any]
    count: int
    make: Callable[[int, Path], Any] = jobs.number
    header: str = SHORT_CALLS
    interface: str = "map"


def all_jobs() -> Iterator[Job]:
    yield Job("logs", "1,000 logs to 400 records each", jobs.log_records, 1000, jobs.log_file)
    yield Job("notes", "count the words of 5,000 tiny files", jobs.count_words, 5000, jobs.note_file)
    yield Job("titles", "match 5,000 pairs of titles", jobs.similarity, 5000, jobs.titles)
    yield Job("primes", "200 searches for primes in pure Python", jobs.count_primes, 200)
    yield Job("tables", "700 small tables to tables", jobs.with_rolling_mean, 700, jobs.prices)
    yield Job("sort", "make 100 tables of 1 MB", jobs.sorted_table, 100)
    yield Job("spectra", "the spectra of 300 signals", jobs.spectrum, 300)
    yield Job("gzip", "compress 200 documents", jobs.compressed, 200, jobs.document)

    heavy = partial(Job, header=MUCH_DATA)
    yield heavy("json", "parse 400 texts of 400 nested records", json.loads, 400, jobs.json_text)
    yield heavy("counters", "1,000 `Counter`s of 500 words", jobs.vocabulary, 1000)
    yield heavy("objects", "1,000 lists of 200 dataclass objects", jobs.readings, 1000)
    yield heavy("arguments", "sum up 1,000 lists of 500 records", jobs.revenue, 1000, jobs.orders)

    for interface in ("map", "apply", "imap", "flow_map", "as_executor"):
        for count in (200, 20_000):
            words = f"`{interface.replace('flow_', 'flow.')}`, {count:,} dates"
            yield Job(
                f"{interface}{count}", words, jobs.week_of, count, jobs.timestamp, INTERFACES, interface
            )


class Sampled(NamedTuple):
    """Results of which only the number and a sample are pickled. The others are freed after the time is taken."""

    results: list[Any]

    def __reduce__(self) -> tuple[Any, ...]:
        return list, ([len(self.results), *self.results[:: len(self.results) // SAMPLE + 1]],)


class Calls(NamedTuple):
    """What an engine's process is sent. Each side is a method that takes the engine's own object."""

    fn: Callable[[Any], Any]
    items: list[Any]

    def run(self, side: str, engine: Any) -> Sampled:
        return Sampled(getattr(self, side)(engine))

    def loop(self, _: None) -> list[Any]:
        return list(map(self.fn, self.items))

    def pool(self, pool: Any) -> list[Any]:
        return list(pool.map(self.fn, self.items))

    def joblib(self, _: None) -> list[Any]:
        from joblib import Parallel, delayed

        return Parallel(n_jobs=-1)(map(delayed(self.fn), self.items))

    def map(self, cluster: Any) -> list[Any]:
        return cluster.map(self.fn, self.items).result(progress=False)

    def apply(self, cluster: Any) -> list[Any]:
        import pandas as pd

        return cluster.apply(self.fn, pd.Series(self.items)).result(progress=False)

    def imap(self, cluster: Any) -> list[Any]:
        return list(cluster.imap(self.fn, self.items, progress=False))

    def flow_map(self, cluster: Any) -> list[Any]:
        import agentflow as af

        flow = af.Workflow("dates")
        last = flow.add(list, flow.map(self.fn, self.items))
        return cluster.submit(flow).result(last, progress=False)

    def as_executor(self, cluster: Any) -> list[Any]:
        with cluster.as_executor() as executor:
            return self.pool(executor)


def measure(job: Job, sides: list[tuple[Engine, str]], rounds: int) -> list[list[float]]:
    """Return the seconds of each side in each round."""
    with tempfile.TemporaryDirectory() as folder:
        calls = Calls(job.fn, [job.make(seed, Path(folder)) for seed in range(job.count)])
        for engine, side in sides:
            engine.time(partial(calls._replace(items=calls.items[:8]).run, side))
        times = []
        for _ in range(rounds):
            timed = [engine.time(partial(calls.run, side)) for engine, side in sides]
            seconds, samples = zip(*timed, strict=True)
            for sample in samples[1:]:
                assert all(is_same(*pair) for pair in zip(sample, samples[0], strict=True)), job.key
            times.append(list(seconds))
        return times


def ratio(times: list[list[float]], side: int, other: int) -> float:
    """Return the time of a side as a multiple of another's."""
    return statistics.median(each[side] / each[other] for each in times)


def beside_peers(job: Job, engine: Callable[[str], Engine], rounds: int) -> tuple[float, list[float]]:
    """Return the loop's seconds, and the ratios of the other `COLUMNS`."""
    sides = [(engine("none"), "loop"), (engine("ThreadPoolExecutor()"), "pool"), (engine("none"), "joblib")]
    sides += [(engine(name), job.interface) for name in CLUSTERS]
    loop, pool, joblib, threads, processes = range(len(sides))
    times = measure(job, sides, rounds)
    pairs = [(pool, loop), (joblib, loop), (threads, pool), (processes, joblib)]
    return statistics.median(each[loop] for each in times), [ratio(times, *pair) for pair in pairs]


def main() -> None:
    options = older_commit.parse_options(__doc__, rounds=5)
    of_short_calls = []

    def report(header: str, words: str, loop: str, ratios: list[float]) -> None:
        row = [words, loop, *(f"{each:.2f}x" for each in ratios)]
        print(" | ".join(row), flush=True)
        if options.write:
            write_rows(header, [row])

    with older_commit.comparison(options.against) as older, contextlib.ExitStack() as stack:
        engine = cache(lambda *args: stack.enter_context(Engine(*args)))
        for job in older_commit.chosen(all_jobs(), options.only):
            if older is not None:
                for name in CLUSTERS:
                    sides = [(engine(name, older.source), job.interface), (engine(name), job.interface)]
                    older.report(f"{job.words}, on {name}", ratio(measure(job, sides, options.rounds), 1, 0))
                continue
            loop_secs, ratios = beside_peers(job, engine, options.rounds)
            report(job.header, job.words, f"{loop_secs:.2g} s", ratios)
            if job.header == SHORT_CALLS:
                of_short_calls.append(ratios)
    if len(of_short_calls) == sum(job.header == SHORT_CALLS for job in all_jobs()):
        means = list(map(statistics.geometric_mean, zip(*of_short_calls, strict=True)))
        report(SHORT_CALLS, "geometric mean", "", means)


if __name__ == "__main__":
    import bench_map  # the module in which pickles name `Calls`

    bench_map.main()
