"""The jobs of `bench_data`, written once for all engines.

A job is a function of `add(fn, *args)`, which adds a task and returns a handle to its result. It returns the last handle.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from typing import Any

import numpy as np
import pandas as pd

Add = Callable[..., Any]

LENGTH = 30_000_000 // 8


def make(value: int, length: int = LENGTH) -> np.ndarray:
    return np.full(length, float(value))


def double(array: np.ndarray) -> np.ndarray:
    return array * 2


def total(array: np.ndarray) -> float:
    return float(array.sum())


def plus(first: Any, *others: Any) -> Any:
    for other in others:
        first = first + other
    return first


def chains(add: Add, count: int = 100) -> Any:
    return add(plus, *[add(total, add(double, add(make, i))) for i in range(count)])


def pairs(add: Add, count: int = 50) -> Any:
    left, right = [add(make, i) for i in range(count)], [add(make, -2 * i) for i in range(count)]
    return add(plus, *[add(total, add(plus, *pair)) for pair in zip(left, right, strict=True)])


def tree(add: Add, count: int = 128) -> Any:
    level = [add(make, i) for i in range(count)]
    while len(level) > 1:
        level = [add(plus, *level[i : i + 2]) for i in range(0, len(level), 2)]
    return add(total, level[0])


def neighbors(add: Add, count: int = 100) -> Any:
    sources = [add(make, i) for i in range(count)]
    return add(plus, *[add(total, add(plus, *sources[max(i - 1, 0) : i + 2])) for i in range(count)])


def weighted_total(array: np.ndarray, weight: int) -> float:
    return float(array.sum()) * weight


def broadcast(add: Add, count: int = 200) -> Any:
    array = add(make, 1, 200_000_000 // 8)
    return add(plus, *[add(weighted_total, array, i) for i in range(count)])


def distance(array: np.ndarray, sum_of_all: float) -> float:
    return float(np.abs(array - sum_of_all).max())


def two_passes(add: Add, count: int = 100) -> Any:
    """Every array is read again when the sum of all is known, so all of them are alive at once."""
    arrays = [add(make, i) for i in range(count)]
    sum_of_all = add(plus, *[add(total, each) for each in arrays])
    return add(plus, *[add(distance, each, sum_of_all) for each in arrays])


def make_frame(seed: int, rows: int = 500_000) -> pd.DataFrame:
    rng = np.random.default_rng(seed)
    return pd.DataFrame({"key": rng.integers(0, 1000, rows), "x": rng.random(rows), "y": rng.random(rows)})


def filter_frame(frame: pd.DataFrame) -> pd.DataFrame:
    return frame[frame.x > 0.2]


def group(frame: pd.DataFrame) -> pd.DataFrame:
    return frame.groupby("key").sum()


def combine(*parts: pd.DataFrame) -> float:
    return float(pd.concat(parts).groupby(level=0).sum().y.sum())


def frames(add: Add, count: int = 40) -> Any:
    return add(combine, *[add(group, add(filter_frame, add(make_frame, i))) for i in range(count)])


def count_to(count: int) -> list[int]:
    return list(range(count))


def late_maps(flow: Any, count: int = 100) -> Any:
    """The job `chains` as maps that expand at run time, which only a `Workflow` has."""
    return flow.add(sum, flow.map(total, flow.map(double, flow.map(make, flow.add(count_to, count)))))


def pause(seed: int) -> pd.DataFrame:
    time.sleep(0.3)
    return group(filter_frame(make_frame(seed, 1000)))


def warm_up(add: Add) -> Any:
    """Make every slot import what the jobs need."""
    return add(combine, *[add(pause, i) for i in range(6)])


def nothing(*parents: Any) -> None:
    return None


def layers(add: Add) -> Any:
    """Fifty layers of 100 empty tasks, each of which takes two results of the layer before."""
    rng, layer = random.Random(0), [add(nothing) for _ in range(100)]
    for _ in range(49):
        layer = [add(nothing, *rng.sample(layer, 2)) for _ in layer]
    return layer[-1]


def spin(steps: int) -> int:
    """Pure Python that takes a time proportional to `steps`."""
    found = 0
    for i in range(steps):
        found += i & 3
    return found
