"""The jobs of `bench_map`: short functions, each with what makes the item of a given number in a folder."""

from __future__ import annotations

import dataclasses
import datetime
import difflib
import gzip
import json
import random
import re
from collections import Counter
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd

WORDS = ["red", "oak", "desk", "lamp", "wide", "shelf", "no", "7"]
LOG_LINE = re.compile(r"(?P<host>\S+) (?P<path>\S+) (?P<status>\d+)")


def number(seed: int, _: Path) -> int:
    return seed


def words(seed: int, count: int) -> str:
    return " ".join(random.Random(seed).choices(WORDS, k=count))


def written(path: Path, text: str) -> str:
    path.write_text(text)
    return str(path)


def log_file(seed: int, folder: Path) -> str:
    lines = [f"h{(seed + line) % 9} /page/{line} {200 + line % 3}\n" for line in range(400)]
    return written(folder / f"{seed}.log", "".join(lines))


def log_records(path: str) -> list[dict[str, str]]:
    return [line.groupdict() for line in LOG_LINE.finditer(Path(path).read_text())]


def note_file(seed: int, folder: Path) -> str:
    return written(folder / f"{seed}.txt", words(seed, 200))


def count_words(path: str) -> int:
    return len(Path(path).read_text().split())


def titles(seed: int, _: Path) -> tuple[str, str]:
    return words(seed, 9), words(-seed, 9)


def similarity(pair: tuple[str, str]) -> float:
    return difflib.SequenceMatcher(None, *pair).ratio()


def count_primes(seed: int) -> int:
    start = 30_000 + seed
    return sum(all(each % divisor for divisor in range(2, 180)) for each in range(start, start + 2000))


def prices(seed: int, _: Path) -> pd.DataFrame:
    return pd.DataFrame({"price": np.random.default_rng(seed).random(60), "shop": f"s{seed}"})


def with_rolling_mean(table: pd.DataFrame) -> pd.DataFrame:
    return table.assign(mean=table.price.rolling(5).mean()).dropna()


def sorted_table(seed: int) -> pd.DataFrame:
    values = np.random.default_rng(seed).normal(size=(30_000, 4))
    return pd.DataFrame(values, columns=list("abcd")).sort_values("a")


def spectrum(seed: int) -> np.ndarray:
    signal = np.random.default_rng(seed).normal(size=1 << 16)
    return np.abs(np.fft.rfft(signal))[:2000].copy()


def document(seed: int, _: Path) -> str:
    return words(seed % 8, 5000)


def compressed(text: str) -> bytes:
    return gzip.compress(text.encode(), mtime=0)


# --- Jobs that do little more than build or read much Python data, so that copying it counts the most -----------


def json_text(seed: int, _: Path) -> str:
    return json.dumps([{"id": row, "tags": ["a", "b"], "user": {"name": f"x{seed}"}} for row in range(400)])


def vocabulary(seed: int) -> Counter[str]:
    return Counter(f"w{(seed + word * word) % 977}" for word in range(2000))


@dataclasses.dataclass
class Reading:
    sensor: str
    value: float


def readings(seed: int) -> list[Reading]:
    return [Reading(f"s{row}", seed / (row + 1)) for row in range(200)]


def orders(seed: int, _: Path) -> list[dict[str, Any]]:
    return [{"id": row, "total": seed + row * 1.5} for row in range(500)]


def revenue(records: list[dict[str, Any]]) -> float:
    return sum(round(record["total"] * 1.19, 2) for record in records)


# --- The job of the other interfaces ----------------------------------------------------------------------------


def timestamp(seed: int, _: Path) -> str:
    return f"{seed % 28 + 1:02} Mar {2000 + seed % 25} {seed % 24:02}:{seed % 60:02}"


def week_of(text: str) -> list[str]:
    day = datetime.datetime.strptime(text, "%d %b %Y %H:%M")
    return [(day + datetime.timedelta(days)).strftime("%a %d") for days in range(7)]
