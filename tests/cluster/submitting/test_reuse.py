"""`reuse=` on clusters: it returns what computing again would, and says why it computes again."""

import decimal
import sqlite3
import types
from collections import Counter
from contextlib import closing
from functools import partial
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from cached import Notebook, observing
from hypothesis import given, settings
from hypothesis import strategies as st
from polling import SOON

import agentflow as af
from agentflow.execution.cache.unchanged import ComputedAgain


def computed(run):
    return list(run.wait(SOON).frames.attempts()["task"])


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("rows", [pytest.param(3, marks=pytest.mark.slow), 1_200_000])
def test_a_method_of_a_table_is_reused_for_an_equal_table_only(anywhere, rows):
    observing(anywhere)

    def table(value):
        return pd.Series(np.full(rows, value))

    first = anywhere.submit(table(1).sum).wait(SOON)
    assert computed(anywhere.submit(table(1).sum, reuse=first)) == []
    assert anywhere.submit(table(2).sum, reuse=first).result(timeout=SOON) == 2 * rows


def test_a_large_array_in_a_file_is_hashed_from_the_first_reuse_on(sim, tmp_path):
    values = np.memmap(tmp_path / "values", mode="w+", shape=100_000)
    first = sim.submit(np.sum, values).wait()
    values[0] = 1
    with pytest.warns(ComputedAgain, match="an array in a file is shared .* reuse this run next time"):
        second = sim.submit(np.sum, values, reuse=first)
    assert second.result() == 1
    assert computed(sim.submit(np.sum, values, reuse=second)) == []
    values[0] = 2
    assert sim.submit(np.sum, values, reuse=second).result() == 2


def test_a_large_global_is_hashed_from_the_first_reuse_on(sim):
    values = np.ones(100_000)

    def total():
        return values.sum()

    first = sim.submit(total).wait()
    with pytest.warns(ComputedAgain, match=r"'values' \(a ndarray\), which total\(\) reads, .* too large"):
        second = sim.submit(total, reuse=first).wait()
    assert computed(sim.submit(total, reuse=second)) == []


@pytest.mark.ci_cases(1)
def test_other_settings_of_a_library_are_a_reason_to_compute_again(anywhere):
    def third():
        return str(decimal.Decimal(1) / 3)

    with decimal.localcontext(prec=2):
        first = anywhere.submit(third).wait(SOON)
        assert computed(anywhere.submit(third, reuse=first)) == []
    with decimal.localcontext(prec=3), pytest.warns(ComputedAgain, match=r"settings \(decimal context\)"):
        again = anywhere.submit(third, reuse=first)
    assert again.result(timeout=SOON) == "0.333"


def test_a_value_from_a_retry_with_other_globals_is_not_reused(sim):
    config = types.SimpleNamespace(rate=1)

    def rate():
        return config.rate

    run = sim.submit(rate).wait()
    assert computed(sim.submit(rate, reuse=run.retry(failed_only=False).wait())) == []
    config.rate = 2
    assert run.retry(failed_only=False).result() == 2
    config.rate = 1
    assert sim.submit(rate, reuse=run).result() == 1


def test_a_task_after_one_with_another_trigger_rule_is_computed_again(sim):
    def flow(when):
        made = af.Workflow("rules")
        size = made.add(abs, made.add(int, "-1"), when=when)
        made.add(isinstance, size, int, when="all_done")
        return made

    first = sim.submit(flow("one_failed"))
    assert first.result() is False
    assert sim.submit(flow("all_success"), reuse=first).result() is True


def test_a_task_that_was_added_to_a_submitted_workflow_is_computed_though_it_equals_another(sim):
    flow = af.Workflow("grows")
    flow.add(sum, [1], id="first")
    run = sim.submit(flow).wait()
    flow.add(sum, [1], id="second")
    assert computed(sim.submit(flow, reuse=run)) == ["second"]


