"""The cases of joblib's `test_memory.py` and `test_hashing.py` and of marimo's `tests/_save`, told anew.

Each case is a pair of programs that define `call`, a function with its arguments. The second runs as after a restart.
"""

import numpy as np
import pytest
from cached import Notebook
from polling import SOON

PRELUDE = """
import asyncio, collections, dataclasses, decimal, functools, pickle, numpy as np, pandas as pd
def show(*args, **kwargs): return repr((args, kwargs))
def logged(fn):
    @functools.wraps(fn)
    def wrapper(*args): return fn(*args)
    return wrapper
class Model:
    def __init__(self, rate): self.rate = rate
    def scale(self, x): return self.rate * x
    @classmethod
    def named(cls, x): return cls.__name__, x
    @staticmethod
    def plain(x): return x
"""

SAME_CODE = {
    "comments, blank lines and spacing": (
        "def f(x): return x+1",
        "def f(x):\n\n  # one more\n  return (x +\n 1)",
    ),
    "lambdas": ("f = lambda x: x + 1", "y = 0; f = lambda x: x + 1"),
    "the order of definitions": ("K = 1\ndef f(x): return K", "def f(x): return K\nK = 1"),
    "an unused global": ("K = 1\ndef f(x): return x", "K = 2\ndef f(x): return x"),
    "a global that a parameter shadows": ("y = 1\ndef f(y): return y", "y = 2\ndef f(y): return y"),
    "a global computed otherwise": ("K = 2\nf = lambda x: K", "K = len('ab')\nf = lambda x: K"),
    "a partial": ("f = functools.partial(show, 1, b=2)",) * 2,
    "bound methods of equal objects": ("f = Model(2).scale",) * 2,
    "a class method": ("f = Model.named",) * 2,
    "a static method": ("f = Model.plain",) * 2,
    "a decorated function": ("@logged\ndef f(x): return x",) * 2,
    "recursion with its own memo": ("@functools.cache\ndef f(x): return x and f(x - 1)",) * 2,
    "a coroutine": ("async def f(x):\n  await asyncio.sleep(0)\n  return x",) * 2,
    "annotations and keyword-only parameters": ("def f(x: int, /, *, by: 'float' = 2) -> int: return x * by",)
    * 2,
    "a function without source": ("f = eval('lambda x: x')",) * 2,
    "odd constants": ("def f(x): return x in {1, 'a', b'b', None, ..., 2j}",) * 2,
    "a result that is false": ("def f(x): return 0",) * 2,
    "a dataclass as the result": (
        "P = dataclasses.make_dataclass('P', 'x', namespace={'__module__': '__main__'})\nf = lambda x: P(x)",
    )
    * 2,
    "a named tuple as the result": ("P = collections.namedtuple('P', 'x')\nf = lambda x: P(x)",) * 2,
}
OTHER_CODE = {
    "two functions of one name": ("def f(x): return x", "def f(x): return -x"),
    "two lambdas": ("f = lambda x: 1", "f = lambda x: 2"),
    "other names of variables": ("a, b = 1, 2\nf = lambda x: a", "a, b = 1, 2\nf = lambda x: b"),
    "a default": ("def f(x, by=1): return by", "def f(x, by=2): return by"),
    "a keyword-only default": ("def f(x, *, by=1): return by", "def f(x, *, by=2): return by"),
    "a set literal": ("f = lambda x: x in {1, 3}", "f = lambda x: x in {1, 2}"),
    "a closure": ("f = (lambda k: lambda x: k)(1)", "f = (lambda k: lambda x: k)(2)"),
    "a list changed after the definition": (
        "K = [1]\nf = lambda x: K[-1]",
        "K = [1]\nf = lambda x: K[-1]\nK += [2]",
    ),
    "a helper of a helper": (
        "def h(): return 1\ng = lambda: h()\nf = lambda x: g()",
        "def h(): return 2\ng = lambda: h()\nf = lambda x: g()",
    ),
    "the body under a decorator": ("@logged\ndef f(x): return 1", "@logged\ndef f(x): return 2"),
    "the arguments of a partial": ("f = functools.partial(show, 1)", "f = functools.partial(show, 2)"),
    "the state of a method's object": ("f = Model(2).scale", "f = Model(3).scale"),
    "replaced code": ("f = lambda x: 1", "f = lambda x: 1\nf.__code__ = (lambda x: 2).__code__"),
}
SAME_VALUES = {
    "strings, interned or not": ("['ab', 'ab']", "['ab', ''.join('ab')]"),
    "a set in another order": ("{0, 8, 16}", "{16, 8, 0}"),
    "a set of decimals": (
        "{decimal.Decimal(0), decimal.Decimal(8)}",
        "{decimal.Decimal(8), decimal.Decimal(0)}",
    ),
    "a dtype that was pickled": (
        "[np.dtype('f4')] * 2",
        "[np.dtype('f4'), pickle.loads(pickle.dumps(np.dtype('f4')))]",
    ),
    "dates in an array": ("np.arange(3).astype('M8[s]')",) * 2,
    "objects in an array": ("np.array([np.arange(2), 'a'], object)",) * 2,
    "a view with gaps": ("np.arange(6)[::2]", "np.array([0, 2, 4])"),
    "a dict of arrays": ("{1: np.ones(2), 2: np.zeros(2)}",) * 2,
    "a table with objects": ("pd.DataFrame({'a': ['x', None], 'b': [[1], 2]})",) * 2,
}
DISTINCT = """[
    1, 1.0, True, 1 + 0j, "1", b"1", bytearray(b"1"), (1,), [1], {1}, frozenset({1}), {1: 1}, {1: 2}, None, (), [], abs, min,
    0.0, -0.0, np.float64(1), np.float64(2), np.float32(1), np.array(1), np.array([1]), np.array([[1]]), np.array([1.0]),
    np.eye(2), np.asfortranarray(np.eye(2)), np.array([1], "M8[s]"), np.array([1], "m8[s]"), {1: 1, 2: 2}, {2: 2, 1: 1},
    pd.Series([1]), pd.Series([1], name="a"), pd.DataFrame({"a": [1]}), pd.DataFrame({"a": [1]}, index=[1]), Model(1), Model(2),
]"""


