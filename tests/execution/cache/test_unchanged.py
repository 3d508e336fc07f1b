"""What tells code from edited code: everything that it refers to, and nothing else."""

import copy
import dataclasses
import enum
import functools
import importlib
import logging
import sys
import threading
import time
import types

import numpy as np
import pandas as pd
import pytest

import agentflow as af
from agentflow.execution.cache.unchanged import unchanged
from agentflow.execution.fingerprints.calls import code_digest
from agentflow.execution.submission.marks import marks_of

HELPERS = """
import functools, threading
import numpy as np
rate, table, log = 2, {"a": 1}, []
def tax(price): return price * 2
def even(n): return n == 0 or odd(n - 1)
def odd(n): return n != 0 and even(n - 1)
def twice(fn):
    @functools.wraps(fn)
    def call(*args): return tax(fn(*args))
    return call
class Base:
    def total(self, price): return tax(price)
class Shop(Base):
    share = 3
    @property
    def part(self): return rate
    @staticmethod
    def half(price): return price / 2
    @classmethod
    def make(cls): return cls()
shop = Shop()
"""

TASKS = {
    "helper": ("def task(x): return tax(x)", "def tax(price): return price * 3"),
    "global": ("def task(x): return x * rate", "rate = 3"),
    "in place": ("def task(x): return table['a']", "table['a'] = 2"),
    "mutual recursion": ("def task(x): return even(x)", "def odd(n): return n == 1 or even(n - 1)"),
    "comprehension": ("def task(x): return [tax(i) for i in range(x)]", "def tax(price): return price * 3"),
    "lambda inside": ("def task(x): return (lambda y: tax(y))(x)", "def tax(price): return price * 3"),
    "decorator": ("@twice\ndef task(x): return x", "def tax(price): return price * 3"),
    "cache": ("@functools.cache\ndef task(x): return tax(x)", "def tax(price): return price * 3"),
    "partial": (
        "def work(x, y): return tax(x) + y\ntask = functools.partial(work, y=1)",
        "def tax(p): return p * 3",
    ),
    "method": ("task = shop.total", "def tax(price): return price * 3"),
    "inherited": ("def task(x): return shop.total(x)", "Base.total = lambda self, price: price"),
    "class attribute": ("def task(x): return Shop.share", "Shop.share = 4"),
    "property": ("def task(x): return shop.part", "rate = 4"),
    "class method": ("task = Shop.make", "Shop.share = 4"),
    "state of an object": ("def task(x): return shop.total(x)", "shop.size = 3"),
    "default": ("def task(x, fn=tax): return fn(x)", "tax.__defaults__ = (2,)"),
    "array": ("data = np.arange(5)\ndef task(x): return data[x]", "data[0] = 9"),
}


@pytest.fixture
def notebook():
    """A module of one's own, into which cells are run."""
    module = types.ModuleType("notebook_of_mine")
    sys.modules[module.__name__] = module

    def run(source):
        exec(compile(source, "<cell>", "exec"), vars(module))
        return module

    run(HELPERS)
    yield run
    del sys.modules[module.__name__]


@pytest.mark.parametrize("what", TASKS)
def test_an_edit_of_what_code_refers_to_is_seen(notebook, what):
    source, edit = TASKS[what]
    task = notebook(source).task
    before = code_digest(task)
    assert before
    assert code_digest(task) == before
    notebook("def other(price): return 7\nunused = 5")
    assert code_digest(task) == before, "what it does not refer to does not matter"
    notebook(edit)
    assert code_digest(task) != before


def test_a_cell_that_is_run_again_as_it_was_changes_nothing(notebook):
    source = "def task(x): return shop.total(tax(x)) + rate\n"
    before = code_digest(notebook(source).task)
    assert code_digest(notebook("\n\n" + HELPERS + source).task) == before


def test_closures_count_and_what_is_only_written_does_not(notebook):
    def make(by, calls):
        def task(x):
            calls.append(x)
            return x * by

        return task

    assert code_digest(make(2, [])) == code_digest(make(2, [1, 2])) != code_digest(make(3, []))

    counted = notebook(
        "counts = {'n': 0}\ncalls = 0\ndef task(x):\n global calls\n calls += 1; counts['n'] += 1"
    ).task
    before = code_digest(counted)
    counted(1)
    assert code_digest(counted) == before
    reading = notebook("def task(x):\n log.append(x)\n return len(log)").task
    before = code_digest(reading)
    reading(1)
    assert code_digest(reading) != before


def test_a_package_that_only_tasks_import_counts_by_its_version(notebook, monkeypatch):
    source = "def task(x):\n from hypothesis import given\n import no_such_module_here"
    assert not code_digest(notebook(source).task), "nobody knows what it is"
    source = "def task(x):\n import hypothesis.extra\n return hypothesis.given(x)"
    with monkeypatch.context() as patch:
        for name in [name for name in sys.modules if name.partition(".")[0] == "hypothesis"]:
            patch.delitem(sys.modules, name)
        before = code_digest(notebook(source).task)
        assert "hypothesis" not in sys.modules
    importlib.import_module("hypothesis.extra")
    assert before == code_digest(notebook(source).task) != b""


