"""Measure how much longer a function's own body takes in a task than in a loop, because of what a cluster patches.

    python tests/benchmarks/bench_bodies.py [--only gauss,files,whole_map,concurrent_draws] [--rounds 5] [--write]

It needs the `bench` extra. One call runs at a time, and times its body with its thread's CPU clock, so neither scheduling nor
other programs count. A ratio compares the least times of alternating rounds. A round opens its own clusters and closes them, so
the loop runs without any patch. "own cell" is the program's loop while an unrelated task waits.

Two jobs measure whole maps. `whole_map` compares the CPU time of a map over small files with that of a loop plus a map that
reads none, so work that happens outside the body counts too. `concurrent_draws` compares elapsed time with a thread pool's.

`--write` updates the table on the manual's page of figures, with the highest ratio of each group that was measured whole.
"""

from __future__ import annotations

import argparse
import contextlib
import tempfile
import threading
import time
import warnings
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, NamedTuple

import body_jobs as jobs
from figures_page import write_rows

import agentflow as af

COLUMNS = ("threads", "processes", "own cell", "after `reuse=`", "with a cache")
HEADER = f"| Code | {' | '.join(COLUMNS)} |"

AIM = 1.05
AIMED_GROUPS = ("reading small files", "listing files, their sizes, `exists`")
"""On a cluster that observes no files, the bodies of these groups should take at most `AIM` times as long as in a loop."""

CALLS = range(3)
"""The fastest of these calls counts, since the first one after a patch also warms the interpreter up."""

Body = Callable[[str], object]
Map = Callable[[Callable[[Any], Any], Sequence[Any]], list[Any]]
Ratios = dict[str, float]
"""By column. A job leaves out the columns that do not apply to it."""


class Times(NamedTuple):
    secs: float
    baseline_secs: float


Round = dict[str, Times]

_task_has_started = threading.Event()
_cell_has_ended = threading.Event()


def body_secs(body: Body, folder: str, _call: int) -> float:
    began = time.thread_time()
    body(folder)
    return time.thread_time() - began


def secs_of(work: Callable[[], object], clock: Callable[[], float]) -> float:
    began = clock()
    work()
    return clock() - began


def map_on(cluster: af.Cluster, **options: Any) -> Map:
    return lambda fn, items: cluster.map(fn, items, **options).result(progress=False)


def maps_on_threads(**options: Any) -> Iterator[tuple[str, Map]]:
    """Yield the columns that use threads, each with the map of a cluster that is open until the next one."""
    with af.Cluster() as cluster:
        yield "threads", map_on(cluster, **options)
    with af.Cluster() as cluster:
        cluster.submit(int, reuse=cluster.submit(int).wait()).wait()
        yield "after `reuse=`", map_on(cluster, **options)
    with tempfile.TemporaryDirectory() as cache, af.Cluster(cache=cache) as cluster:
        yield "with a cache", map_on(cluster, **options)


def wait_for_cell() -> None:
    _task_has_started.set()
    _cell_has_ended.wait()


@contextlib.contextmanager
def unrelated_task() -> Iterator[None]:
    _task_has_started.clear()
    _cell_has_ended.clear()
    with af.Cluster() as cluster:
        run = cluster.submit(wait_for_cell)
        try:
            assert _task_has_started.wait(60), "the task did not start"
            yield
        finally:
            _cell_has_ended.set()
        run.result(progress=False)


def body_round(body: Body, folder: str, processes: af.Cluster) -> Round:
    call = partial(body_secs, body, folder)

    def in_loop() -> float:
        return min(map(call, CALLS))

    loop_secs = in_loop()
    secs = {column: min(on_threads(call, CALLS)) for column, on_threads in maps_on_threads(max_running=1)}
    secs["processes"] = min(map_on(processes, max_running=1)(call, CALLS))
    with unrelated_task():
        secs["own cell"] = in_loop()
    return {column: Times(each, loop_secs) for column, each in secs.items()}


def whole_map_round(folder: str) -> Round:
    paths = [f"{folder}/many/{number}.json" for number in range(jobs.RECORDS)]
    loop_secs = secs_of(lambda: list(map(jobs.read_record, paths)), time.process_time)
    times = {}
    for column, on_threads in maps_on_threads():
        secs = []
        for fn in (jobs.record_of, jobs.read_record):
            on_threads(fn, [f"{folder}/records/0.json"])  # it starts a thread and applies the patches
            secs.append(secs_of(partial(on_threads, fn, paths), time.process_time))
        without_files, with_files = secs
        times[column] = Times(with_files, loop_secs + without_files)
    return times


def concurrent_draws_round(folder: str) -> Round:
    call, calls = partial(body_secs, jobs.numpy_scalars, folder), range(40)
    with ThreadPoolExecutor() as pool:
        pool_secs = secs_of(lambda: list(pool.map(call, calls)), time.perf_counter)
    return {
        column: Times(secs_of(partial(on_threads, call, calls), time.perf_counter), pool_secs)
        for column, on_threads in maps_on_threads()
    }


def all_rounds(folder: str, processes: af.Cluster) -> dict[str, dict[str, Callable[[], Round]]]:
    """Return what measures one round of each job, by the row of the page and the key of the job."""
    return {
        **{
            group: {body.__name__: partial(body_round, body, folder, processes) for body in bodies}
            for group, bodies in jobs.GROUPS.items()
        },
        f"a whole map of {jobs.RECORDS:,} small files": {"whole_map": partial(whole_map_round, folder)},
        "40 concurrent calls of NumPy's single draws": {
            "concurrent_draws": partial(concurrent_draws_round, folder)
        },
    }


def ratios_of(rounds: list[Round]) -> Ratios:
    """Compare the least times, since whatever else runs on the machine can only add to a time."""
    return {
        column: min(each[column].secs for each in rounds) / min(each[column].baseline_secs for each in rounds)
        for column in rounds[0]
    }


def highest(rows: list[Ratios]) -> Ratios:
    return {column: max(row[column] for row in rows) for column in rows[0]}


def cells_of(ratios: Ratios) -> list[str]:
    return [f"{ratios[column]:.2f}" if column in ratios else "-" for column in COLUMNS]


def print_row(name: str, cells: Sequence[str]) -> None:
    print(f"{name:18}", *(f"{cell.replace('`', ''):>13}" for cell in cells), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--only", default="", help="comma-separated keys of the jobs to run")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()
    warnings.simplefilter("ignore")  # the cache says which results it does not store
    with (
        tempfile.TemporaryDirectory() as folder,
        contextlib.chdir(folder),
        af.Cluster(executor="processes") as processes,
    ):
        groups = all_rounds(folder, processes)
        keys = [key for group in groups.values() for key in group]
        chosen = options.only.split(",") if options.only else keys
        if unknown := set(chosen) - set(keys):
            parser.error(f"there is no job {min(unknown)!r}; choose from {', '.join(keys)}")
        jobs.fill(folder)
        print_row("", COLUMNS)
        for words, group in groups.items():
            rows = []
            for key in filter(chosen.__contains__, group):
                rows.append(ratios_of([group[key]() for _ in range(options.rounds)]))
                print_row(key, cells_of(rows[-1]))
            if rows and words in AIMED_GROUPS:
                ratio = max(highest(rows)[column] for column in ("threads", "processes"))
                print(f"{words}: {ratio:.2f} is {'within' if ratio <= AIM else 'ABOVE'} the aim of {AIM}")
            if options.write and len(rows) == len(group):
                write_rows(HEADER, [[words, *cells_of(highest(rows))]])


if __name__ == "__main__":
    main()
