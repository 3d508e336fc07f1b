"""A write to a copy of a global gets one warning before the result arrives, and a read gets none."""

import contextlib
import importlib
import itertools
import multiprocessing
import sys
import textwrap
import warnings
from concurrent.futures import ProcessPoolExecutor

import pytest
from polling import SOON

import agentflow as af
from agentflow.execution.task_context.copy_writes import TimeAccount
from agentflow.task_output.task_warnings import ChangedCopy

PRELUDE = """
import collections, dataclasses, functools, io, itertools, pathlib, random, re, types
import networkx as nx, numpy as np, pandas as pd
import agentflow as af
def frame(): return pd.DataFrame({"k": list("ab") * 5, "v": np.arange(10.0)})
"""

_numbers = itertools.count()


def cell(source):
    """Run a cell, in which each function has code and a line that no other test's function has."""
    names = {"__name__": "__main__"}
    exec(PRELUDE + "\n" * next(_numbers) * 100 + textwrap.dedent(source), names)
    return names


def function_of(value, statement):
    return cell(f"thing = {value}\ndef use(n):\n global thing\n {statement}\n return n")["use"]


@contextlib.contextmanager
def said():
    """Yield a list that afterwards has the texts of all warnings."""
    texts = []
    with warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("always")
        yield texts
    texts += [str(each.message) for each in shown]


def said_by(cluster, fn, items=range(6), **options):
    with said() as texts:
        cluster.map(fn, items, **options).result(timeout=SOON)
    return [text.partition(", but")[0] for text in texts]


@pytest.fixture(scope="module", params=["auto", "processes"])
def cluster(request):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("agentflow.execution.admission.gate.core_count", lambda: 1)
        cluster = af.Cluster(masters=1, workers=1, max_tasks=1, executor=request.param)
    with cluster:
        # The threads and processes are there before a test looks at what it leaves behind.
        for options in ({"executor": "threads"}, {"executor": "processes"}):
            cluster.map(abs, range(4), **options).wait(SOON)
        yield cluster


WRITES = {
    "a cell of a table": ("frame()", "thing.loc[n, 'v'] = -1"),
    "a dict of lists": ("collections.defaultdict(list)", "thing[n % 2].append(n)"),
    "an attribute": ("types.SimpleNamespace(rows=[])", "thing.rows.append(n)"),
    "a memo": ("{}", "n in thing or thing.setdefault(n, 1)"),
    "a graph": ("nx.Graph()", "thing.add_edge(n, 0)"),
    "an iterator": ("iter(range(100))", "next(thing)"),
    "an array": ("np.zeros(6)", "thing[n] = 1"),
    "an assignment": ("None", "thing = n"),
    "a counter": ("0", "thing += 1"),
    "a huge list": ("[0] * 100_000", "thing.__iadd__([n])"),
    "a huge array": ("np.zeros(2_000_000)", "thing[n] = 1"),
    "a huge table": ("pd.DataFrame({'v': np.zeros(2_000_000)})", "thing.loc[n, 'v'] = 1"),
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("value", "statement"), WRITES.values(), ids=WRITES)
def test_a_write_gets_one_warning_that_names_the_variable(cluster, value, statement):
    assert said_by(cluster, function_of(value, statement)) == ["use writes to `thing`"]


DRAWS = {
    "a generator in a dict": ("{'rng': random.Random(1)}", "thing['rng'].random()"),
    "a generator": ("np.random.default_rng(1)", "thing.random()"),
    "a partial": ("functools.partial(random.Random(1).gauss, 0)", "thing(1)"),
    "a generator beside a huge array": ("[np.zeros(2_000_000), random.Random(1)]", "thing[1].random()"),
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("value", "statement"), DRAWS.values(), ids=DRAWS)
def test_a_draw_gets_a_warning_only_if_it_took_numbers_that_the_program_will_draw_too(
    cluster, value, statement
):
    use = function_of(value, statement)
    assert said_by(cluster, use, [0]) == ["use writes to `thing`"]
    assert said_by(cluster, use) == []


