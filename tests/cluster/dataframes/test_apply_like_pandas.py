"""`apply` with a function of a row, a value or a group, compared with pandas; and values that must arrive unchanged."""

import copy
import enum
import functools
import itertools
import math
import pickle
import warnings

import numpy as np
import pandas as pd
import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st
from pandas.testing import assert_frame_equal, assert_series_equal
from polling import SOON

import agentflow as af

pytestmark = [
    pytest.mark.filterwarnings("ignore:DataFrameGroupBy.apply operated on the grouping columns"),  # pandas 2
]

CHUNKS = pytest.mark.parametrize("chunksize", [None, 2])
SALES = pd.DataFrame({"shop": ["b", "a", "b"], "sold": [1, 2, 4], "price": [0.5, 1.5, 2.5]}, [30, 10, 20])
VALUES = {
    "int64": [0, 1, 2],
    "float32": [0.1, 2.0, np.nan],
    "bool": [True, False],
    "Int64": [1, 2, None],
    "object": ["x", "y", None],
    "string": ["x", "y", None],
    pd.CategoricalDtype(["z", "y", "x"]): ["x", "y", None],
    "datetime64[ns]": ["2024-01-01", "2024-01-02", None],
}


@st.composite
def frames(draw):
    count = draw(st.sampled_from([5, 3, 6, 1, 0]))

    def column(dtypes):
        dtype = draw(st.sampled_from(list(dtypes)))
        return pd.Series([draw(st.sampled_from(VALUES[dtype])) for _ in range(count)], dtype=dtype)

    frame = pd.DataFrame({"a": column(VALUES), "b": column(VALUES), "n": np.arange(count)})
    levels = [column(["int64", "bool"]) for _ in range(draw(st.integers(0, 2)))]
    return frame.set_index(levels) if levels else frame


def applied(fn, rows, **options):
    run = af.Simulation(masters=1, workers=1).apply(fn, rows, **options)
    run.result()
    return run.table().drop(columns="error")


# --- Rows and values ----------------------------------------------------------------------------------------


@pytest.mark.slow
@settings(max_examples=40, deadline=None, derandomize=True)
@given(frames(), st.sampled_from([["a"], ["a", "n"], ["a", "b", "n"]]), st.sampled_from([None, 2]))
def test_a_function_gets_the_rows_that_pandas_gives_it(frame, columns, chunksize):
    def describe(row):
        label, values = row.name, repr((row.a, row[columns[-1]], row.dtype, row.to_dict(), row.a))
        return f"{values} {np.ravel([label, row.name])}"

    frame = frame[columns]
    table = applied(describe, frame, axis=1, chunksize=chunksize)
    assert_frame_equal(table[columns], frame)
    assert table.result.tolist() == frame.apply(describe, axis=1, result_type="reduce").tolist()


@settings(max_examples=15, deadline=None, derandomize=True)
@given(frames())
def test_a_function_gets_the_values_of_a_series(frame):
    expected = frame.a.astype(object).apply(repr)
    assert_series_equal(applied(repr, frame.a).result, expected, check_names=False, check_dtype=False)


def changed(row):
    row.sold = 7
    row["new"] = row.sold + 1
    return row


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    "fn",
    [
        changed,
        np.log,
        sorted,
        copy.deepcopy,
        lambda row: row,
        lambda row: [row],
        lambda row: 2 * row + row,
        lambda row: (row.size, row["size"], len(row), "sold" in row, isinstance(row, pd.Series)),
        lambda row: "{sold} {size}".format(**row),
        lambda row: pickle.loads(pickle.dumps(row)),
        lambda row: type(row)([1]),
        lambda row: (hasattr(row, "nothing"), row.get("nothing")),
        lambda row: pd.DataFrame([row]),
    ],
)
@CHUNKS
def test_a_row_behaves_like_any_series(sim, fn, chunksize):
    frame = pd.DataFrame({"sold": [1, 2], "size": [0.5, 1.5]}, ["p", "q"])
    found = sim.apply(fn, frame, chunksize=chunksize).result()
    assert repr(found) == repr([fn(row) for _, row in frame.iterrows()])


