"""The jobs of `bench_defaults`, written as a new user would. The last argument of each is the engine."""

from __future__ import annotations

import functools
import time
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import pandas as pd
from data_jobs import Add, make_frame, plus


def as_flow(build: Callable[[Add], Any], cluster: Any) -> Any:
    import agentflow as af

    flow = af.Workflow("job")
    build(flow.add)
    return cluster.submit(flow).result()


def as_delayed(build: Callable[[Add], Any], _: None) -> Any:
    import dask

    return build(lambda fn, *args: dask.delayed(fn)(*args)).compute()


def mapped(fn: Callable[[Any], Any], items: Sequence[Any], cluster: Any, **options: Any) -> list[Any]:
    return cluster.map(fn, items, **options).result()


def looped(fn: Callable[[Any], Any], items: Sequence[Any], pool: Any) -> list[Any]:
    return [fn(each) for each in items] if pool is None else list(pool.map(fn, items))


def with_joblib(fn: Callable[[Any], Any], items: Sequence[Any], _: None) -> list[Any]:
    from joblib import Parallel, delayed

    return Parallel(n_jobs=-1)(delayed(fn)(each) for each in items)


def submitted(count: int, engine: Any) -> int:
    offset = time.monotonic_ns()  # Dask would reuse the results of equal calls
    futures = [engine.submit(plus, offset + i, -offset) for i in range(count)]
    return sum(each.result() for each in futures)


def make_records(seed: int, count: int = 20_000) -> list[dict[str, Any]]:
    return [{"id": i, "name": f"item {i}", "price": i * 0.5 + seed} for i in range(count)]


def sum_prices(rows: list[dict[str, Any]]) -> float:
    return sum(each["price"] for each in rows)


def records(add: Add, count: int = 40) -> Any:
    return add(plus, *[add(sum_prices, add(make_records, i)) for i in range(count)])


@functools.cache
def catalog() -> dict[int, dict[str, Any]]:
    return dict(enumerate(make_records(0, 50_000)))


def price_of(key: int, table: dict[int, dict[str, Any]]) -> float:
    return table[key]["price"]


def lookups_on_cluster(count: int, cluster: Any) -> list[float]:
    return mapped(price_of, range(count), cluster, table=catalog())


def lookups_on_pool(count: int, pool: Any) -> list[float]:
    return looped(functools.partial(price_of, table=catalog()), range(count), pool)


frame_of = functools.cache(functools.partial(make_frame, 0))


def score(x: float, y: float) -> float:
    return x * y + 1


def rows_on_cluster(count: int, cluster: Any) -> float:
    return float(np.sum(cluster.apply(score, frame_of(count)).wait().table().result))


def rows_in_pandas(count: int, _: None) -> float:
    return float(np.sum(frame_of(count).apply(lambda row: score(row.x, row.y), axis=1)))


def new_rows(count: int, cluster: Any) -> float:
    """Like `rows_on_cluster`, with a keyword that no earlier call had, so that nothing is found in a cache."""
    run = cluster.apply(lambda x, y, unused: score(x, y), frame_of(count), unused=time.monotonic_ns())
    return float(np.sum(run.wait().table().result))


@functools.cache
def groups_of(count: int) -> Any:
    frame = frame_of(20 * count)
    return frame.groupby(np.arange(len(frame)) // 20)


def total(group: pd.DataFrame) -> float:
    return float((group.x * group.y).sum())


def groups_on_cluster(count: int, cluster: Any) -> float:
    return float(cluster.apply(total, groups_of(count)).wait().table().result.sum())


def groups_in_pandas(count: int, _: None) -> float:
    return float(groups_of(count).apply(total).sum())


def small_frames(count: int) -> list[pd.DataFrame]:
    return [group for _, group in groups_of(count)]


def texts(count: int) -> list[str]:
    return [f"order {number} from the north shop" for number in range(count)]


@functools.cache
def series_of(count: int) -> pd.Series:
    return pd.Series(texts(count))


def clean(text: str) -> str:
    return " ".join(text.upper().split()[:3])


def series_on_cluster(count: int, cluster: Any) -> list[str]:
    return list(cluster.apply(clean, series_of(count)).result())[::1000]


def series_in_pandas(count: int, _: None) -> list[str]:
    return list(series_of(count).apply(clean)[::1000])


def describe(text: str) -> dict[str, Any]:
    return {"length": len(text), "words": text.split()[:2]}


def mean_below(key: int) -> float:
    frame: pd.DataFrame = frame_of(5000)
    return float(frame[frame.key <= key + 10].x.mean())
