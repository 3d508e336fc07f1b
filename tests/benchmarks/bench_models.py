"""Embed texts with a real model: a loop over batches, `cluster.map(batch_size=)` with a cache, and `datasets.map`. Linux only.

    python tests/benchmarks/bench_models.py [--texts 1000] [--rounds 3] [--rows 20000,200000] [--write]

The model is downloaded from the Hugging Face hub and runs on ONNX Runtime. All sides call the same function on batches of
32, and have every other default. The model is loaded before the first round. Each of our times includes starting and closing
a new cluster. The sides alternate, and a multiple is the median of the rounds' ratios to the loop.

Then a trivial function returns 384 floats for each of `--rows`, in a new process for each run. Memory is the resident peak,
above the level after a map of one batch.

`--write` updates the tables on the pages of figures.
"""

from __future__ import annotations

import argparse
import random
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from bench_memory import usage
from data_engines import Engine
from figures_page import write_rows

import agentflow as af

MODEL = "Xenova/all-MiniLM-L6-v2"
BATCH_SIZE = 32
WIDTH = 384
WORD_COUNTS = (40, 60), (6, 20)

ENOUGH_SECS = 110
"""After so long, a comparison begins no further round."""

LOOP = "a loop over batches"
FIRST = "`cluster.map` with a cache"
RERUN = "its rerun"
AIMS = {FIRST: 1.1, RERUN: 0.05}
"""The most CPU time for the longer texts, as multiples of the loop's."""


class Times(NamedTuple):
    cpu: float
    elapsed: float


# --- The jobs ---------------------------------------------------------------------------------------------------


@af.once_per_process
def model() -> tuple[Any, Any]:
    from huggingface_hub import hf_hub_download
    from onnxruntime import InferenceSession
    from tokenizers import Padding, Tokenizer

    tokenizer = Tokenizer.from_pretrained(MODEL)
    tokenizer.padding = Padding()  # to the longest text of a batch
    return tokenizer.compile(), InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"))


def embed(texts: list[str]) -> np.ndarray:
    tokenizer, session = model()
    encoded = tokenizer.encode_batch(texts)
    ids = np.array([each.ids for each in encoded])
    mask = np.array([each.attention_mask for each in encoded])
    inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)}
    (tokens,) = session.run(None, inputs)
    return tokens.mean(axis=1, where=mask[:, :, None] == 1)


def embed_column(batch: dict[str, list[str]]) -> dict[str, np.ndarray]:
    return {"vector": embed(batch["text"])}


def lengths(texts: list[str]) -> np.ndarray:
    return np.array([len(text) for text in texts], "float32")[:, None].repeat(WIDTH, axis=1)


def in_loop(texts: list[str]) -> np.ndarray:
    return np.concatenate([embed(texts[at : at + BATCH_SIZE]) for at in range(0, len(texts), BATCH_SIZE)])


def on_cluster(fn: Callable[[list[str]], np.ndarray], texts: list[str], cache: Path) -> np.ndarray:
    with af.Cluster(cache=cache) as cluster:
        return np.stack(cluster.map(fn, texts, batch_size=BATCH_SIZE).result(progress=False))


def on_datasets(folder: Path, *, skipped: int = 0) -> np.ndarray:
    import datasets

    table = datasets.load_from_disk(folder)
    if skipped:
        table = table.skip(skipped)
    return table.map(embed_column, batched=True, batch_size=BATCH_SIZE).with_format("numpy")["vector"][:]


# --- The model --------------------------------------------------------------------------------------------------


def texts_of(count: int, least_words: int, most_words: int) -> list[str]:
    """Return random passages of English prose, from the help texts of Python."""
    from pydoc_data.topics import topics

    words = [word for word in " ".join(topics.values()).split() if word.rstrip(".,").isalpha()]
    rng = random.Random(0)
    starts = rng.sample(range(len(words) - most_words), count)
    return [" ".join(words[at : at + rng.randint(least_words, most_words)]) for at in starts]


def timed(job: Callable[[], np.ndarray]) -> tuple[Times, np.ndarray]:
    cpu, began = time.process_time(), time.perf_counter()
    vectors = job()
    return Times(time.process_time() - cpu, time.perf_counter() - began), vectors


def load_model() -> None:
    """Load the model in a task. If the loop loaded it, the cache would not know its files, and would store nothing."""
    with tempfile.TemporaryDirectory(prefix="bench-models-") as folder, af.Cluster(cache=folder) as cluster:
        cluster.submit(embed, ["a text"]).result(progress=False)
        assert cluster.outdated(cluster.submit, embed, ["a text"]).empty


