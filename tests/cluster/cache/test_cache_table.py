"""`Cache.table` shows the stored calls of a function."""

import collections
import dataclasses
import datetime
import functools
import shutil
import types
from pathlib import Path

import joblib
import numpy as np
import pandas as pd
import pytest
from cached import Notebook

import agentflow as af

OWN = ["created_at", "run_s", "version", "outdated", "not_loaded"]
SOURCE = """
SCALE = 1
def fit(depth, rate=0.5): return {"loss": SCALE * rate / depth, "depth": -depth}
def fits(depth, rate=0.5): return [each * rate for each in depth]
"""


@pytest.fixture
def book(tmp_path):
    return Notebook(tmp_path, in_ipython=False)


@pytest.fixture
def cache(book):
    return af.Cache(book.cache)


@pytest.mark.parametrize("executor", ["threads", pytest.param("processes", marks=pytest.mark.slow)])
def test_two_sweeps_are_compared_without_their_code(book, cache, executor):
    began = pd.Timestamp.now("UTC").floor("ms")
    with book.cluster(executor=executor) as cluster:
        cluster.apply(book.restart(SOURCE)["fit"], af.grid(depth=[1, 2], rate=[0.5, 1.0])).wait()
        fit = book.restart(SOURCE, SCALE="SCALE = 10")["fit"]
        flow = af.Workflow()
        flow.map(fit, flow.add(list, (1,)), rate=flow.add(float, 1))
        cluster.submit(flow).wait()
    cache.memoize(fit)(2)
    used = cache.entries().used_at
    table = cache.table("fit")
    assert list(table) == ["depth", "rate", "loss", "depth_result", *OWN]
    yesterday, today = table.version.unique()
    losses = table.pivot_table("loss", ["depth", "rate"], "version")
    assert (losses[today] / losses[yesterday]).dropna().to_dict() == {(1, 1.0): 10, (2, 0.5): 10}
    assert (table.depth.dtype, len(table)) == ("int64", 6)
    assert table.created_at.is_monotonic_increasing
    assert table.created_at.min() >= began
    assert (table.run_s > 0).all()
    assert cache.entries().used_at.equals(used)


def test_the_rows_of_batches_and_of_apply_have_their_own_arguments(book, cache):
    names = book.restart(SOURCE + "def total(row): return row.sum()")
    with book.cluster() as cluster:
        cluster.map(names["fits"], [1, 2, 3], rate=2, batch_size=2).wait()
        cluster.apply(names["total"], pd.DataFrame({"a": [1], "b": [2]}), axis=1).wait()
        cluster.map(abs, [-1, -2], chunksize=2).wait()
    assert sorted(cache.table("fits").iloc[:, :3].to_numpy().tolist()) == [[1, 2, 2], [2, 2, 4], [3, 2, 6]]
    assert cache.table("total").iloc[0, :3].to_dict() == {"a": 1, "b": 2, "result": 3}
    assert cache.table(abs).iloc[0, :2].to_dict() == {"chunk": "<2 items>", "result": [1, 2]}


@dataclasses.dataclass
class Settings:
    rate: float
    password: str


class Noisy:
    def __repr__(self):
        raise AssertionError("the cache must not call this")


class Hidden(str):
    __slots__ = ()


EAST = datetime.timezone(datetime.timedelta(hours=9))
Point = collections.namedtuple("Point", "x y")
KEY = "4fT9xQ2mZp7LwB3nVc8K"
NOON = datetime.datetime(2024, 1, 2, 12)


@pytest.mark.ci_cases(10)
@pytest.mark.parametrize(
    ("value", "shown"),
    [
        (None, None),
        (np.float32(0.5), 0.5),
        (10**100, "<int>"),
        ((10**100,), "(<int>)"),
        (pd.Timedelta("1h"), datetime.timedelta(hours=1)),
        (datetime.datetime.min.replace(tzinfo=EAST), datetime.datetime.min.replace(tzinfo=EAST)),
        (types.SimpleNamespace(alpha=0.5, login="tiger", _size=1), "SimpleNamespace(alpha=0.5)"),
        (Hidden("tiger"), "<Hidden>"),
        (NOON.date(), NOON.date()),
        (pd.Timestamp(NOON, tz="Asia/Tokyo"), pd.Timestamp("2024-01-02 03:00", tz="UTC")),
        ((64, 32), (64, 32)),
        (Path("data") / "a.csv", str(Path("data") / "a.csv")),
        ("é\ud800", "é\ud800"),
        ("word " * 100, "word " * 40 + "..."),
        (list(range(1000)), "[0, 1, 2, 3, 4, 5, ...]"),
        (np.zeros((3, 2)), "<ndarray of 3 × 2>"),
        (b"tiger", "<bytes>"),
        (Point(1, [Noisy()]), "Point(x=1, y=[<Noisy>])"),
        (Settings(0.1, "tiger"), "Settings(rate=0.1, password=***)"),
        ({"Authorization": "tiger"}, "{'Authorization': ***}"),
        ("https://ann:tiger@example.org/?key=tiger", "https://ann:***@example.org/?key=***"),
        ("host: db\npassword: tiger", "host: db\npassword: ***"),
        (["Authorization: Bearer tiger"], "['Authorization: ***']"),
        (f"sk-{KEY}", "sk-4***"),
        ([f"Bearer {KEY}"], "['Bearer 4fT9***']"),
    ],
    ids=lambda value: type(value).__name__,
)
def test_only_small_plain_arguments_are_stored_and_secrets_are_masked(book, cache, value, shown):
    @cache.memoize
    @af.cache_key(ignore="login")
    def ask(value, api_key, login):
        return 1

    ask(value, "tiger", "tiger")
    assert cache.table(ask).iloc[0, :3].to_dict() == {"value": shown, "api_key": "***", "result": 1}
    stored = b"".join(file.read_bytes() for file in book.entries())
    assert b"tiger" not in stored
    assert KEY.encode() not in stored


