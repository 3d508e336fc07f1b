"""`apply`, `grid` and `run.table()`."""

import dataclasses
import functools
import itertools
import sys
import threading
import weakref

import numpy as np
import pandas as pd
import pytest
from cached import observing
from hypothesis import given, settings
from hypothesis import strategies as st
from pandas.testing import assert_frame_equal, assert_series_equal
from polling import SOON, until, until_collected

import agentflow as af
from agentflow.observe.tables.tidy import tidy_table

CHUNKS = pytest.mark.parametrize("chunksize", [None, 2])


def table_of(cluster, fn, rows, **options):
    return cluster.apply(fn, rows, **options).wait(SOON).table()


def cells(column):
    return [None if each is pd.NA or each != each else each for each in column.tolist()]


# --- Arguments ----------------------------------------------------------------------------------------------


def test_parameters_get_columns_index_levels_keywords_and_defaults(sim):
    def call(a, /, b, city, scale, c=0, d=4, *, e):
        return a, b, city, scale, c, d, e

    rows = pd.DataFrame(
        {"e": [5], "c": [3], "b": [2.5], "a": [1], "unused": [9]}, pd.Index(["Oslo"], name="city")
    )
    (result,) = sim.apply(call, rows, scale=10).result()
    assert result == (1, 2.5, "Oslo", 10, 3, 4, 5)
    assert type(result[0]) is int, "a row of DataFrame.apply would have made it a float"


@CHUNKS
def test_a_function_with_kwargs_gets_all_other_columns(sim, chunksize):
    rows = pd.DataFrame({"a": [1], "two words": [2], "retries": [3], "rest": [4]})
    run = sim.apply(lambda a, **rest: rest, rows, unit="m", chunksize=chunksize)
    assert run.result() == [{"two words": 2, "retries": 3, "rest": 4, "unit": "m"}]


@CHUNKS
def test_a_column_may_have_the_name_of_an_option(sim, chunksize):
    def call(id, name, timeout, cache, keep, group="none"):  # noqa: A002
        return id, name, timeout, cache, keep, group

    rows = af.grid(id=[1], name=["x"], timeout=[2], cache=["mine"], keep=[3])
    run = sim.apply(call, rows, timeout=30, cache=False, id="own", keep=True, chunksize=chunksize)
    assert run.result() == [(1, "x", 2, "mine", 3, "none")]
    assert (run.flow.tasks["own[0]"].timeout_secs, run.flow.tasks["own[0]"].cache) == (30, False)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("chunksize", [None, 2])
def test_a_rate_limit_holds_for_a_function_that_takes_the_whole_row(sim, chunksize):
    began = sim.now
    run = sim.apply(lambda **row: row, af.grid(n=[1, 2]), rate_limit="1/min", chunksize=chunksize)
    assert run.result() == [{"n": 1}, {"n": 2}]
    assert sim.now - began > 60


def test_an_option_never_takes_an_argument_away_from_the_function(sim):
    rows = af.grid(a=[1])
    assert sim.apply(lambda a, chunksize, cache: (chunksize, cache), rows, chunksize=7, cache=8).result() == [
        (7, 8)
    ]
    with pytest.raises(af.InvalidConfig, match=r"kwargs=\{'timeout': 5\}"):
        sim.apply(lambda a, timeout: timeout, rows, timeout=5)
    assert sim.apply(lambda a, timeout: timeout, rows, kwargs={"timeout": 5}, timeout=60).result() == [5]


@pytest.mark.parametrize(
    ("fn", "rows", "options", "message"),
    [
        (lambda widht: 0, {"width": [1]}, {}, "no such column; did you mean 'width'"),
        (lambda a, b: 0, {"a": []}, {}, "add the column, or pass b="),
        (lambda a: 0, {"a": [1]}, {"a": 2}, "both a column and a keyword"),
        (lambda a: 0, {"a": [1]}, {"retrys": 2}, "did you mean retries="),
        (lambda a: 0, {"a": []}, {"retries": -1}, "retries"),
        (lambda a: 0, {"a": [1]}, {"chunksize": 0}, "chunksize must be"),
        (lambda a: 0, pd.DataFrame([[1, 2]], columns=["a", "a"]), {}, "several columns called 'a'"),
        (lambda **row: 0, pd.DataFrame([[1]]), {}, "not a string"),
        (lambda a: 0, [1, 2], {}, "needs a pandas DataFrame"),
        (lambda a: 0, {"a": [1], "b": [1, 2]}, {}, "not a table"),
        (pd.DataFrame({"a": [1]}), abs, {}, "the function first"),
    ],
)
def test_a_call_that_cannot_work_is_refused_before_anything_runs(fn, rows, options, message):
    sim = af.Simulation(masters=1, workers=1)
    with pytest.raises(af.InvalidConfig, match=message):
        sim.apply(fn, rows, **options)
    assert not sim.runs