@pytest.mark.parametrize("marks", [bytes(16), {"pow": bytes(16), "format": bytes(16)}])
def test_a_run_with_marks_in_the_first_format_is_computed_again(sim, marks):
    first = sim.submit(pow, 2, 3).wait()
    first.marks = marks
    with pytest.warns(ComputedAgain, match="no fingerprints that this version"):
        assert computed(sim.submit(pow, 2, 3, reuse=first)) == ["pow"]


@pytest.mark.slow
def test_a_run_of_another_client_is_reused_as_soon_as_it_is_attached(at_home):
    def submit(cluster, reuse=None):
        return cluster.map(np.sum, [[1], np.ones(1_200_000), pd.Series(["a"] * 9000)], reuse=reuse)

    first = submit(at_home).wait(SOON)
    with af.Cluster(home=at_home.home) as other:
        attached = other.attach(first.id)
        assert attached.done
        assert submit(other, attached).wait(SOON).values_made() == first.values_made()


@given(*[st.lists(st.integers(0, 3), min_size=1, max_size=5)] * 2)
@settings(max_examples=20, derandomize=True, deadline=None)
def test_only_new_items_and_their_dependents_are_computed_wherever_they_stand(old, new):
    def flow(items):
        made = af.Workflow("chains")
        made.map(lambda x, extra: [x, *extra], made.map(str, items), extra=[1])
        return made

    sim = af.Simulation(masters=1, workers=1)
    again = sim.submit(flow(new), reuse=sim.submit(flow(old)).wait())
    assert again.result() == [[str(each), 1] for each in new]
    assert len(computed(again)) == 2 * (Counter(new) - Counter(old)).total()


def test_inputs_that_changed_places_are_a_reason_to_compute_again(sim):
    def flow(first, second):
        made = af.Workflow("power")
        made.add(pow, made.add(abs, first, id="a"), made.add(abs, second, id="b"))
        return made

    again = sim.submit(flow(3, 2), reuse=sim.submit(flow(2, 3)).wait())
    assert (again.result(), computed(again)) == (9, ["pow"])


@pytest.mark.parametrize("way", ["argument", "variable", "built name", "pattern"])
def test_a_task_that_read_an_edited_file_is_computed_again(sim, tmp_path, way):
    observing(sim)
    (file := tmp_path / "sales.csv").write_text("old")
    call = {
        "argument": (Path.read_text, file),
        "variable": (lambda: file.read_text(),),
        "built name": (lambda name: Path(f"{tmp_path}/{name}.csv").read_text(), "sales"),
        "pattern": (lambda: next(tmp_path.glob("*.csv")).read_text(),),
    }[way]
    first = sim.submit(*call).wait()
    assert computed(sim.submit(*call, reuse=first)) == []
    file.write_text("new")
    assert sim.submit(*call, reuse=first).result() == "new"


USES = """
    import sqlite3, numpy as np, pandas as pd
    from contextlib import closing
    from pathlib import Path
    def read(name): called(name); return Path(f"{FOLDER}/{name}.txt").read_text()
    def query():
        called("query")
        with closing(sqlite3.connect(f"file:{FOLDER}/sales" + ".db", uri=True)) as connection:
            return connection.execute("pragma user_version").fetchone()[0]
    def export(): called("export"); Path(FOLDER, "rep" + "ort").write_text("done"); return 1
    def large(): return np.full(300_000, int(read("large")))
    def plan():
        inner = af.Workflow()
        inner.add(read, "inner")
        return inner
    flow = af.Workflow()
    for fn in (query, export, plan): flow.add(fn)
    flow.add(np.max, flow.add(large), id="max")
    flow.map(read, flow.add(list, "ab"), id="items")
"""


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["threads", "processes", "home"])
def test_each_reuse_in_a_row_sees_the_files_that_the_first_run_used(tmp_path, kind):
    def set_version(number):
        with closing(sqlite3.connect(tmp_path / "sales.db")) as connection:
            connection.execute(f"pragma user_version = {number}")

    edits = {name: partial((tmp_path / f"{name}.txt").write_text, "2") for name in ("a", "large", "inner")}
    edits |= {"query": partial(set_version, 2), "export": (tmp_path / "report").unlink}
    for name in ("a", "b", "large", "inner"):
        (tmp_path / f"{name}.txt").write_text("1")
    set_version(1)
    book = Notebook(tmp_path)
    cluster = book.cluster(
        cache=None, max_tasks=1, **({"home": tmp_path / "h"} if kind == "home" else {"executor": kind})
    )
    try:
        run = observing(cluster).submit(book.restart(USES)["flow"]).wait(SOON)
        assert book.calls() == sorted([*edits, "b"])
        for name, edit in edits.items():
            edit()
            run = cluster.submit(book.restart(USES)["flow"], reuse=run).wait(SOON)
            assert book.calls() == [name]
        assert list(map(run.result, ("query", "plan", "max", "items"))) == [2, "2", 2, ["2", "1"]]
    finally:
        cluster.shutdown()