def one_round(texts: list[str]) -> dict[str, Times]:
    """Time every way with new caches, and check that all give the loop's vectors."""
    import datasets

    datasets.disable_progress_bars()
    with tempfile.TemporaryDirectory(prefix="bench-models-") as folder:
        cache, table = Path(folder, "cache"), Path(folder, "table")
        datasets.Dataset.from_dict({"text": texts}).save_to_disk(table)  # one in memory has no cache
        loop_times, expected = timed(partial(in_loop, texts))
        times = {LOOP: loop_times}
        for name, job, rows in (
            (FIRST, partial(on_cluster, embed, texts, cache), expected),
            (RERUN, partial(on_cluster, embed, texts, cache), expected),
            (
                "`cluster.map` without the first row",
                partial(on_cluster, embed, texts[1:], cache),
                expected[1:],
            ),
            ("`datasets.map(batched=True)`", partial(on_datasets, table), expected),
            ("the rerun of `datasets.map`", partial(on_datasets, table), expected),
            ("`datasets.map` without the first row", partial(on_datasets, table, skipped=1), expected[1:]),
        ):
            times[name], vectors = timed(job)
            np.testing.assert_allclose(vectors, rows, atol=1e-5, err_msg=name)
    return times


def compare(texts: list[str], rounds: int, aims: dict[str, float]) -> dict[str, list[str]]:
    """Print the CPU time and the elapsed time of each way, and return those two cells by its name."""
    found, end = [], time.monotonic() + ENOUGH_SECS
    while len(found) < rounds and time.monotonic() < end:
        found.append(one_round(texts))
    loops = np.array([times[LOOP] for times in found])
    cells = {LOOP: [f"{secs:.1f} s" for secs in np.median(loops, axis=0)]}
    print(f"    {LOOP:<40} {cells[LOOP][0]:>8} {cells[LOOP][1]:>8}  rounds: {len(found)}")
    for name in list(found[0])[1:]:
        ratios = np.array([times[name] for times in found]) / loops
        cpu, elapsed = np.median(ratios, axis=0)
        cells[name] = [multiple(cpu), multiple(elapsed)]
        spread = f"CPU time from {multiple(min(ratios[:, 0]))} to {multiple(max(ratios[:, 0]))}"
        verdict = f"{'met' if cpu <= aims[name] else 'MISSED'} ({aims[name]}x)" if name in aims else ""
        print(f"    {name:<40} {cells[name][0]:>8} {cells[name][1]:>8}  {spread}  {verdict}", flush=True)
    return cells


def multiple(ratio: float) -> str:
    return f"{ratio:.2f}x" if ratio >= 0.1 else f"{ratio:.4f}x"


# --- Many rows --------------------------------------------------------------------------------------------------


def map_rows(count: int, cache: Path, _: None) -> list[str]:
    """Return the cells for the CPU time, the elapsed time and the memory of a map, each for one row."""
    texts = [f"text {number}" for number in range(count)]
    on_cluster(lengths, ["a first map"] * BATCH_SIZE, cache)
    idle = usage(None)
    times, vectors = timed(partial(on_cluster, lengths, texts, cache))
    peak_mb = usage(None).above(idle).peak_mb
    np.testing.assert_array_equal(vectors, lengths(texts))
    return [*(f"{1e6 * secs / count:.0f} µs" for secs in times), f"{1000 * peak_mb / count:.1f} kB"]


def scale(count: int) -> list[list[str]]:
    """Print and return the rows of the table for a first run and for a rerun."""
    rows = []
    with tempfile.TemporaryDirectory(prefix="bench-models-") as folder:
        for name in (f"{count:,} new rows", f"{count:,} cached rows"):
            with Engine("none") as engine:
                cells = engine.time(partial(map_rows, count, Path(folder)))[1]
            print(f"    {name:<40}", *(f"{cell:>8}" for cell in cells), flush=True)
            rows.append([name, *cells])
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--texts", type=int, default=1000, help="the number of texts for the model")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rows", default="20000,200000", help="the numbers of rows for the trivial function")
    parser.add_argument("--write", action="store_true")
    options = parser.parse_args()
    load_model()
    one_round(texts_of(2 * BATCH_SIZE, *WORD_COUNTS[0]))  # for the imports
    columns = []
    for least, most in WORD_COUNTS:
        print(f"{options.texts:,} texts of {least} to {most} words: CPU time, elapsed time")
        aims = AIMS if (least, most) == WORD_COUNTS[0] else {}
        columns.append(compare(texts_of(options.texts, least, most), options.rounds, aims))
    print(f"{WIDTH} floats from a trivial function: CPU time, elapsed time and memory for each row")
    rows = [row for count in options.rows.split(",") for row in scale(int(count))]
    if options.write:
        long, short = columns
        header = f"| {options.texts:,} texts | 40 to 60 words: CPU time | elapsed | 6 to 20 words: CPU time | elapsed |"
        write_rows(header, [[name, *long[name], *short[name]] for name in long])
        write_rows("| For each row | CPU time | elapsed | peak memory |", rows)


if __name__ == "__main__":
    import bench_models  # the module in which the engines' processes find the jobs

    bench_models.main()
