from __future__ import annotations

import copy
import gc
import os
import types

import numpy as np
import pandas as pd
import pytest

from agentflow.objects import lending, shared_memory
from agentflow.objects import shared_memory as paging
from agentflow.objects.copying import LARGE_ARRAY_BYTES
from agentflow.objects.lending import LARGE_BUFFER_BYTES

LARGE_ARRAY = np.arange(LARGE_BUFFER_BYTES // 8 + 5, dtype=float)


def keep(value):
    """Keep it as a part of something large: then its arrays are placed where they are lent without a copy."""
    return lending.keep(value, LARGE_ARRAY_BYTES)


def dates():
    return np.array(["2024-01-01", "NaT"], "datetime64[us]")


ARRAYS = {
    "small": lambda: np.arange(6.0),
    "empty": lambda: np.zeros((0, 3)),
    "one number": lambda: np.array(5),
    "by column": lambda: np.asfortranarray(np.arange(6).reshape(2, 3)),
    "every other": lambda: np.arange(10)[::-2],
    "dates": dates,
    "records": lambda: np.array([(1, "a")], [("x", int), ("y", "U3")]),
    "objects": lambda: np.array([[1], {"a": 2}, None], dtype=object),
    "masked": lambda: np.ma.array([1, 2, 3], mask=[0, 1, 0]),
    "records with names": lambda: np.rec.array([(1, "a")], dtype=[("x", int), ("y", "U3")]),
    "large": lambda: LARGE_ARRAY.copy(),
    "large, by column": lambda: np.asfortranarray(LARGE_ARRAY[:-5].reshape(-1, 2)),
    "large, every other": lambda: np.repeat(LARGE_ARRAY, 2)[::2],
}


def same(one, other):
    assert type(one) is type(other)
    assert one.dtype == other.dtype
    np.testing.assert_array_equal(one, other)


@pytest.mark.parametrize("name", ARRAYS)
def test_an_array_is_lent_as_it_was_kept_whatever_is_written_into_others(name):
    given, model = ARRAYS[name](), ARRAYS[name]()
    kept = keep({"deep": [given]})
    blank = np.zeros((), given.dtype)
    given[...] = blank
    first, second = kept.lend()["deep"][0], kept.lend()["deep"][0]
    same(first, model)
    first[...] = blank
    same(second, model)
    same(kept.lend()["deep"][0], model)


def test_cells_that_are_objects_are_copied_with_their_array():
    kept = keep(np.array([[1], {"a": 2}, None], dtype=object))
    kept.lend()[0].append(5)
    assert kept.lend()[0] == [1]


@pytest.mark.parametrize("make", [lambda: np.arange(3), lambda: LARGE_ARRAY.copy()])
def test_an_array_that_cannot_be_written_to_stays_so(make):
    array = make()
    array.flags.writeable = False
    assert not keep(array).lend().flags.writeable
    assert keep(make()).lend().flags.writeable


def test_many_loans_of_a_large_array_cost_what_is_written_in_them():
    size = 1 << 25
    kept = keep(np.ones(size // 8))
    loans = []

    def more_memory(work):
        with open("/proc/self/smaps_rollup") as file:
            before = private(file)
        work()
        with open("/proc/self/smaps_rollup") as file:
            return private(file) - before

    def private(file):
        return 1024 * sum(int(line.split()[1]) for line in file if line.startswith("Private_Dirty"))

    if not os.path.exists("/proc/self/smaps_rollup"):
        pytest.skip("only Linux tells which pages are one's own")

    def read():
        for _ in range(20):
            loans.append(kept.lend())
            assert loans[-1].sum() == size // 8

    assert more_memory(read) < size // 4
    assert more_memory(lambda: loans[0].fill(2)) > size // 2
    assert loans[1].sum() == size // 8


def open_files():
    return len(os.listdir("/proc/self/fd"))


@pytest.mark.skipif(not os.path.exists("/proc/self/fd"), reason="counts open files as Linux lists them")
def test_files_are_few_and_go_with_the_value():
    before = open_files()
    kept = [keep(LARGE_ARRAY) for _ in range(100)]
    loans = [each.lend() for each in kept for _ in range(3)]
    assert open_files() - before < 200
    assert all(each[-1] == LARGE_ARRAY[-1] for each in loans)
    del kept, loans
    gc.collect()
    assert open_files() <= before


def test_without_a_file_a_large_array_is_copied(monkeypatch):
    kept = keep(LARGE_ARRAY)
    monkeypatch.setattr(paging, "can_map", lambda: False)
    for each in (kept, keep(LARGE_ARRAY)):
        mine = each.lend()
        mine[0] = 7
        assert each.lend()[0] == 0


@pytest.mark.parametrize("mode", ["r", "r+", "c"])
def test_a_file_of_the_user_s_is_mapped_and_not_read(tmp_path, mode):
    path = tmp_path / "data"
    np.arange(100.0).tofile(path)
    mapped = np.memmap(path, mode=mode)
    assert keep([mapped]).lend()[0] is mapped
    view = np.asarray(mapped)[10:]
    assert keep([view]).lend()[0] is view
    assert keep(mapped + 1).lend()[3] == mapped[3] + 1


# --- pandas, Arrow ----------------------------------------------------------------------------------------------


FRAMES = {
    "numbers": lambda: pd.DataFrame({"x": [1, 2, 3], "y": [0.5, 1, 2]}),
    "texts": lambda: pd.DataFrame({"x": ["a", "b", None], "y": pd.Categorical(["a", "b", "a"])}),
    "objects": lambda: pd.DataFrame({"x": pd.Series([1, "a", (2, 3)], dtype=object)}),
    "times": lambda: pd.DataFrame({"x": pd.date_range("2024", periods=3, tz="UTC")}, index=list("abc")),
    "series": lambda: pd.Series([1, 2, 3], name="x"),
    "large": lambda: pd.DataFrame({"x": LARGE_ARRAY, "y": LARGE_ARRAY}),
}


def blot(frame):
    if frame.ndim == 1:
        frame.iloc[:] = frame.iloc[0]
        frame.name = "other"
    else:
        frame.iloc[0, 0] = frame.iloc[1, 0]
        frame["new"] = 1
    frame.index.name = "other"
    frame.attrs["seen"] = True


@pytest.mark.parametrize("name", FRAMES)
def test_a_frame_is_lent_as_it_was_kept_whatever_is_done_to_others(name):
    check = pd.testing.assert_series_equal if name == "series" else pd.testing.assert_frame_equal
    given, model = FRAMES[name](), FRAMES[name]()
    kept = keep({"deep": [given]})
    blot(given)
    first, second = kept.lend()["deep"][0], kept.lend()["deep"][0]
    check(first, model)
    blot(first)
    check(second, model)
    check(kept.lend()["deep"][0], model)
    assert not kept.lend()["deep"][0].attrs


def test_a_list_in_a_cell_is_copied_with_its_frame():
    kept = keep(pd.DataFrame({"tags": [["a"], ["b"]]}))
    kept.lend().loc[0, "tags"].append("c")
    assert kept.lend().loc[0, "tags"] == ["a"]


def test_an_arrow_table_cannot_change_and_is_not_copied():
    pa = pytest.importorskip("pyarrow")
    table = pa.table({"x": [1, 2]})
    assert keep([table]).lend()[0] is table


def test_a_sparse_matrix_and_a_model_are_copied_with_their_arrays():
    model = types.SimpleNamespace(weights=LARGE_ARRAY.copy(), names=["a"])
    kept = keep(model)
    mine = kept.lend()
    mine.weights[0], mine.names[0] = 5, "b"
    assert (kept.lend().weights[0], kept.lend().names) == (0, ["a"])


def test_a_model_is_what_deepcopy_makes_of_it():
    rng = np.random.default_rng(7)
    model = copy.deepcopy(rng).random(3)
    kept = keep(rng)
    rng.random()
    np.testing.assert_array_equal(kept.lend().random(3), model)
    np.testing.assert_array_equal(kept.lend().random(3), model)


def test_a_large_result_with_unforeseen_readers_is_mapped_for_the_later_ones():
    kept = lending.Result(np.zeros(LARGE_ARRAY_BYTES, "u1")).keep(LARGE_ARRAY_BYTES)
    for _ in range(shared_memory.MANY_READERS + 3):
        mine = kept.lend()
        assert not mine.any()
        mine += 1
    assert mine.flags.owndata != shared_memory.can_map()


@pytest.mark.parametrize("length", [4, 40_000])
def test_a_strided_array_keeps_the_order_of_its_axes_in_memory(length):
    array = np.arange(6 * length).reshape(2, 3, length).transpose(2, 0, 1)[::2]
    assert np.array_equal(keep(array).lend().ravel("K"), array.ravel("K"))