def test_a_run_whose_record_of_files_is_gone_keeps_only_the_tasks_that_use_none(sim, tmp_path):
    def flow():
        made = af.Workflow()
        made.add(lambda: tmp_path.exists(), id="looks")
        made.add(abs, -1)
        return made

    first = sim.submit(flow()).wait()
    for each in (first.key, *first.values_made().values()):  # as after a restore, or an upgrade
        sim._backend.calls.objects.delete(("facts", each))
    with pytest.warns(ComputedAgain, match="no record of them"):
        assert computed(sim.submit(flow(), reuse=first)) == ["looks"]


def test_code_that_only_computes_is_not_observed(sim):
    observing(sim)

    def is_observed(*call):
        return ("facts", sim.submit(*call).key) in sim._backend.calls.objects

    assert not is_observed(lambda row: sorted(map(str.upper, row)), {"x": [1]})
    assert is_observed(lambda table: table.to_csv(), pd.DataFrame())
    assert is_observed(pd.read_csv, "absent")
    assert is_observed(lambda: st.integers)  # a package that is not known


def test_with_a_cache_reuse_sees_every_file_that_a_task_read(tmp_path):
    def read(year):
        return Path(f"{tmp_path}/{year}.csv").read_text()

    (tmp_path / "2020.csv").write_text("old")
    with af.Cluster(masters=1, workers=1, cache=tmp_path / "cache") as cluster:
        first = cluster.submit(read, 2020).wait(SOON)
        (tmp_path / "2020.csv").write_text("newer")
        assert cluster.submit(read, 2020, reuse=first).result(timeout=SOON) == "newer"


DYNAMIC = """
    ITEMS = [1, 2, 2]
    FACTOR = 10
    def scale(x, by): called(x); return [x * by]
    def join(parts): called("join"); return sum(parts, [])
    flow = af.Workflow("dynamic")
    flow.add(join, flow.map(scale, flow.add(list, ITEMS), by=flow.add(abs, FACTOR)))
"""


def check_dynamic_map(cluster, book):
    first = cluster.submit(book.restart(DYNAMIC)["flow"]).wait(SOON)
    everything = book.calls()
    for edits, result, calls in [
        ({}, [10, 20, 20], []),
        ({"ITEMS": "ITEMS = [0, 2, 1, 1]"}, [0, 20, 10, 10], ["0", "1", "join"]),
        ({"FACTOR": "FACTOR = 2"}, [2, 4, 4], everything),
        ({"scale": "def scale(x, by): called(x); return [x]"}, [1, 2, 2], everything),
    ]:
        run = cluster.submit(book.restart(DYNAMIC, **edits)["flow"], reuse=first).wait(SOON)
        assert (run.ok, run.result(), book.calls()) == (True, result, calls)
    cluster.submit(book.restart(DYNAMIC)["flow"], reuse=first).wait(SOON).retry(failed_only=False).wait(SOON)
    assert book.calls() == everything


@pytest.mark.ci_cases(1)
def test_a_dynamic_map_calls_its_function_only_for_new_items(anywhere, tmp_path):
    check_dynamic_map(anywhere, Notebook(tmp_path))


@pytest.mark.slow
def test_a_dynamic_map_on_processes_calls_its_function_only_for_new_items(tmp_path):
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as cluster:
        check_dynamic_map(observing(cluster), Notebook(tmp_path))
