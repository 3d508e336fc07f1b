"""The jobs of `bench_ordinary`: functions that analysts call in a loop, and their inputs."""

from __future__ import annotations

import contextlib
import json
import math
import random
import re
import threading
import time
import unicodedata
import urllib.request
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd

WORDS = "The parcel arrived late, and it was damaged! Café <b>great</b> service; I ordered 2 of these shoes".split()  # noqa: SIM905
STOP_WORDS = frozenset({"the", "and", "it", "was", "i", "of", "these"})


def sales(rows: int, seed: int = 0) -> pd.DataFrame:
    rng = np.random.default_rng(seed)
    price, advertising = rng.uniform(1, 20, rows).round(2), rng.exponential(5, rows).round(2)
    sold = (100 - 3 * price + advertising + rng.normal(0, 9, rows)).round()
    shop = rng.choice(["north", "south", "east", "west"], rows)
    return pd.DataFrame({"shop": shop, "price": price, "advertising": advertising, "sold": sold})


SALES = sales(50_000)


def score_forest(depth: int) -> float:
    from sklearn.ensemble import RandomForestRegressor

    train, test, columns = SALES[:2000], SALES[2000:3000], ["price", "advertising"]
    model = RandomForestRegressor(50, max_depth=depth + 2, random_state=0).fit(train[columns], train.sold)
    return float(model.score(test[columns], test.sold))


def resampled_median(seed: int) -> float:
    return float(SALES.sample(frac=1, replace=True, random_state=seed).sold.median())


def groups(count: int, _: Path) -> list[pd.DataFrame]:
    return [sales(200, seed) for seed in range(count)]


def price_effect(group: pd.DataFrame) -> float:
    from sklearn.linear_model import LinearRegression

    features = pd.get_dummies(group[["price", "advertising", "shop"]], drop_first=True)
    return round(float(LinearRegression().fit(features, group.sold).coef_[0]), 6)


def _files(count: int, folder: Path, suffix: str, data: bytes) -> list[str]:
    paths = [folder / f"{number}.{suffix}" for number in range(count)]
    for path in paths:
        path.write_bytes(data)
    return list(map(str, paths))


def csv_files(count: int, folder: Path) -> list[str]:
    return _files(count, folder, "csv", sales(30_000).to_csv(index=False).encode())


def read_sales(path: str) -> pd.DataFrame:
    frame = pd.read_csv(path)
    return frame[frame.sold > 60]


def json_files(count: int, folder: Path, orders: int = 200) -> list[str]:
    rows = sales(3 * orders).to_dict("records")
    data = [{"id": at, "buyer": {"name": f"buyer {at}"}, "lines": rows[at::orders]} for at in range(orders)]
    return _files(count, folder, "json", json.dumps(data).encode())


def read_orders(path: str) -> list[dict[str, Any]]:
    with open(path, encoding="utf-8") as file:
        orders = json.load(file)
    return [
        {
            "id": order["id"],
            "buyer": order["buyer"]["name"].title(),
            "total": round(sum(line["price"] * line["sold"] for line in order["lines"]), 2),
        }
        for order in orders
    ]


def photos(count: int, folder: Path) -> list[str]:
    from PIL import Image

    pixels = np.random.default_rng(0).integers(0, 256, (150, 200, 3), dtype=np.uint8)
    Image.fromarray(pixels).resize((2000, 1500)).save(folder / "photo.jpg")
    return _files(count, folder, "jpg", (folder / "photo.jpg").read_bytes())


def thumbnail(path: str) -> np.ndarray:
    from PIL import Image

    with Image.open(path) as image:
        return np.asarray(image.resize((224, 224)))


def reviews(count: int, _: Path) -> list[str]:
    rng = random.Random(0)
    return [" ".join(rng.choices(WORDS, k=rng.randint(20, 140))) for _ in range(count)]


def tokens(text: str) -> list[str]:
    text = unicodedata.normalize("NFKD", re.sub(r"<[^>]+>", " ", text)).encode("ascii", "ignore").decode()
    words = re.findall(r"[a-z]+", text.lower())
    return [re.sub(r"(ed|ing|s)$", "", word) for word in words if word not in STOP_WORDS]


def final_price(seed: int) -> float:
    rng, price = random.Random(seed), 100.0
    for _ in range(5000):
        price *= math.exp(rng.gauss(0, 0.01))
    return price


def chance_of_ruin(_: int) -> float:
    """Draws from the global generator without a seed, as most simulations in notebooks do."""
    ruined = 0
    for _ in range(100):
        capital = 10.0
        for _ in range(50):
            capital += random.gauss(0.1, 2)
        ruined += capital < 0
    return ruined / 100


class _SlowHandler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        time.sleep(0.02)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"path": self.path}).encode())

    def log_message(self, *_: Any) -> None:
        """Keep the requests out of the benchmark's output."""


class _Server(ThreadingHTTPServer):
    request_queue_size = 128  # a refused connection is tried again only after a second


@contextlib.contextmanager
def service() -> Iterator[str]:
    """Serve requests on loopback, in 20 ms each, and yield the URL."""
    with _Server(("127.0.0.1", 0), _SlowHandler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def fetch(url: str) -> Any:
    with urllib.request.urlopen(url, timeout=30) as reply:
        return json.load(reply)


def report(score: float, edition: int) -> str:
    """The quick step after the fits. Another `edition` stands for an edit, since no cache has seen it."""
    return f"{score:.3f}"
