"""`value is MISSING` holds in the arguments and the results of a map, wherever and however its calls run."""

import importlib
import sys

import pytest
from polling import SOON

import agentflow as af

CONSTANTS = """
    TEXT, PAIR, SENTINEL = "<no value>", ("no", "key"), object()
    NESTED = (SENTINEL, 1)
    DEFAULTS = {"name": "no name"}
    class Config: none = "<none>"
    def constants(): return [TEXT, PAIR, SENTINEL, NESTED, DEFAULTS["name"], Config.none]
"""

EXECUTORS = pytest.mark.parametrize(
    "executor", ["threads", "auto", pytest.param("processes", marks=pytest.mark.slow)]
)


def are_same(found, wanted):
    return list(map(id, found)) == list(map(id, wanted))


@pytest.mark.ci_cases(1)
@EXECUTORS
@pytest.mark.parametrize("padding", [0, 1000, 100_000], ids=["small", "alone", "in a file"])
def test_a_rare_result_has_the_programs_own_constants(notebook, threads, executor, padding):
    notebook.run(
        CONSTANTS + "\n    def row(n, padding): return n % 100 == 99 and [[0] * padding, *constants()]"
    )
    rows = threads.map(notebook.row, range(1000), padding=padding, executor=executor).result(timeout=SOON)
    assert [are_same(row[1:], notebook.constants()) for row in rows if row] == [True] * 10


@pytest.mark.ci_cases(1)
@EXECUTORS
@pytest.mark.parametrize("count", [1, 600])
def test_a_result_may_be_the_constant_itself(notebook, threads, executor, count):
    notebook.run(CONSTANTS + "\n    def pick(n): return constants()[n % 6]")
    found = threads.map(notebook.pick, range(count), executor=executor).result(timeout=SOON)
    assert are_same(found, (notebook.constants() * 100)[:count])


def test_the_results_of_a_map_in_chunks_have_them_if_all_workers_have_processes(notebook):
    notebook.run(CONSTANTS + "\n    def row(_): return constants()")
    with af.Cluster(masters=1, max_workers=1, executor="processes") as cluster:
        rows = cluster.map(notebook.row, range(4), chunksize=2).result(timeout=SOON)
    assert [are_same(row, notebook.constants()) for row in rows] == [True] * 4


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("executor", ["threads", "auto"])
def test_a_call_on_a_thread_passes_on_a_constant_that_it_does_not_name(notebook, threads, executor):
    notebook.run(CONSTANTS + "\n    def copy(row): return {'value': row['value']}")
    rows = [{"value": notebook.TEXT if n % 100 == 99 else n} for n in range(1000)]
    found = threads.map(notebook.copy, rows, executor=executor).result(timeout=SOON)
    assert sum(row["value"] is notebook.TEXT for row in found) == 10


@pytest.mark.slow
def test_the_results_of_auto_have_them_from_threads_and_from_processes(notebook, auto):
    notebook.run(CONSTANTS + "\n    def row(_): return [compute(), *constants()]")
    rows = auto.map(notebook.row, range(30)).result(timeout=SOON)
    assert {row[0] for row in rows} == {True, False}
    assert all(are_same(row[1:], notebook.constants()) for row in rows)


@EXECUTORS
def test_an_argument_that_is_also_a_global_is_one_object(notebook, threads, executor):
    notebook.run(CONSTANTS)
    notebook.run("""
        def position(value, default):
            return [value is each for each in constants()].index(True), default is TEXT, NESTED[0] is SENTINEL
    """)
    run = threads.map(notebook.position, notebook.constants(), default=notebook.TEXT, executor=executor)
    assert run.result(timeout=SOON) == [(at, True, True) for at in range(6)]


@EXECUTORS
@pytest.mark.parametrize("padding", [0, 100_000], ids=["in memory", "in a file"])
def test_a_task_finds_them_in_the_result_of_another(notebook, threads, executor, padding):
    notebook.run(CONSTANTS + f"\n    def make(): return TEXT, SENTINEL, [0] * {padding}")
    notebook.run("def has(made): return made[0] is TEXT and made[1] is SENTINEL")
    flow = af.Workflow("two steps")
    flow.add(notebook.has, flow.add(notebook.make, executor=executor), executor=executor)
    assert threads.submit(flow).result(timeout=SOON)


@pytest.mark.slow
def test_the_constants_of_an_imported_module_are_those_of_the_process(threads, tmp_path, monkeypatch):
    source = "TEXT, SENTINEL = 'no value', object()\ndef echo(x): return x is TEXT or x is SENTINEL, x"
    (tmp_path / "own_constants.py").write_text(source)
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("own_constants")
    try:
        items = [module.TEXT, module.SENTINEL]
        are_known, echoed = zip(*threads.map(module.echo, items, executor="processes").result(), strict=True)
    finally:
        del sys.modules["own_constants"]
    assert all(are_known)
    assert are_same(echoed, items)