def test_coroutines_partials_decorators_and_the_results_of_other_runs_work(sim):
    async def add(a, b):
        return a + b

    rows = [{"a": 1}, {"a": 2}]
    assert sim.apply(functools.partial(add, b=10), rows).result() == [11, 12]
    assert sim.apply(
        functools.wraps(add)(lambda *args, **kwargs: add(*args, **kwargs)), rows, b=1
    ).result() == [2, 3]
    assert table_of(sim, add, rows, b=sim.submit(pow, 10, 2)).result.tolist() == [101, 102]


def test_map_still_takes_the_column_names_of_a_dataframe(sim):
    assert sim.map(str.upper, af.grid(a=[1], b=[2])).result() == ["A", "B"]


def test_reuse_computes_only_the_rows_that_changed(sim):
    run = sim.apply(pow, af.grid(base=[2, 3], exp=[2])).wait()
    again = sim.apply(pow, af.grid(base=[2, 4], exp=[2]), reuse=run)
    assert again.result() == [4, 16]
    assert again.frames.attempts().task.tolist() == ["pow[1]"]


def test_reuse_computes_a_row_whose_cell_was_changed_in_place(sim):
    observing(sim)
    rows = pd.DataFrame({"values": [[1], [2]]})
    run = sim.apply(sum, rows["values"]).wait()
    rows["values"][1].append(5)
    assert sim.apply(sum, rows["values"], reuse=run).result() == [1, 7]


# --- grid ---------------------------------------------------------------------------------------------------


def test_a_grid_has_every_combination_with_the_values_as_they_were_given(sim):
    values = {"depth": [None, 3], "share": [1, 0.5], "layers": [(8,), (8, 8)], "seed": range(3)}
    found = sim.apply(lambda **row: repr(tuple(row.values())), af.grid(**values)).result()
    assert found == list(map(repr, itertools.product(*values.values())))


def test_a_grid_keeps_dtypes_and_may_be_empty():
    kinds = pd.Categorical(["b", "a"], categories=["b", "a", "c"])
    days = pd.date_range("2024-01-01", periods=2, tz="Asia/Tokyo")
    rows = af.grid(
        kind=kinds, day=days, x=np.ones(2, "float32"), n=iter([1]), values=pd.Series([7], ["label"])
    )
    assert rows.dtypes.tolist() == [kinds.dtype, days.dtype, "float32", "int64", "int64"]
    assert rows.index.equals(pd.RangeIndex(8))
    assert af.grid(a=[1, 2], b=[]).shape == (0, 2)


@pytest.mark.parametrize(
    ("values", "message"),
    [({}, "needs the values"), ({"a": "text"}, r"a=\[...\]"), (dict.fromkeys("abc", range(999)), "at most")],
)
def test_a_grid_refuses_what_is_not_a_list_and_too_many_rows(values, message):
    with pytest.raises(af.InvalidConfig, match=message):
        af.grid(**values)


# --- The table ----------------------------------------------------------------------------------------------

COLUMNS = {
    "int64": st.integers(-(2**62), 2**62),
    "float64": st.floats(),
    "bool": st.booleans(),
    "Int64": st.none() | st.integers(-5, 5),
    "string": st.none() | st.text("ab", max_size=2),
    "category": st.sampled_from(["x", "y"]),
    "datetime64[us, Europe/Berlin]": st.integers(0, 99).map(
        lambda day: pd.Timestamp(day, unit="D", tz="UTC")
    ),
}