def test_a_row_does_not_round_a_large_integer(sim):
    assert sim.apply(lambda row: int(row.id), {"id": [2**60 + 1], "x": [0.5]}).result() == [2**60 + 1]


@pytest.mark.ci_cases(1)
@CHUNKS
def test_args_and_keywords_follow_the_row_the_value_or_the_group(sim, chunksize):
    options = {"args": (10,), "plus": 1, "chunksize": chunksize}
    assert sim.apply(lambda row, k, plus: row.sold * k + plus, SALES, **options).result() == [11, 21, 41]
    assert sim.apply(lambda sold, k, plus: sold * k + plus, SALES.sold, **options).result() == [11, 21, 41]
    assert sim.apply(lambda g, k, plus: len(g) * k + plus, SALES.groupby("shop"), **options).result() == [
        11,
        21,
    ]


def test_a_parameter_that_names_a_column_gets_it_unless_axis_is_given(sim):
    frame = pd.DataFrame({"x": [1], "orders": [2]})
    assert sim.apply(lambda x: x, frame).result() == [1]
    assert sim.apply(lambda x: x.orders, frame, axis=1).result() == [2]
    assert sim.apply(lambda order: order.x, frame).result() == [1]
    assert sim.apply(lambda x, orders: x + orders, frame, axis=1).result() == [3]
    assert sim.apply(lambda x, axis: axis, frame, axis=0).result() == [0]
    assert sim.apply(float, frame.orders).result() == [2.0]


NAMED_LIKE_PARAMETERS = pd.DataFrame({"a": [3.0, 6.0], "x": [4.0, 8.0]})


@pytest.mark.parametrize("axis", [1, "columns"])
@pytest.mark.parametrize("fn", [np.sum, np.linalg.norm, functools.partial(np.percentile, q=50)])
def test_with_axis_1_a_function_of_a_library_gets_the_row_whatever_the_columns_are_called(sim, fn, axis):
    expected = [fn(row) for row in NAMED_LIKE_PARAMETERS.to_numpy()]
    assert sim.apply(fn, NAMED_LIKE_PARAMETERS, axis=axis).result() == expected


@pytest.mark.parametrize(("fn", "column"), [(np.sum, "a"), (np.linalg.norm, "x"), (math.fabs, "x")])
def test_without_axis_a_function_of_a_library_gets_the_column_with_a_warning(sim, fn, column):
    with pytest.warns(UserWarning, match=f"gets only the column '{column}'.*axis=1") as shown:
        run = sim.apply(fn, NAMED_LIKE_PARAMETERS)
    assert [each.filename for each in shown] == [__file__]
    assert run.result() == NAMED_LIKE_PARAMETERS[column].tolist()


@pytest.mark.filterwarnings("error")
def test_a_function_of_a_library_gets_an_only_column_or_several_columns_without_a_warning(sim):
    assert sim.apply(np.sum, NAMED_LIKE_PARAMETERS[["a"]]).result() == [3, 6]
    assert sim.apply(np.round, af.grid(a=[1.26], decimals=[1], label=["x"])).result() == [1.3]


@pytest.mark.parametrize("matrix", [np.ones((2, 3)), [[1, 1, 1], [1, 1, 1]]])
def test_axis_1_reaches_a_function_that_can_use_it_on_the_column(sim, matrix):
    assert sim.apply(np.sum, [{"a": matrix}], axis=1).result()[0].tolist() == [3, 3]
    assert sim.apply(np.expand_dims, [{"a": [1, 2]}], axis=1).result()[0].shape == (2, 1)
    assert sim.apply(lambda a, axis=0: a + axis, NAMED_LIKE_PARAMETERS, axis=1).result() == [4, 7]


def test_a_coroutine_function_gets_rows_too(sim):
    async def sold(row):
        return row.sold

    assert sim.apply(sold, SALES, concurrency=2).result() == [1, 2, 4]


@pytest.mark.parametrize("kind", [tuple, pd.Series])
def test_several_results_of_a_row_become_columns(sim, kind):
    def both(row):
        return kind([row.sold, -row.sold])

    found, expected = SALES.copy(), SALES.apply(both, axis=1, result_type="expand")
    run = sim.apply(both, SALES, axis=1, result_type="expand")
    found[["p", "q"]] = run.result()
    assert found.q.tolist() == [-1, -2, -4]
    assert run.table()[[0, 1]].to_dict() == expected.to_dict()