def test_a_module_that_was_edited_and_reloaded_counts_by_what_is_used_of_it(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    path = tmp_path / "mine_to_edit.py"
    path.write_text("def tax(price):\n    return price * 2\n")
    mine = importlib.import_module("mine_to_edit")

    def task(x):
        return mine.tax(x)

    def importing(x):
        from mine_to_edit import tax

        return tax(x)

    before = [code_digest(task), code_digest(importing), code_digest(mine.tax)]
    assert all(before)
    path.write_text("def tax(price):\n    return price * 300\n")
    importlib.invalidate_caches()
    importlib.reload(mine)
    after = [code_digest(task), code_digest(importing), code_digest(mine.tax)]
    del sys.modules["mine_to_edit"]
    assert not set(before) & set(after)


def test_classes_of_every_kind_have_a_mark():
    @dataclasses.dataclass
    class Point:
        x: int = 0
        tags: list = dataclasses.field(default_factory=list)

    class Colour(enum.Enum):
        RED = 1

    log, lock = logging.getLogger("mine"), threading.Lock()

    def task():
        with lock:
            log.info("here")
        return Point(2), Colour.RED

    assert code_digest(task) == code_digest(task) != b""


def test_what_is_installed_counts_by_its_name():
    for fn in (sum, np.sum, pd.DataFrame.sum, "x".join, np.add, functools.partial(np.sum, axis=0)):
        assert code_digest(fn) == code_digest(fn) != b""
    assert code_digest(np.sum) != code_digest(np.prod)


@pytest.mark.parametrize(
    "data",
    [
        np.zeros(50_000_000),
        list(range(2_000_000)),
        pd.DataFrame({"s": ["text"] * 500_000}),
        (i for i in "ab"),
    ],
)
def test_large_or_strange_data_costs_no_time_and_counts_as_changed(data):
    began = time.process_time()
    assert code_digest(lambda: data[0]) == b""
    assert time.process_time() - began < 0.5


def test_code_that_may_read_anything_has_no_mark():
    assert code_digest(lambda name: eval(name)) == b""
    assert code_digest(lambda name: globals()[name]) == b""


# --- workflows ----------------------------------------------------------------------------------------------------------


def apply(fn, x):
    return fn(x)


def flow(fn, *args, **kwargs):
    made = af.Workflow("one")
    made.add(fn, *args, id="task", **kwargs)
    return made


def test_functions_among_the_arguments_are_code_too(notebook):
    module = notebook("def task(x): return tax(x)")
    old = flow(apply, module.task, 2)
    was = marks_of(old)
    assert list(unchanged(old, flow(apply, module.task, 2), was=was)) == ["task"]
    assert not list(unchanged(old, flow(apply, module.task, 3), was=was))
    notebook("def tax(price): return price * 3")
    assert not list(unchanged(old, flow(apply, module.task, 2), was=was))


def test_functions_deep_in_the_arguments_are_code_too(notebook):
    deep = [[[[[[notebook("def task(x): return tax(x)").task]]]]]]
    old = flow(len, deep)
    was = marks_of(old)
    assert list(unchanged(old, flow(len, deep), was=was)) == ["task"]
    notebook("def tax(price): return price * 3")
    assert not list(unchanged(old, flow(len, deep), was=was))
    assert list(unchanged(flow(len, [[[[[[1]]]]]]), flow(len, [[[[[[1]]]]]]))) == ["task"]


def test_what_copying_or_reading_leaves_behind_is_no_change():
    frame = pd.DataFrame({"x": range(3), "s": list("abc")}, index=pd.Index([3, 4, 5], name="day"))
    again = copy.deepcopy(frame)
    assert list(again["s"]) == ["a", "b", "c"]
    assert list(unchanged(flow(len, frame), flow(len, again))) == ["task"]
    for edit in ({"x": 9}, {"s": "b"}, {"t": 0}):
        assert not list(unchanged(flow(len, frame), flow(len, frame.assign(**edit))))
    assert not list(unchanged(flow(len, frame), flow(len, frame.rename_axis("hour"))))

    class Shop:
        share = 2

    before = code_digest(Shop)
    copy.deepcopy(Shop())
    assert code_digest(Shop) == before


def test_a_large_argument_is_compared_as_a_whole():
    data, other = np.zeros(1_000_000), np.zeros(1_000_000)
    assert list(unchanged(flow(np.sum, data), flow(np.sum, other))) == ["task"]
    other[-1] = 1
    assert not list(unchanged(flow(np.sum, data), flow(np.sum, other)))


def test_after_an_edited_helper_reuse_computes_anew_what_needs_it(notebook):
    module = notebook("def load(): return 10\ndef bill(x): return tax(x)")

    def bills():
        made = af.Workflow("bills")
        made.add(module.bill, made.add(module.load, id="load"), id="bill")
        return made

    with af.Cluster(masters=1, workers=1) as cluster:
        first = cluster.submit(bills())
        assert first.result(timeout=60) == 20
        notebook("def tax(price): return price * 3")
        second = cluster.submit(bills(), reuse=first)
        assert second.result(timeout=60) == 30
        assert list(second.frames.attempts()["task"]) == ["bill"], "what it loads did not change"