READS = {
    "a table": ("frame()", "thing.loc[n, 'v'], thing.groupby('k').v.sum(), thing.k.str.upper()"),
    "groups": ("frame().groupby('k')", "thing.get_group('a')"),
    "a missing key": ("collections.defaultdict(int)", "thing[n]"),
    "a graph": ("nx.path_graph(9)", "nx.shortest_path(thing, 0, n), thing.degree[1], list(thing.edges)"),
    "a path": ("pathlib.Path('a/b')", "str(thing / 'c'), hash(thing)"),
    "a number of NumPy": ("[np.float16(1)]", "thing[0] + 1"),
    "a cached property": ("type('Lazy', (), {'v': functools.cached_property(lambda _: [1])})()", "thing.v"),
    "the global generator": ("np.random.normal", "thing()"),
    "a write that never happens": ("[]", "n < 0 and thing.append(n)"),
    "a huge table": ("pd.DataFrame({'v': np.zeros(2_000_000)})", "thing.add(1), thing.loc[n, 'v']"),
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(("value", "statement"), READS.values(), ids=READS)
def test_a_read_gets_no_warning(cluster, value, statement):
    assert said_by(cluster, function_of(value, statement)) == []


REACHED = {
    "a helper": ("rows = []\ndef note(n): rows.append(n)\ndef use(n): note(n)", "`rows`"),
    "a helper in a list": (
        "rows = []\nsteps = [lambda n: rows.append(n)]\ndef use(n): steps[0](n)",
        "`rows`",
    ),
    "a closure": ("def make(rows):\n def use(n): rows.append(n)\n return use\nuse = make([])", "`rows`"),
    "a default": ("def use(n, rows=[]): rows.append(n)", "`rows`"),
    "a method": ("rows = []\nclass Log:\n def use(self, n): rows.append(n)\nuse = Log().use", "`rows`"),
    "a class": ("class Stats: calls = 0\ndef use(n): Stats.calls += 1", "`calls`"),
    "its object": ("class Log(list):\n def use(self, n): self.append(n)\nuse = Log().use", "its Log object"),
    "a library's method": ("use = collections.deque().append", "its deque object"),
    "a coroutine": ("rows = []\nasync def use(n): rows.append(n)", "`rows`"),
    "two variables": ("one, other = [], set()\ndef use(n): one.append(n), other.add(n)", "`one` and `other`"),
}


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize(("source", "names"), REACHED.values(), ids=REACHED)
def test_a_variable_is_watched_however_the_function_reaches_it(cluster, source, names):
    use = cell(source)["use"]
    assert said_by(cluster, use) == [f"{use.__name__} writes to {names}"]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("options", [{"chunksize": 2}, {"locks": ["log"]}, {"timeout": 60}], ids=str)
@pytest.mark.parametrize("executor", ["auto", "processes"])
def test_every_way_to_run_a_call_is_watched(executor, options):
    use = function_of("[]", "thing.append(n)")
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor=executor) as cluster:
        assert said_by(cluster, use, **options) == ["use writes to `thing`"]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("writer", [1, 1234, 2999])
def test_a_write_of_one_late_call_is_found_beside_a_variable_that_is_slow_to_compare(cluster, writer):
    source = f"""
        errors, slow = [], [types.SimpleNamespace(n=n) for n in range(1000)]
        def use(n): return errors.append(slow[0]) if n == {writer} else n
    """
    assert said_by(cluster, cell(source)["use"], range(3000)) == ["use writes to `errors`"]


def test_the_warning_is_at_the_function_says_what_to_do_and_comes_once(cluster):
    use = function_of("[]", "thing.append(n)")
    with pytest.warns(ChangedCopy, match='yours is unchanged. Return.*executor="threads"') as shown:
        cluster.map(use, range(50)).result(timeout=SOON)
    assert [each.lineno for each in shown] == [use.__code__.co_firstlineno]
    assert said_by(cluster, use) == []


def test_a_call_that_fails_after_its_write_is_warned_of(cluster):
    use = function_of("[]", "thing.append(n); 1 / 0")
    assert said_by(cluster, use, return_exceptions=True) == ["use writes to `thing`"]


def test_a_method_that_returns_its_object_loses_nothing(cluster):
    model = cell("class Model:\n def fit(self, n):\n  self.n = n\n  return self\nmodel = Model()")["model"]
    assert said_by(cluster, model.fit) == []


def test_what_a_loader_sets_up_belongs_to_the_process(cluster):
    source = "loads = []\n@af.once_per_process\ndef load(): loads.append(1)\ndef use(n): load()"
    assert said_by(cluster, cell(source)["use"]) == []


def test_calls_that_share_the_variables_get_no_warning(cluster):
    use = function_of("[]", "thing.append(n)")
    assert said_by(cluster, use, executor="threads") == []
    assert sorted(use.__globals__["thing"]) == [*range(6)]


def test_what_an_initializer_sets_up_belongs_to_the_process():
    names = cell("""
        lost = []
        def set_up():
            global rng
            rng = random.Random()
        def use(n): lost.append(rng.random())
    """)
    with af.Cluster(masters=1, max_workers=1, executor="processes", initializer=names["set_up"]) as cluster:
        assert said_by(cluster, names["use"]) == ["use writes to `lost`"]


