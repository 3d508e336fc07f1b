"""Compare the misses and hits of `@cache.memoize` with those of `joblib.Memory.cache`, in alternating rounds.

    python tests/benchmarks/bench_memoize.py [--only helpers,file] [--rounds 7] [--scale 1] [--write]

It needs the `bench` extra. Each round has new folders: it calls a function with different arguments, and then makes the same
calls again. A time is the median of the rounds, and a ratio the median of the rounds' ratios. Every result is compared with
joblib's. The last line is the time of `Cache.table`.

`--write` updates the table on the manual's page of figures.
"""

from __future__ import annotations

import argparse
import datetime
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

import joblib
import numpy as np
import pandas as pd
from figures_page import write_rows

import agentflow as af

HEADER = "| A memoized function | joblib: hit | agentflow | joblib: miss | agentflow |"
SETTINGS = {"rates": [0.07, 0.19], "currency": "EUR"}
PRICES = pd.DataFrame({"id": range(100_000), "price": np.arange(100_000.0)})
TABLE_ROWS = 100_000


def net(amount: float) -> float:
    return amount / 1.19


def rounded(amount: float) -> float:
    return round(net(amount), 2)


def text(amount: float, currency: str) -> str:
    return f"{rounded(amount)} {currency}"


def price(amount: float, currency: str = "EUR") -> str:
    return text(amount, currency)


def price_with_settings(amount: float) -> str:
    return text(amount * SETTINGS["rates"][0], SETTINGS["currency"])


def price_in_table(row: int) -> float:
    return float(PRICES.price[row])


def weekday(day: datetime.date) -> int:
    return day.weekday()


def length(path: str) -> int:
    return len(Path(path).read_text())


def total(values: Any) -> float:
    return float(values.sum())


def ones(count: int) -> Any:
    return np.ones(10**6 + count)


def new_file(folder: Path, number: int) -> str:
    (path := folder / f"{number}.txt").write_text("text " * number)
    return str(path)


class Case(NamedTuple):
    words: str
    fn: Callable[[Any], Any]
    calls: int
    argument: Callable[[Path, int], Any] = lambda _, number: number


CASES = {
    "helpers": Case("with a number and three helpers", price, 2000),
    "date": Case("with a date", weekday, 1000, lambda _, number: datetime.date.fromordinal(1 + number)),
    "settings": Case("that also reads a dict of settings", price_with_settings, 1000),
    "file": Case("that reads a small file", length, 300, new_file),
    "global": Case("that reads a global table of 1.6 MB", price_in_table, 100),
    "argument": Case("with an array of 8 MB", total, 10, lambda _, number: ones(number)),
    "result": Case("that returns an array of 8 MB", ones, 10),
}
SIDES = (
    lambda folder: joblib.Memory(folder, verbose=0).cache,
    lambda folder: af.Cache(folder).memoize,
)


def one_round(case: Case, arguments: list[Any], side: Callable[[str], Any]) -> tuple[float, float, Any]:
    """Return the seconds of a hit and of a miss, and the last result."""
    with tempfile.TemporaryDirectory() as folder:
        fn, secs = side(folder)(case.fn), []
        for _ in range(2):
            began = time.perf_counter()
            for argument in arguments:
                result = fn(argument)
            secs.append((time.perf_counter() - began) / len(arguments))
    return secs[1], secs[0], result


def measure(case: Case, rounds: int, scale: float) -> list[str]:
    with tempfile.TemporaryDirectory() as data:
        arguments = [case.argument(Path(data), number) for number in range(max(int(case.calls * scale), 1))]
        pairs = [[one_round(case, arguments, side) for side in SIDES] for _ in range(rounds)]
    cells = [case.words]
    for at in range(2):
        cells.append(f"{statistics.median(theirs[at] for theirs, _ in pairs) * 1000:.3g} ms")
        cells.append(f"{statistics.median(ours[at] / theirs[at] for theirs, ours in pairs):.2f}x")
    for theirs, ours in pairs:
        np.testing.assert_equal(ours[2], theirs[2])
    return cells


def table_secs(rows: int) -> float:
    with tempfile.TemporaryDirectory() as folder:
        with af.Cluster(cache=folder) as cluster:
            cluster.map(price, range(rows)).wait()
        began = time.perf_counter()
        assert len(cluster.cache.table(price)) == rows
        return time.perf_counter() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--only", default=",".join([*CASES, "table"]))
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--scale", type=float, default=1)
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()
    names, rows = options.only.split(","), []
    print(HEADER)
    for name in filter(CASES.__contains__, names):
        rows.append(measure(CASES[name], options.rounds, options.scale))
        print(f"| {' | '.join(rows[-1])} |", flush=True)
    if "table" in names:
        count = int(TABLE_ROWS * options.scale)
        print(f"cache.table of {count:,} calls: {table_secs(count):.2f} s")
    if options.write:
        write_rows(HEADER, rows)


if __name__ == "__main__":
    main()