def test_an_array_without_dimensions_is_not_expanded(sim):
    run = sim.apply(lambda row: np.where(row.sold > 1, 1, 0), SALES, result_type="expand")
    assert run.wait().table().result.tolist() == [0, 1, 1]


@pytest.mark.parametrize(
    ("rows", "options", "message"),
    [
        (SALES, {"axis": 0}, "for each column, write"),
        (SALES, {"raw": True}, "to_numpy"),
        (SALES, {"result_type": "broadcast"}, "leave it out"),
        (SALES, {"args": 5}, r"args=\(value,\)"),
        (SALES, {"k": 1, "retrys": 1}, "did you mean retries="),
        (SALES.groupby("shop"), {}, "pass k="),
        (pd.Series([1], pd.to_datetime(["2024"])).resample("D"), {}, "Grouper"),
    ],
)
def test_what_apply_cannot_do_is_refused_with_the_code_to_write(sim, rows, options, message):
    with pytest.raises(af.InvalidConfig, match=message):
        sim.apply(lambda row, k: 0, rows, **({"args": (1,), **options} if options else {}))


@pytest.mark.parametrize("count", [10, pytest.param(10_000, marks=pytest.mark.slow)])
def test_every_reader_reports_single_rows_however_many_there_are(count, tmp_path):
    called, mended = [], tmp_path / "mended"

    def double(row):
        called.append(row.name)
        if row.n == 5 and not mended.exists():
            raise ValueError("five")
        return 2 * row.n

    expected = {f"double[{n}]": 2 * n for n in range(count)}
    others = {task: value for task, value in expected.items() if task != "double[5]"}
    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.apply(double, pd.DataFrame({"n": range(count)}), axis=1).wait()
        assert len(run) == len(list(af.as_completed(run))) == count
        assert set(run.as_completed()) == set(expected)
        assert run.results(errors="skip") == run.values_so_far() == others
        assert run.result("double[7]") == 14
        assert run.table().error.dropna().to_dict() == {5: "ValueError: five"}
        assert list(itertools.islice(run, 5)) == [0, 2, 4, 6, 8]
        with pytest.raises(af.TaskFailed, match=r"'double\[5\]' of .* ValueError: five"):
            run.result()

        mended.touch()
        called.clear()
        run.retry()
        assert run.result() == cluster.submit(list, run).result() == list(expected.values())
        assert called == [5]


def test_more_rows_than_a_run_can_have_tasks_are_divided_into_chunks_with_a_warning(sim, monkeypatch):
    monkeypatch.setattr("agentflow.cluster.dataframes.apply.MAX_ITEMS", 2)
    with pytest.warns(UserWarning, match="pass chunksize="):
        run = sim.apply(lambda n: -n, pd.Series(range(3)))
    assert run.result() == [0, -1, -2]


# --- Groups -------------------------------------------------------------------------------------------------

OF_GROUPS = [
    lambda g: f"{g.name} {g.n.tolist()} {list(g)}",
    lambda g: pd.Series({"total": g.n.sum(), "count": len(g)}),
    lambda g: g.assign(share=g.n - g.n.sum()),
    lambda g: g[g.n > 1][::-1],
    lambda g: pd.DataFrame({"k": [len(g), 7]}, ["p", "q"]),
]