@pytest.fixture(scope="module")
def book(tmp_path_factory):
    return Notebook(tmp_path_factory.mktemp("book"))


@pytest.fixture(scope="module")
def cluster(book):
    with book.lasting_cluster() as made:
        yield made


def is_hit_after(book, cluster, first, second):
    """Return whether the second program's call comes from the cache. Each must give what a plain call gives."""
    cluster.cache.clear()
    for source in (first, second):
        names = book.restart(f"{PRELUDE}x = 2\n{source}")
        run = cluster.submit(names["f"], names["x"])
        assert run.result(timeout=SOON) == run.rerun()
    return run.explain().cause == "cached"


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("case", [*SAME_CODE, *OTHER_CODE])
def test_a_result_is_found_exactly_if_the_code_is_the_same(book, cluster, case):
    assert is_hit_after(book, cluster, *(SAME_CODE | OTHER_CODE)[case]) == (case in SAME_CODE)


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("case", SAME_VALUES)
def test_a_result_is_found_for_an_equal_argument(book, cluster, case):
    assert is_hit_after(book, cluster, *(f"x = {each}\nf = lambda x: len(x)" for each in SAME_VALUES[case]))


def test_arguments_that_differ_have_their_own_results(book, cluster):
    for expected in ("completed", "cached"):
        names = book.restart(f"{PRELUDE}values = {DISTINCT}")
        calls = [((each,), {}) for each in names["values"]]
        calls += [((1, 2), {}), (((1, 2),), {}), ((1,), {"a": 2}), ((1,), {"b": 2}), ((), {})]
        runs = (cluster.submit(names["show"], *args, **kwargs).wait(SOON) for args, kwargs in calls)
        assert [run.explain().cause for run in runs] == [expected] * len(calls)


def test_a_function_that_changes_its_argument_is_found_by_the_argument_as_it_was(book, cluster):
    grow = book.restart("def grow(rows): called(len(rows)); rows.append(0); return len(rows)")["grow"]
    assert [cluster.submit(grow, rows).result() for rows in ([], [], [0])] == [1, 1, 2]
    assert book.calls() == ["0", "1"]


@pytest.mark.parametrize("size", [0, 10, 100_000])
def test_an_array_comes_back_equal_and_writable(cluster, size):
    for _ in range(3):
        found = cluster.submit(np.ones, (size, 2), order="F").result()
        assert (found.shape, found.flags.f_contiguous, found.sum()) == ((size, 2), True, 2 * size)
        found += 1


def test_a_result_that_cannot_be_unpickled_is_computed_again(book, cluster):
    source = "class Fragile:\n  def __reduce__(self): return int, ('broken',)\ndef make(): called(0); return Fragile()"
    for _ in range(2):
        names = book.restart(source)
        assert isinstance(cluster.submit(names["make"]).result(timeout=SOON), names["Fragile"])
    assert book.calls() == ["0", "0"]