def with_connection(fn):
    @functools.wraps(fn)
    def wrapper(*args):
        return fn("connection", *args)

    return wrapper


@with_connection
def query(connection, password, limit=10):
    return limit


def log_in(user, password):
    return 1


@af.cache_key(ignore="login")
def fetch(row, login):
    return 1


def test_no_way_of_submitting_stores_a_named_or_ignored_secret(book, cache):
    frame = pd.DataFrame({"a": [1, 2]})
    with book.cluster() as cluster:
        for fn in (log_in, fetch):
            cluster.apply(fn, frame, args=("tiger",), axis=1).result()
            cluster.apply(fn, frame.groupby("a"), args=("tiger",)).result()
            cluster.apply(fn, frame.a, args=("tiger",), chunksize=2).result()
            cluster.starmap(fn, [("ann", "tiger")], chunksize=2).result()
            with cluster.as_joblib():
                joblib.Parallel(n_jobs=2)([joblib.delayed(fn)("ann", "tiger")])
        cluster.submit(query, "tiger", 5).result()
        cluster.submit(len, [cluster.submit(Settings, 0.1, "tiger")]).result()
    stored = [found.entry.arguments for found in cache._folder.results()]
    assert len(stored) > 12
    assert b"tiger" not in b"".join(stored)


def test_a_row_says_which_of_its_files_has_changed(cache, tmp_path):
    (file := tmp_path / "rate.txt").write_text("1")
    scaled = cache.memoize(lambda x: x * int(file.read_text()))
    scaled(1)
    file.write_text("10")
    scaled(2)
    first, second = cache.table(scaled).outdated
    assert (first.endswith("rate.txt changed"), second) == (True, pd.NA)


def test_methods_of_one_name_are_listed_and_cleared_by_their_class(book, cache):
    method = "    def __init__(self, k): self.k = k\n    @cache.memoize\n    def score(self): return {}\n"
    source = f"cache = af.Cache(FOLDER + '/cache')\nclass A:\n{method.format(1)}class B:\n{method.format(2)}"
    names = book.restart(source)
    a, b = names["A"](3), names["B"](4)
    assert (a.score(), b.score()) == (1, 2)
    for function in (a.score, names["A"].score, "A.score"):
        assert cache.table(function).iloc[:, :2].to_numpy().tolist() == [["A(k=3)", 1]]
    assert len(cache.table("score")) == 2
    cache.clear(a.score)
    assert cache.table("score").result.tolist() == [2]


def test_the_arguments_are_those_from_before_the_call(book, cache):
    with book.cluster() as cluster:
        cluster.submit(lambda items: items.pop(), [1, 2]).wait()
    assert cache.table("lambda")["items"].tolist() == [[1, 2]]


def test_a_large_result_is_loaded_only_when_asked_for(cache):
    zeros = cache.memoize(lambda size: np.zeros(size))
    assert (len(zeros(3)), len(zeros(10_000))) == (3, 10_000)
    table = cache.table(zeros)
    assert table.result.isna().tolist() == table.not_loaded.notna().tolist() == [False, True]
    assert "max_bytes=" in table.not_loaded[1]
    for limit in (None, "1 MB"):
        assert cache.table(zeros, max_bytes=limit).result.map(len).tolist() == [3, 10_000]


def test_a_result_of_an_edited_class_keeps_its_attributes_and_its_entry(book, cache):
    source = """
        import dataclasses
        FIELD = 1
        @dataclasses.dataclass
        class Score:
            loss: float
            def scaled(self): return FIELD * self.loss
        def fit(x): called("fit"); return Score(x)
    """
    cache.memoize(book.restart(source)["fit"])(1)
    today = book.restart(source, FIELD="FIELD = 2")
    cache.memoize(today["fit"])(2)
    old, new = cache.table(today["fit"]).result
    assert (vars(old), new) == ({"loss": 1}, today["Score"](2))
    book.calls()
    assert (cache.memoize(book.restart(source)["fit"])(1).scaled(), book.calls()) == (1, [])


def test_its_own_columns_keep_their_names_and_calls_may_differ_in_theirs(cache):
    @cache.memoize
    def f(version, **options):
        return {"run_s": 5, "error": 0.5}

    assert f(1) == f(2, size=3)
    table = cache.table(f)
    assert list(table) == ["version_input", "size", "run_s_result", "error_result", *OWN]
    assert table["size"].tolist() == [pd.NA, 3]


def test_a_function_without_results_has_an_empty_table(cache):
    assert list(cache.table("nothing")) == ["result", *OWN]
    with pytest.raises(af.InvalidConfig, match="table takes a function or its name"):
        cache.table(3)


def test_the_entries_of_an_earlier_release_have_results_but_no_arguments(book):
    shutil.copytree(Path(__file__).parents[2] / "execution/cache/testdata/cache_format_3_values", book.cache)
    for path in (book.cache, *book.cache.rglob("*")):
        path.chmod(0o700)
    cache = af.Cache(book.cache)
    table = cache.table(cache.entries().function[0], max_bytes=None)
    assert list(table) == ["result", *OWN]
    assert table.result.notna().all()
    assert table.version.isna().all()