@pytest.mark.slow
@settings(max_examples=80, deadline=None, derandomize=True)
@given(
    frames(),
    st.sampled_from(OF_GROUPS),
    st.sampled_from([{"by": "a"}, {"by": ["a", "b"]}, {"level": 0}]),
    st.fixed_dictionaries(dict.fromkeys(["sort", "dropna", "observed", "group_keys"], st.booleans())),
)
def test_the_table_of_groups_is_what_pandas_returns(frame, fn, keys, options):
    # pandas 3 raises TypeError when it concatenates under several keys of which one is pd.NA.
    has_na = any(each is pd.NA for each in (*frame.a, *frame.b))
    assume(not has_na or options["dropna"] or keys != {"by": ["a", "b"]} or fn in OF_GROUPS[:2])
    grouped = frame.groupby(**keys, **options)
    table, expected = applied(fn, grouped), grouped.apply(fn)
    if not len(expected):
        assert not len(table)
        return
    expected = expected.to_frame("result") if isinstance(expected, pd.Series) else expected
    if fn in OF_GROUPS[2:4] and not options["group_keys"] and not frame.index.is_unique:
        # pandas restores the order by label, which mixes up rows that have the same one.
        table, expected = table.sort_values("n"), expected.sort_values("n")
    assert table.to_csv() == expected.to_csv()
    assert table.dtypes.tolist() == expected.dtypes.tolist()


@pytest.mark.parametrize("group_keys", [True, False])
def test_series_of_groups_are_concatenated_as_in_pandas(group_keys):
    shops = SALES.groupby("shop", group_keys=group_keys)
    for grouped, fn in [(shops, lambda g: g.sold.cumsum()), (shops.sold, lambda s: s.describe())]:
        found, expected = applied(fn, grouped).result, grouped.apply(fn)
        if len(expected) == len(SALES) and not group_keys:
            expected = expected.loc[SALES.index]  # pandas restores the order only for DataFrames
        assert_series_equal(found, expected, check_names=False)


def test_without_group_keys_rows_return_to_their_order_even_with_equal_labels():
    frame = pd.DataFrame({"key": [2, 3, None, 1, 2], "n": range(5)}, [7, 7, 7, 0, 7])
    assert applied(lambda g: g, frame.groupby("key", group_keys=False)).n.tolist() == [0, 1, 3, 4]


def test_without_as_index_the_keys_are_columns():
    table = applied(len, SALES.groupby("shop", as_index=False), include_groups=False)
    assert table.to_dict("list") == {"shop": ["a", "b"], "result": [1, 2]}


@CHUNKS
def test_a_failed_group_has_a_row_in_the_concatenation(sim, chunksize):
    table = sim.apply(lambda g: g.iloc[[1]], SALES.groupby("shop"), chunksize=chunksize).wait().table()
    assert table.loc["a"].error.item().startswith("IndexError")
    assert (len(table), table.sold["b", 20], table.sold.dtype) == (2, 4, "Int64")


def test_dataframes_of_rows_are_concatenated_next_to_their_inputs():
    table = applied(lambda n: pd.DataFrame({"k": range(n)}) if n else None, pd.Series([2, 0, 1], list("pqr")))
    assert table.to_csv().split() == [",,n,k", "p,0,2,0", "p,1,2,1", "r,0,1,0"]


@pytest.mark.slow
def test_another_program_gets_the_same_tables_at_a_home(at_home):
    runs = [
        at_home.apply(lambda g: g.assign(key=g.name), SALES.groupby("shop", group_keys=False)),
        at_home.apply(lambda row: {"key": row.shop}, SALES),
        at_home.map(lambda shop: {"key": shop}, SALES.shop),
    ]
    with af.Cluster(home=at_home.home) as other:
        for run in runs:
            assert_series_equal(other.attach(run.id).wait(SOON).table().key, SALES.shop.rename("key"))


def test_the_cache_computes_only_the_rows_and_groups_that_changed(tmp_path):
    with af.Cluster(masters=1, workers=1, cache=tmp_path) as cluster:
        for frame, cached in [(SALES, (0, 0)), (SALES.assign(sold=[1, 3, 4]), (2, 1))]:
            rows = cluster.apply(lambda row: row.sold, frame)
            groups = cluster.apply(lambda g: g.sold.sum(), frame.groupby("shop"))
            assert sum(rows.result()) == sum(groups.result()) == frame.sold.sum()
            assert tuple(run.frames.tasks().cached.sum() for run in (rows, groups)) == cached


# --- Values and labels --------------------------------------------------------------------------------------


