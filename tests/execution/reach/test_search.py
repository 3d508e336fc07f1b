"""A submission examines each function once, and keeps nothing of that."""

import sys
import weakref
from collections import Counter

import pytest
from polling import SOON

import agentflow as af
from agentflow.execution.reach.search import Search, accesses_of
from agentflow.introspection.reach import parts_of

CELL = """
import helpers
RATE = 2
class Shop:
    def price(self, x): return self.tax(x) + x
    def tax(self, x): return rounded(RATE * x)
    def close(self): return farewell()
def rounded(x): return helpers.clean(x)
def farewell(): return "bye"
def work(x): return Shop().price(x)
"""


@pytest.fixture
def cell(tmp_path, monkeypatch):
    (tmp_path / "searched_helpers.py").write_text("DIGITS = 1\ndef clean(x): return round(x, DIGITS)")
    monkeypatch.syspath_prepend(tmp_path)
    namespace = {"__name__": "__main__"}
    exec(CELL.replace("helpers", "searched_helpers"), namespace)
    yield namespace
    del sys.modules["searched_helpers"]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("executor", ["threads", "processes", "auto"])
def test_a_map_examines_a_helper_once(cell, executor):
    examined = Counter()
    parameters = {parts_of.__code__: "value", accesses_of.__code__: "fn"}

    def count(frame, event, _):
        code = frame.f_code
        if event == "call" and code in parameters and frame.f_locals[parameters[code]] is cell["rounded"]:
            examined[code.co_name] += 1

    with af.Cluster(executor=executor) as cluster:
        sys.setprofile(count)
        try:
            run = cluster.map(cell["work"], range(3))
        finally:
            sys.setprofile(None)
        assert run.result(timeout=SOON) == [0, 3, 6]
    assert examined == {"parts_of": 1, "accesses_of": 1}


def test_what_only_an_unnamed_method_uses_is_reached_but_not_called(cell):
    search = Search()
    reached, called = search.reached([cell["work"]]), search.called([cell["work"]])
    assert [fn.__name__ for fn in called.functions] == ["work", "price", "tax", "rounded", "clean"]
    assert [fn.__name__ for fn in reached.functions if fn not in called.functions] == ["close", "farewell"]


def test_an_unfinished_run_on_processes_does_not_keep_the_old_value_of_a_variable(gate):
    namespace = {"__name__": "__main__", "passed": gate.passed, "rows": {1}}
    exec("def work(): return passed() and len(rows)", namespace)
    old = weakref.ref(namespace["rows"])
    with af.Cluster(executor="processes") as cluster:
        runs = [cluster.submit(namespace["work"]) for _ in range(2)]
        namespace["rows"] = {1, 2}
        is_freed = old() is None
        gate.open()
        assert [run.result(timeout=SOON) for run in runs] == [1, 1]
    assert is_freed
