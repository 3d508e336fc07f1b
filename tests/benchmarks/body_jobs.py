"""The function bodies of `bench_bodies`, and their files. Each takes the folder of the files, and some milliseconds."""

from __future__ import annotations

import contextlib
import csv
import datetime
import glob
import gzip
import io
import json
import logging
import os
import random
import shutil
import sqlite3
import tempfile
import time
import uuid
import warnings
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from ordinary_jobs import sales
from PIL import Image
from scipy import stats

RECORDS = 2000
"""The number of small files in the subfolder `many`."""

FEW_SALES = sales(300)


def fill(folder: str) -> None:
    """Write the files that the bodies read."""
    root = Path(folder)
    for name, count in (("records", 400), ("many", RECORDS)):
        (root / name).mkdir()
        for number in range(count):
            (root / name / f"{number}.json").write_text(json.dumps(record_of(str(number))))
    for month in range(12):
        (days := root / "tree" / str(month)).mkdir(parents=True)
        for day in range(30):
            (days / f"{day}.txt").write_text("sold\n" * day)
    (data := root / "data").mkdir()
    for number in range(100):
        np.save(data / f"{number}.npy", np.arange(1000.0))
        (data / f"{number}.gz").write_bytes(gzip.compress(b"GET /shop 200\n" * 200))
    for number in range(20):
        FEW_SALES.to_csv(data / f"{number}.csv", index=False)
        FEW_SALES.to_parquet(data / f"{number}.parquet")
        Image.effect_noise((200, 200), 30).save(data / f"{number}.png")
    with contextlib.closing(sqlite3.connect(data / "shop.db")) as database:
        FEW_SALES.to_sql("sales", database)
    # The stamp of a file that has just changed is not trusted, which is not the usual case.
    yesterday = time.time() - 86_400
    for path in root.rglob("*"):
        os.utime(path, (yesterday, yesterday))
    time.sleep(3)  # nothing can set the time of the last change of a file's status


# --- The global generators, without a seed ---


def uniform(_: str) -> int:
    return sum(random.random() ** 2 + random.random() ** 2 < 1 for _ in range(60_000))


def gauss(_: str) -> float:
    return max(random.gauss(0, 1) for _ in range(30_000))


def shuffle(_: str) -> list[int]:
    deck = list(range(52))
    for _ in range(800):
        random.shuffle(deck)
    return deck


def choices(_: str) -> int:
    return sum(random.choices("ABC", weights=(5, 3, 2), k=4).count("A") for _ in range(6000))


def sample(_: str) -> int:
    return sum(7 in random.sample(range(1, 50), 6) for _ in range(3000))


def numpy_scalars(_: str) -> float:
    return max(np.random.normal() for _ in range(25_000))


def scipy_rvs(_: str) -> float:
    return max(stats.gamma.rvs(2, size=10).mean() for _ in range(250))


def bootstrap(_: str) -> float:
    return max(FEW_SALES.sample(frac=1, replace=True).sold.mean() for _ in range(50))


# --- With a seed ---


def seeded(_: str) -> float:
    random.seed(7)
    return max(random.random() for _ in range(150_000))


def numpy_seeded(_: str) -> float:
    np.random.seed(7)
    return max(np.random.rand() for _ in range(25_000))


# --- Reading small files ---


def files(folder: str) -> int:
    return sum(len(json.loads(path.read_text())) for path in Path(folder, "records").glob("*.json"))


def relative_paths(_: str) -> int:
    return sum(len(read_record(os.path.join("records", name))) for name in os.listdir("records"))


def gzip_lines(folder: str) -> int:
    lines = 0
    for path in glob.glob(f"{folder}/data/*.gz"):
        with gzip.open(path, "rt") as file:
            lines += len(file.readlines())
    return lines


def arrays(folder: str) -> float:
    return sum(np.load(path).sum() for path in glob.glob(f"{folder}/data/*.npy"))


# --- Reading tables and images ---


def small_tables(folder: str) -> int:
    return sum(len(pd.read_csv(path)) for path in glob.glob(f"{folder}/data/*.csv"))