class Level(enum.IntEnum):
    LOW = 1


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "values", [[1, None], [2**60 + 1, 0.5], ["x", None], [Level.LOW], [af.File(__file__)]], ids=range(5)
)
@pytest.mark.parametrize(
    "form",
    [
        lambda values: af.grid(v=values),
        lambda values: {"v": values, "other": np.arange(len(values))},
        lambda values: [{"v": each} for each in values],
        lambda values: pd.DataFrame({"v": values}, dtype=object),
    ],
)
def test_values_reach_the_function_and_the_table_unchanged(sim, form, values):
    for fn in (lambda v: repr(v), lambda row: repr(row.v), lambda row: repr(row.iloc[0])):
        run = sim.apply(fn, form(values))
        assert run.result() == list(map(repr, values))
        assert repr(run.table().v.tolist()) == repr(values)


def test_an_axis_of_integers_and_floats_is_numeric_in_the_table():
    table = applied(lambda c: repr(c), af.grid(c=[0.1, 1, 10]))
    assert (np.log10(table.c).tolist(), table.result.tolist()) == ([-1, 0, 1], ["0.1", "1", "10"])


@CHUNKS
def test_the_table_of_a_map_over_a_series_has_its_index(sim, chunksize):
    table = sim.map(abs, SALES.sold, chunksize=chunksize).wait().table()
    assert table.result.to_dict() == SALES.sold.to_dict()
    table = sim.map(pow, [3, 3], SALES.sold, chunksize=chunksize).wait().table()
    assert table[["exp", "result"]].to_dict() == {"exp": {30: 1, 10: 2}, "result": {30: 3, 10: 9}}


def test_a_map_of_a_workflow_keeps_the_index_too(sim):
    flow = af.Workflow("sales")
    flow.map(abs, SALES.sold)
    assert sim.submit(flow).wait().table().result.to_dict() == SALES.sold.to_dict()


# --- Warnings -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("constant", [{"a": 1}, dict.fromkeys("abcde"), SALES, [1, 2]])
def test_a_constant_that_a_map_would_zip_gets_a_warning(sim, constant):
    with pytest.warns(UserWarning, match=r"map\(fn, items, config=...\)") as caught:
        sim.map(lambda x, config: x, range(5), constant)
    assert [each.filename for each in caught] == [__file__]


@pytest.mark.parametrize("axis", ["epoch", "Epochs", "n_epochs", "epohcs", "depth"])
def test_a_misspelt_axis_gets_a_warning(sim, axis):
    with pytest.warns(UserWarning, match=f"rename.columns=..{axis}"):
        sim.apply(lambda epochs=3, max_depth=1: 0, af.grid(**{axis: [1]}))


def test_the_table_of_an_unfinished_run_waits_unless_the_run_is_being_polled(sim):
    run = sim.apply(len, SALES, duration=5)
    assert "3 left" in repr(run)
    assert run.table().result.count() == 3
    polled = sim.apply(len, SALES, duration=5)
    assert not polled.done
    assert polled.table().result.count() == 0


def test_the_table_of_a_map_waits_for_all_its_rows_but_not_for_later_tasks(sim):
    flow = af.Workflow()
    static = flow.map(int, ["one", "2"], duration=5)
    dynamic = flow.map(int, flow.add(list, "12", duration=10))
    flow.add(sum, dynamic, duration=100, id="total")
    run = sim.submit(flow)
    assert run.table(static).error.notna().tolist() == [True, False]
    assert run.table(dynamic).result.tolist() == [1, 2]
    assert sim.now < 100
    assert run.table().result["total"] == 3


def test_ordinary_maps_and_unused_columns_get_no_warning(sim):
    prices, numbers = {"a": 1}, [1, 2, 3]
    with warnings.catch_warnings(record=True, action="always") as caught:
        for pair in [(prices, prices.values()), (prices.values(), prices), (numbers, numbers[1:])]:
            sim.map(slice, *pair)
        sim.apply(lambda a, rate=1, col2=0: 0, af.grid(a=[1], date=[1], col1=[1], repeat=[1]))
    assert not caught


def test_a_row_has_the_metadata_of_its_frame():
    def scaled(row):
        return row.sold * row.attrs.get("scale", 1)

    frame = SALES.copy()
    frame.attrs["scale"] = 10
    assert af.Simulation(workers=1).apply(scaled, frame, axis=1).result() == [10, 20, 40]
