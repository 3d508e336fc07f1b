"""The cache on every kind of cluster."""

import importlib
import multiprocessing
import sys
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor

import pytest
from cached import Notebook, cached_tasks, check_memoized_calls_in_tasks, reasons

import agentflow as af

SOURCE = """
    from dataclasses import dataclass

    class Table:
        def __init__(self, rows): self.rows, self.padding = rows, bytes(100_000)
        def __setstate__(self, state): called("unpickle"); vars(self).update(state)

    @dataclass(frozen=True)
    class Total:
        value: int

    def tidy(row): return abs(row)
    def load(): called("load"); return Table([1, -2, 3, 3])
    def clean(table): called("clean"); return [tidy(row) for row in table.rows]
    def square(row): called("square"); return row * row
    def total(rows, table): called("total"); return Total(sum(rows) + len(table.rows))
    def show(total): called("show"); return isinstance(total, Total), total

    flow = af.Workflow("sales")
    table = flow.add(load)
    flow.add(show, flow.add(total, flow.map(square, flow.add(clean, table)), table))
"""


@pytest.fixture
def helpers(tmp_path, monkeypatch):
    (tmp_path / "cached_helpers.py").write_text("RATE = 1\ndef scale(x): return RATE * x\n")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("CACHED_RATE", "1")
    yield importlib.import_module("cached_helpers")
    del sys.modules["cached_helpers"]


@pytest.fixture(
    params=[
        "threads",
        pytest.param("processes", marks=pytest.mark.slow),
        "thread pool",
        pytest.param("process pool", marks=pytest.mark.slow),
        pytest.param("files", marks=pytest.mark.slow),
        pytest.param("home", marks=pytest.mark.slow),
    ]
)
def cluster(request, tmp_path, helpers):
    pools = {
        "thread pool": lambda: ThreadPoolExecutor(2),
        "process pool": lambda: ProcessPoolExecutor(1, multiprocessing.get_context("spawn")),
    }
    pool = pools[request.param]() if request.param in pools else None
    settings = {
        "processes": {"executor": "processes", "max_tasks": 1},
        "files": {"objects": tmp_path / "objects"},
        "home": {"home": tmp_path / "home"},
    }.get(request.param, {} if pool is None else {"executor": pool})
    made = Notebook(tmp_path).cluster(**settings)
    yield made
    made.shutdown()
    if pool is not None:
        pool.shutdown()


@pytest.mark.ci_cases(1)
def test_only_what_an_edit_changes_is_computed_again(cluster, tmp_path, helpers, monkeypatch):
    book = Notebook(tmp_path)

    def run_all(expected, **edits):
        names = book.restart(SOURCE, **edits)
        run = cluster.submit(names["flow"])
        assert run.result(timeout=120) == (True, names["Total"](expected))
        return run, book.calls()

    def computed(calls):
        return [each for each in calls if each != "unpickle"]

    run, calls = run_all(27)
    assert computed(calls) == ["clean", "load", "show", *["square"] * 4, "total"]
    assert cached_tasks(run) == []
    assert run.explain("load").causes == ("completed", "stored")

    assert reasons(cluster, book.restart(SOURCE)["flow"]) == {}
    run, calls = run_all(27)
    assert calls == []
    assert cached_tasks(run) == sorted(run.tasks)
    assert (run.explain("load").cause, run.explain("show").cause) == ("cached", "cached")
    assert run.result("square") == [1, 4, 9, 9]

    same = "def tidy(row): return max(row, -row)"
    assert reasons(cluster, book.restart(SOURCE, tidy=same)["flow"])["clean"] == "`tidy` changed"
    assert computed(run_all(27, tidy=same)[1]) == ["clean"]

    calls = run_all(23, tidy="def tidy(row): return max(row, 0)")[1]
    assert computed(calls) == ["clean", "show", "square", "total"]

    cluster.cache.clear()
    assert run.result("load", timeout=120).rows == [1, -2, 3, 3]
    # The new value might differ, so everything derived from it is computed again too.
    assert run.wait(120).ok
    assert computed(book.calls()) == ["clean", "load", "show", *["square"] * 4, "total"]
    check_state_that_is_not_sent(cluster, book, helpers, monkeypatch)
    assert hasattr(cluster, "home") or cluster.check()  # a home's events are not all recorded
    if hasattr(cluster, "home"):
        check_another_program(cluster, book)


def check_state_that_is_not_sent(cluster, book, helpers, monkeypatch):
    """A result is stored exactly if the task saw the environment and the modules of this process."""
    names = book.restart("""
        import os, cached_helpers
        def attribute(x): return cached_helpers.RATE * x
        async def variable(x): return int(os.environ["CACHED_RATE"]) * x
    """)
    for rate in (1, 5):
        helpers.RATE = rate
        monkeypatch.setenv("CACHED_RATE", str(rate))
        for task in (helpers.scale, names["attribute"], names["variable"]):
            if hasattr(cluster, "home") and rate == 5 and task is not names["variable"]:
                with pytest.raises(af.AgentflowError, match="RATE` has another value in your program"):
                    cluster.submit(task, 2).result(timeout=120)
                continue
            run = cluster.submit(task, 2)
            is_right = run.result(timeout=120) == 2 * rate
            assert is_right or rate == 5
            assert ("stored" in run.explain(task.__name__).causes) == is_right


def check_another_program(cluster, book):
    """A client without a cache reads a cached run, and reuses a run as soon as it has attached it."""
    cached = [cluster.submit(bytes, 100_000).wait().id for _ in range(2)][-1]
    with af.Cluster(masters=1, workers=1, home=cluster.home.folder) as other:
        assert other.submit(len, other.attach(cached)).result(timeout=120) == 100_000
        # The task names no file: one that it wrote within a millisecond of the run's end might count as edited.
        source = "def task(): return 0\nflow = af.Workflow()\nflow.add(task)"
        first = other.submit(book.restart(source)["flow"]).wait(120).id
    with af.Cluster(masters=1, workers=1, home=cluster.home.folder) as other:
        again = other.submit(book.restart(source)["flow"], reuse=other.attach(first))
        assert again.result(timeout=120) == 0
        assert again.frames.attempts().empty


def test_a_task_shares_the_results_of_memoized_calls_and_follows_their_files(cluster, tmp_path):
    check_memoized_calls_in_tasks(cluster, tmp_path)
