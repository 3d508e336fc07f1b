"""Generated programs of memoized functions give what they give without a cache, whatever is edited between their calls."""

import random

import pytest
from cached import Notebook

FILES, FUNCTIONS, STEPS = 3, 5, 30

HEAD = """
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
import os
def path(n): return os.path.join(FOLDER, "data", str(n % 3))
def read(n): return int(Path(path(n)).read_text())
def attempt(fn, x):
    try:
        return fn(x)
    except FileNotFoundError:
        return -1
def in_thread(fn, x):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(fn, x).result()
"""


def term(rng, at):
    terms = ["x", "k", "RATE", "TABLE[x % 2]", f"read(x + {rng.randrange(FILES)})", "os.path.exists(path(x))"]
    terms.append("len(os.listdir(os.path.dirname(path(0))))")
    if at and rng.random() < 0.6:
        inner = f"f{rng.randrange(at)}"
        terms = [f"{inner}(x)", f"{inner}(k=1, x=x + 1)", f"{inner}(0, 2)", f"attempt({inner}, x)"]
        terms += [f"in_thread({inner}, x)", f"({inner}(1) if x else 0)"]
    return f"{rng.randint(1, 9)} * {rng.choice(terms)}"


def definition(rng, at):
    decorator = "@memoize\n" if rng.random() < 0.8 else ""
    return f"{decorator}def f{at}(x, k=1): called('f{at}'); return {term(rng, at)} + {term(rng, at)}\n"


def outcome(call):
    try:
        return call()
    except FileNotFoundError:
        return "missing"
    except Exception as error:
        if not isinstance(error.__cause__, FileNotFoundError):
            raise
        return "missing"


class Program:
    """The same source with and without the decorator."""

    def __init__(self, book, rng):
        self.book, self.rng = book, rng
        self.cells = {at: definition(rng, at) for at in range(FUNCTIONS)} | {
            "R": "RATE = 1\n",
            "T": "TABLE = [1, 2]\n",
        }
        self.restart()

    def restart(self):
        source = HEAD + "".join(self.cells.values())
        self.cached = self.book.restart(f"memoize = af.Cache(FOLDER + '/cache').memoize\n{source}")
        self.plain = self.book.restart(f"def memoize(fn): return fn\n{source}")

    def run(self, name, cell):
        self.cells[name] = cell
        for names in (self.cached, self.plain):
            exec(cell, names)

    def edit(self):
        rng = self.rng
        file = self.book.folder / "data" / str(rng.randrange(FILES))
        match rng.choice(["file", "file", "deletion", "code", "global", "item", "restart", "clear"]):
            case "file":
                file.write_text(str(rng.randrange(3)))
            case "deletion":
                file.unlink(missing_ok=True)
            case "code":
                self.run(at := rng.randrange(FUNCTIONS), definition(rng, at))
            case "global":
                self.run("R", f"RATE = {rng.randrange(3)}\n")
            case "item":
                self.run("item", f"TABLE[0] = {rng.randrange(3)}\n")
            case "restart":
                self.restart()
            case "clear":
                self.cached["memoize"].__self__.clear(f"f{rng.randrange(FUNCTIONS)}")


def check(folder, seed, executor):
    rng, book = random.Random(seed), Notebook(folder, in_ipython=False)
    (folder / "data").mkdir(parents=True)
    for file in range(FILES):
        (folder / "data" / str(file)).write_text("1")
    program = Program(book, rng)
    with book.cluster(executor=executor) as cluster:
        for step in range(STEPS):
            if rng.random() < 0.5:
                program.edit()
            name, x = f"f{rng.randrange(FUNCTIONS)}", rng.randrange(2)
            fn, is_task = program.cached[name], rng.random() < 0.2
            expected = outcome(lambda: program.plain[name](x))  # noqa: B023
            found = outcome(lambda: cluster.submit(fn, x).result() if is_task else fn(x))  # noqa: B023
            assert found == expected, (seed, step, program.cells)
            book.calls()
            if expected != "missing" and hasattr(fn, "__wrapped__"):
                assert (fn(x), book.calls()) == (expected, []), (seed, step, program.cells)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize(
    ("executor", "seeds"),
    [
        ("threads", range(12)),
        pytest.param("threads", range(12, 150), marks=pytest.mark.slow),
        pytest.param("processes", range(150, 165), marks=pytest.mark.slow),
    ],
)
def test_nested_calls_equal_computing_again_and_are_then_found(tmp_path, executor, seeds):
    for seed in seeds:
        check(tmp_path / str(seed), seed, executor)