def test_a_write_to_an_imported_module_is_lost_in_a_process(tmp_path, monkeypatch):
    (tmp_path / "own_log.py").write_text(
        "rows = {}\ndef note(n): rows[n] = len(rows)\ndef count(n): return len(rows)"
    )
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("own_log")
    through_module = cell("import own_log\ndef use(n): own_log.rows.pop(n)")["use"]
    try:
        with af.Cluster(masters=1, max_workers=1, executor="processes") as cluster:
            assert said_by(cluster, module.count) == []
            assert said_by(cluster, module.note) == ["note writes to `rows`"]
            assert said_by(cluster, module.count) == []
            assert said_by(cluster, through_module) == ["use writes to `rows`"]
    finally:
        del sys.modules["own_log"]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("kind", ["auto", "the user's pool"])
def test_each_cluster_warns_although_their_runs_have_the_same_keys_and_process(kind):
    use = function_of("[]", "thing.append(n)")
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        for _ in range(2):
            with af.Cluster(masters=1, workers=1, executor=kind if kind == "auto" else pool) as cluster:
                assert said_by(cluster, use, [1]) == ["use writes to `thing`"]


@pytest.mark.parametrize(
    ("value", "statement", "fitting"),
    [
        ("[]", "thing.append(n)", None),
        ("None", "thing = n", None),
        ("None", "thing = thing or [n]", "once_per_process"),
        ("0", "thing += 1", "counter"),
        ("random.Random(1)", "thing.random()", "seed"),
    ],
)
def test_the_warning_names_only_the_remedies_that_fit(cluster, value, statement, fitting):
    with said() as texts:
        cluster.submit(function_of(value, statement), 1).result(timeout=SOON)
    named = [word for word in ("once_per_process", "counter", "seed", "cache") if word in texts[0]]
    assert named == ([fitting] if fitting else [])


@pytest.mark.slow
def test_threads_are_not_advised_where_they_would_be_refused():
    pool = ProcessPoolExecutor(1, multiprocessing.get_context("spawn"))
    with pool, af.Cluster(masters=1, workers=1, executor=pool) as cluster, said() as texts:
        cluster.submit(function_of("[]", "thing.append(n)"), 1).result(timeout=SOON)
    assert ["threads" in text for text in texts] == [False]


@pytest.mark.parametrize("executor", ["auto", pytest.param("processes", marks=pytest.mark.slow)])
@pytest.mark.parametrize("last", ["pass", "1 / (n - 5)"], ids=["succeeds", "fails"])
def test_results_after_a_lost_write_serve_calls_with_copies_but_not_calls_on_threads(
    tmp_path, executor, last
):
    use = function_of("[]", f"n == 3 and thing.append(n); {last}")
    with af.Cluster(masters=1, max_workers=1, executor=executor, cache=tmp_path) as cluster:
        with said() as texts:
            cluster.map(use, range(6)).wait(SOON).exception()
        assert ["cache" in text for text in texts] == [False]
        assert cluster.map(use, range(5)).wait(SOON).frames.tasks().cached.all()
        assert not cluster.outdated(cluster.map, use, range(5)).certain.any()
        for hits in (0, 3):
            run = cluster.map(use, range(3), executor="threads").wait(SOON)
            assert run.frames.tasks().cached.sum() == hits
        with pytest.warns(UserWarning, match="not stored"):
            cluster.map(use, range(5), executor="threads").wait(SOON)
    assert use.__globals__["thing"] == [3]


def test_results_from_copies_without_a_write_serve_calls_on_threads(tmp_path):
    use = function_of("[]", "n < 0 and thing.append(n)")
    with af.Cluster(masters=1, cache=tmp_path) as cluster:
        cluster.map(use, range(6), executor="auto").wait(SOON)
        assert cluster.map(use, range(6)).wait(SOON).frames.tasks().cached.all()


def test_an_object_that_changes_whenever_it_is_pickled_gets_no_warning(cluster):
    source = "from matplotlib.cbook import CallbackRegistry\nthing = CallbackRegistry()\ndef use(n): thing.callbacks"
    assert said_by(cluster, cell(source)["use"]) == []


def test_slow_fingerprints_take_their_share_of_the_time_and_quick_ones_go_on():
    account, spent_secs = TimeAccount(), 0.0
    for step in range(100_000):  # a batch ends every millisecond
        now = step / 1000
        if account.allows("slow", now):
            account.charge("slow", 0.005, now)
            spent_secs += 0.005
        assert account.allows("quick", now)
    assert 0.005 < spent_secs / 100 < 0.02