@st.composite
def frames(draw):
    count = draw(st.integers(1, 5))

    def column(dtype):
        return pd.Series(draw(st.lists(COLUMNS[dtype], min_size=count, max_size=count))).astype(dtype)

    frame = pd.DataFrame({name: column(draw(st.sampled_from(list(COLUMNS)))) for name in "ab"})
    levels = draw(
        st.lists(st.sampled_from(["int64", "category", "datetime64[us, Europe/Berlin]"]), max_size=2)
    )
    frame["n"] = draw(st.lists(st.integers(0, 3), min_size=count, max_size=count))
    return frame.set_index([column(each) for each in levels]) if levels else frame


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(frames(), st.sampled_from([None, 1, 3]), st.sampled_from([dict, pd.Series]))
def test_the_table_agrees_with_dataframe_apply(rows, chunksize, kind):
    def call(a, b, n):
        return kind({"text": f"{a!r} {b!r}", "share": 6 // n, "half": n / 2})

    table = table_of(af.Simulation(masters=1, workers=1), call, rows, chunksize=chunksize)
    assert_frame_equal(table[list(rows)], rows)
    assert table.columns[-1] == "error"
    is_good = (rows.n > 0).to_numpy()
    assert table.error.isna().tolist() == is_good.tolist()
    if is_good.any():
        # As objects, because a row of `DataFrame.apply` has one dtype for all its values.
        expected = (
            rows[is_good].astype(object).apply(lambda row: dict(call(**row)), axis=1, result_type="expand")
        )
        assert_frame_equal(table[is_good][list(expected)], expected, check_dtype=False)
        assert table.share.dtype == ("int64" if is_good.all() else "Int64")
        assert table[~is_good][list(expected)].isna().all(axis=None)


@pytest.mark.ci_cases(2)
@CHUNKS
def test_a_failed_row_loses_no_other(everywhere, chunksize):
    def invert(n):
        return {"inverse": 1 / n, "big": 2**60 + n}

    run = everywhere.apply(invert, af.grid(n=[0, 1, 2, 4, 0, 0]), chunksize=chunksize).wait(SOON)
    table = run.table()
    assert cells(table.inverse) == [None, 1, 0.5, 0.25, None, None]
    assert cells(table.big) == [None, 2**60 + 1, 2**60 + 2, 2**60 + 4, None, None]
    assert table.error.dropna().to_dict() == dict.fromkeys([0, 4, 5], "ZeroDivisionError: division by zero")
    assert not run.ok


def test_a_failed_row_of_a_chunk_loses_no_other_in_a_worker_process():
    with af.Cluster(masters=1, workers=1, max_tasks=1, executor="processes") as cluster:
        table = table_of(cluster, lambda n: 6 // n, af.grid(n=[2, 0, 3]), chunksize=3)
    assert (cells(table.result), table.error.notna().tolist()) == ([3, None, 2], [False, True, False])


def test_a_row_that_exits_loses_no_other_of_its_chunk(sim):
    table = sim.apply(lambda n: n or sys.exit(2), af.grid(n=[0, 5]), chunksize=2).wait().table()
    assert (table.error[0], table.result[1]) == ("SystemExit: 2", 5)


def test_chunks_that_raise_the_same_exception_object_keep_their_own_results(sim):
    @dataclasses.dataclass
    class Odd(Exception):
        reason: str

    error = Odd("odd")

    def call(n):
        if n % 2:
            raise error
        return n

    run = sim.apply(call, af.grid(n=range(4)), chunksize=2).wait()
    assert cells(run.table().result) == [0, None, 2, None]
    with pytest.raises(af.TaskFailed) as caught:
        run.result("call[1]")
    assert caught.value.__cause__ == error
    assert "It failed in call(n=3)." in caught.value.__notes__


@CHUNKS
def test_retrying_fills_in_the_failed_rows(sim, chunksize):
    known = {1: "one"}
    run = sim.apply(lambda n: known[n], af.grid(n=[1, 2]), chunksize=chunksize).wait()
    assert cells(run.table().error) == [None, "KeyError: 2"]
    known[2] = "two"
    table = run.retry().wait().table()
    assert (cells(table.result), cells(table.error)) == (["one", "two"], [None, None])


@CHUNKS
def test_a_row_that_skips_itself_loses_no_other(sim, chunksize):
    def call(n):
        if not n:
            raise af.TaskSkipped("nothing to do")
        return n

    table = table_of(sim, call, af.grid(n=[0, 1]), chunksize=chunksize)
    assert cells(table.result) == [None, 1]
    assert table.error[0].startswith("TaskSkipped: ")


def test_the_table_of_a_run_in_progress_has_the_finished_rows(fresh, gate):
    run = fresh.apply(lambda n: n if n != 2 else gate.passed(), af.grid(n=[1, 2, 3]))
    until(lambda: run.counts["COMPLETED"] == 2)
    table = run.table()
    assert (cells(table.result), table.result.dtype, cells(table.error)) == (
        [1, None, 3],
        "Int64",
        [None] * 3,
    )
    run.cancel()
    gate.open()
    assert run.wait(SOON).table().error[1].startswith("TaskCancelled: ")


def test_the_table_does_not_advance_a_simulation_and_survives_closing(sim):
    run, now = sim.apply(lambda x: x, af.grid(x=[-1]), group="nobody"), sim.now
    assert not run.done
    assert (list(run.table()), sim.now) == (["x", "result", "error"], now)
    with af.Cluster(masters=1, workers=0) as cluster:
        run = cluster.apply(lambda x: x, af.grid(x=[-1]))
        cluster.close()
    assert run.table().error[0].startswith("Closed: ")


@pytest.mark.ci_cases(1)
@CHUNKS
def test_another_program_gets_the_same_table(at_home, chunksize):
    rows = pd.DataFrame({"n": [1, 0], "kind": pd.Categorical(["a", "b"])}, pd.Index([7, 7], name="key"))
    applied = at_home.apply(lambda n: 1 // n, rows, chunksize=chunksize).wait(SOON)
    mapped = at_home.map(lambda n: 1 // n, [1, 0, 1], chunksize=chunksize).wait(SOON)
    with af.Cluster(home=at_home.home) as other:
        assert other is not at_home
        for run in (applied, mapped):
            assert_frame_equal(other.attach(run.id).wait(SOON).table(), run.table())


def test_a_column_that_cannot_be_pickled_is_named_at_a_home(at_home):
    with pytest.raises(af.Unpicklable, match="guard"):
        at_home.apply(lambda n: n, {"n": [1], "guard": [threading.Lock()]})


@pytest.mark.ci_cases(3)
@CHUNKS
@pytest.mark.parametrize("way", ["row", "columns", "series", "groups"])
def test_a_cell_that_is_also_in_a_keyword_is_the_same_object_there(sim, way, chunksize):
    class Node:
        pass

    nodes = [Node() for _ in range(3)]
    frame = pd.DataFrame({"node": nodes})
    fn, rows = {
        "row": (lambda row, known: row["node"] in known, frame),
        "columns": (lambda node, known: node in known, frame),
        "series": (lambda value, known: value in known, frame.node),
        "groups": (lambda group, known: group.iloc[0] in known, frame.node.groupby(level=0)),
    }[way]
    assert sim.apply(fn, rows, known=set(nodes[1:]), chunksize=chunksize).result() == [False, True, True]


@CHUNKS
def test_later_changes_to_the_rows_or_to_a_table_do_not_matter(sim, chunksize):
    numbers = np.array([1, 2])
    rows = pd.DataFrame({"n": numbers, "seen": [[], []]}, copy=False)
    run = sim.apply(lambda n, seen: seen.append(n) or seen, rows, chunksize=chunksize)
    numbers[0] = 9
    rows.seen[1].append(9)
    for _ in range(2):
        table = run.wait().table()
        assert table.drop(columns="error").to_dict("list") == {
            "n": [1, 2],
            "seen": [[], []],
            "result": [[1], [2]],
        }
        table.seen[0].append(8)
        table.result[0].append(8)
        table.loc[1, "n"] = 8


@CHUNKS
def test_no_rows_give_an_empty_table_with_the_same_dtypes(sim, chunksize):
    rows = pd.DataFrame({"x": [1]}, pd.to_datetime(["2024-01-01"]))[:0]
    run = sim.apply(lambda x: x, rows, chunksize=chunksize)
    assert run.result() == []
    assert list(run.table()) == ["x", "result", "error"]
    assert_frame_equal(run.table()[["x"]], rows)


def test_the_rows_of_a_dropped_run_are_freed():
    with af.Cluster(masters=1, workers=1, keep_bytes=0) as cluster:
        run = cluster.apply(lambda x: x, {"x": [1], "text": ["long" * 10_000]}).wait(SOON)
        kept = weakref.ref(run.flow.rows["lambda"])
        del run
        cluster.submit(int).wait(SOON)  # workers cache the calls of the latest run
        until_collected(kept)


def test_a_map_has_its_items_under_the_names_of_the_parameters(sim):
    items = [[1], [2, 3]]
    run = sim.map(lambda numbers, scale: sum(numbers) * scale, items, scale=2)
    items[0].append(5)
    assert run.wait().table().drop(columns="error").to_dict("list") == {
        "numbers": [[1], [2, 3]],
        "result": [2, 10],
    }
    assert list(sim.map(max, [[1]]).wait().table()) == ["item", "result", "error"]
    table = sim.map(pow, [2, 0, 3], [2, -1, 2], chunksize=2).wait().table()
    assert (cells(table.base), cells(table.exp), cells(table.result)) == (
        [2, 0, 3],
        [2, -1, 2],
        [None, None, 9],
    )
    assert table.error[0].endswith("(its chunk failed at item 1)")


def test_a_workflow_has_a_row_per_task_and_each_of_its_maps_a_table(sim):
    flow = af.Workflow("words")
    words = flow.add(str.split, "1 two", id="words")
    numbers = flow.map(lambda word: int(word), words, id="numbers")
    flow.add(sum, numbers, id="total")
    run = sim.submit(flow)
    assert not run.done
    assert run.table(numbers).empty
    table = run.wait().table()
    assert (table.index.name, table.index.tolist()) == (
        "task",
        ["words", "numbers", "total", "numbers[0]", "numbers[1]"],
    )
    assert (table.result["words"], table.error["total"][:14]) == (["1", "two"], "UpstreamFailed")
    table = run.table(numbers)
    assert (cells(table.word), cells(table.result), table.error[1][:10]) == (
        ["1", "two"],
        [1, None],
        "ValueError",
    )
    assert sim.submit(pow, 2, exp=3).wait().table().loc["pow"].tolist()[:3] == [2, 3, 8]
    with pytest.raises(af.NoSuchTask):
        run.table("nothing")


def test_no_name_occurs_twice():
    inputs = pd.DataFrame({"a": [1], "error": [2], "result": [3]}, pd.Index([4], name="key"))
    table = tidy_table(inputs, [{"a": 5, "a_result": 6, "error": 7, "key": 8, 0: 9}], ["bad"])
    names = [
        "a",
        "error_input",
        "result",
        "a_result_result",
        "a_result",
        "error_result",
        "key_result",
        0,
        "error",
    ]
    assert table.iloc[0].to_dict() == dict(zip(names, [1, 2, 3, 5, 6, 7, 8, 9, "bad"], strict=True))
    assert list(tidy_table(inputs, [0], [None]))[-2:] == ["result_result", "error"]


@pytest.mark.parametrize(
    ("value", "dtype"),
    [
        (2**62 + 1, "Int64"),
        (np.uint8(1), "UInt8"),
        (True, "boolean"),
        (0.5, "float64"),
        (pd.Timestamp("2024-01-01", tz="Asia/Tokyo").as_unit("ns"), "datetime64[ns, Asia/Tokyo]"),
        (10**400, object),
        ([1, 2], object),
        (np.zeros((2, 2)), object),
        (pd.DataFrame({"a": [1]}), object),
        (pd.Series([1, 2], ["twice", "twice"]), object),
    ],
    ids=lambda each: type(each).__name__,
)
def test_a_gap_does_not_change_the_other_results(value, dtype):
    column = tidy_table(pd.DataFrame(index=range(3)), [value, None, value], [None] * 3).result
    assert column.dtype == dtype
    assert column.isna().tolist() == [False, True, False]
    assert column[2] is value or column[2] == value


def test_results_with_keys_of_their_own_are_not_spread_into_a_square():
    results = [{n: n} for n in range(2000)]
    table = tidy_table(pd.DataFrame(index=range(2000)), results, [None] * 2000)
    assert_series_equal(table.result, pd.Series(results, name="result"))