def parquet(folder: str) -> int:
    # The reader's own threads would not count in the CPU time of the call's thread.
    return sum(
        len(pd.read_parquet(path, use_threads=False)) for path in glob.glob(f"{folder}/data/*.parquet")
    )


def images(folder: str) -> float:
    brightness = 0.0
    for path in Path(folder, "data").glob("*.png"):
        with Image.open(path) as image:
            brightness += np.asarray(image).mean()
    return brightness


def queries(folder: str) -> None:
    for _ in range(100):
        with contextlib.closing(sqlite3.connect(f"{folder}/data/shop.db")) as database:
            database.execute("select sum(sold) from sales").fetchone()


# --- Asking about files ---


def sizes(folder: str) -> int:
    walk = os.walk(f"{folder}/many")
    return sum(os.path.getsize(os.path.join(parent, name)) for parent, _, names in walk for name in names)


def exists(folder: str) -> int:
    return sum(os.path.exists(f"{folder}/data/{number}.png") for number in range(3000))


def scandir(folder: str) -> int:
    with os.scandir(f"{folder}/many") as entries:
        return sum(entry.stat().st_size for entry in entries if entry.is_file())


def iterdir(folder: str) -> int:
    return sum(path.stat().st_size for path in Path(folder, "records").iterdir() if path.is_file())


def rglob(folder: str) -> float:
    return max(path.stat().st_mtime for path in Path(folder, "tree").rglob("*.txt"))


def listdir(folder: str) -> int:
    return sum(len(os.listdir(f"{folder}/tree/{day % 12}")) for day in range(365))


# --- Writing files ---


def writes(_: str) -> None:
    with tempfile.TemporaryDirectory() as output:
        for number in range(150):
            with open(f"{output}/{number}.csv", "w", newline="") as file:
                csv.writer(file).writerow(["north", number])


def copies(folder: str) -> None:
    with tempfile.TemporaryDirectory() as output:
        for number in range(100):
            shutil.copy(f"{folder}/records/{number}.json", output)


def makedirs(_: str) -> None:
    with tempfile.TemporaryDirectory() as output:
        for day in range(365):
            os.makedirs(f"{output}/{day // 31}/{day % 7}", exist_ok=True)


# --- Other code that a patch could slow down ---


def new_generators(_: str) -> float:
    return max(np.random.default_rng(seed).random() for seed in range(700))


def debug_logs(_: str) -> None:
    logger = logging.getLogger("sales")
    for row in range(70_000):
        logger.debug("read row %d", row)


def ids_and_dates(_: str) -> dict[uuid.UUID, datetime.datetime]:
    return {uuid.uuid4(): datetime.datetime.now() for _ in range(4000)}


def ignored_warnings(_: str) -> None:
    for _ in range(4000):
        with warnings.catch_warnings(action="ignore"):
            warnings.warn("the column will be renamed", FutureWarning, stacklevel=1)


def text_in_memory(_: str) -> str:
    report = io.StringIO()
    for row in range(30_000):
        print(row, file=report)
    return report.getvalue()


GROUPS = {
    "unseeded draws": [uniform, gauss, shuffle, choices, sample, numpy_scalars, scipy_rvs, bootstrap],
    "seeded draws": [seeded, numpy_seeded],
    "reading small files": [files, relative_paths, gzip_lines, arrays],
    "reading tables and images": [small_tables, parquet, images, queries],
    "listing files, their sizes, `exists`": [sizes, exists, scandir, iterdir, rglob, listdir],
    "writing and copying": [writes, copies, makedirs],
    "logs, warnings, ids, new generators": [
        new_generators,
        debug_logs,
        ids_and_dates,
        ignored_warnings,
        text_in_memory,
    ],
}


def read_record(path: str) -> Any:
    with open(path, encoding="utf-8") as file:
        return json.load(file)


def record_of(name: str) -> dict[str, Any]:
    """Return a result like that of `read_record`, without a file."""
    return {"id": len(name), "tags": ["new", "paid"]}
