"""With `batch_size=`, every kind of map calls its function on lists, and gives the results of a loop."""

import asyncio
import functools
import sys
from concurrent.futures import ThreadPoolExecutor

import cloudpickle
import numpy as np
import pandas as pd
import pytest
from polling import SOON

import agentflow as af
from agentflow.execution.admission.admission_queue import AdmissionQueue
from agentflow.execution.admission.meter import Usage

cloudpickle.register_pickle_by_value(sys.modules[__name__])

ITEMS = list(range(10))
COMPANY = [[0, 1, 2, 3]] * 4 + [[4, 5, 6, 7]] * 4 + [[8, 9]] * 2


def company(items):
    return [items.copy() for _ in items]


async def company_later(items):
    await asyncio.sleep(0)
    return company(items)


def table():
    return pd.DataFrame(
        {"text": list("abcde"), "count": range(5), "share": np.linspace(0, 1, 5, dtype="float32")},
        pd.Index([50, 40, 30, 20, 10], name="id"),
    )


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("fn", [company, company_later])
def test_all_batches_but_the_last_are_full_and_in_order(everywhere, fn):
    assert everywhere.map(fn, ITEMS, batch_size=4).result(timeout=SOON) == COMPANY


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("options", [{"max_running": 1}, {"rate_limit": "100/s"}, {"timeout": 60}], ids=str)
@pytest.mark.parametrize("fn", [company, company_later])
def test_options_that_prevent_other_batches_leave_these_full(anywhere, fn, options):
    assert anywhere.map(fn, ITEMS, batch_size=4, **options).result(timeout=SOON) == COMPANY


def test_a_lock_is_taken_once_for_each_call(fresh):
    assert fresh.map(company, ITEMS, batch_size=4, locks=["model"]).result(timeout=SOON) == COMPANY


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("executor", ["threads", "processes", "own pool"])
def test_each_executor_calls_it_on_lists(executor):
    with ThreadPoolExecutor(2) as pool, af.Cluster(executor=pool if " " in executor else executor) as cluster:
        assert cluster.map(company, ITEMS, batch_size=4).result(timeout=SOON) == COMPANY


@pytest.mark.parametrize("size", [1, 10, 11, np.int64(3)])
def test_a_single_item_comes_in_a_list_too(sim, size):
    sizes = sim.map(lambda items: [len(items)] * len(items), ITEMS, batch_size=size).result()
    assert sizes == [min(size, 10 - at // size * size) for at in ITEMS]


def test_no_items_need_no_call(sim):
    assert sim.map(lambda items: 1 / 0, [], batch_size=4).result() == []


def test_several_iterables_give_a_list_each_and_keywords_stay_single(sim):
    def scaled(values, offsets, *, factor):
        return [value * factor + offset for value, offset in zip(values, offsets, strict=True)]

    expected = [value * 10 + value + 1 for value in ITEMS]
    assert sim.map(scaled, ITEMS, range(1, 11), factor=10, batch_size=4).result() == expected
    assert (
        sim.starmap(scaled, zip(ITEMS, range(1, 11), strict=True), factor=10, batch_size=4).result()
        == expected
    )


def test_a_function_may_change_its_list(sim):
    def drained(items):
        return [items.pop(0) for _ in range(len(items))]

    assert sim.map(drained, ITEMS, batch_size=4).result() == ITEMS


def test_tables_and_counts_have_a_row_for_each_item(sim):
    run = sim.map(lambda items: [-item for item in items], ITEMS, batch_size=4).wait()
    assert run.table()["result"].tolist() == [-item for item in ITEMS]
    assert run.frames.tasks()["state"].tolist() == ["COMPLETED"] * 10


def test_two_runs_never_share_a_call(sim):
    runs = [sim.map(company, [first, first + 1], batch_size=4) for first in (0, 10)]
    assert [run.result() for run in runs] == [[[0, 1]] * 2, [[10, 11]] * 2]


# --- imap and workflows -------------------------------------------------------------------------------------


@pytest.mark.ci_cases(5)
@pytest.mark.parametrize("items", [lambda: ITEMS, lambda: iter(ITEMS), lambda: (item for item in ITEMS)])
def test_imap_fills_its_batches(everywhere, items):
    assert list(everywhere.imap(company, items(), batch_size=4)) == COMPANY


def test_imap_fills_them_across_refills_of_its_buffer(live):
    sizes = live.imap(lambda items: [len(items)] * len(items), iter(range(100)), batch_size=3, buffersize=7)
    assert list(sizes) == [3] * 99 + [1]


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize("source", ["list", "task", "map"])
def test_a_map_of_a_workflow_fills_its_batches(everywhere, source):
    flow = af.Workflow()
    sources = {
        "list": lambda: ITEMS,
        "task": lambda: flow.add(list, ITEMS),
        "map": lambda: flow.map(abs, ITEMS),
    }
    batches = flow.map(company, sources[source](), batch_size=4)
    results = everywhere.submit(flow).result(batches, timeout=SOON)
    assert all(item in batch for item, batch in zip(ITEMS, results, strict=True))
    assert sorted(map(len, results)) == sorted(map(len, COMPANY))


def test_a_later_map_gets_single_rows(sim):
    flow = af.Workflow()
    lengths = flow.map(len, flow.map(company, ITEMS, batch_size=4))
    assert sim.submit(flow).result(lengths) == list(map(len, COMPANY))


@pytest.mark.parametrize("is_dynamic", [False, True])
def test_a_workflow_keeps_its_batch_size_as_a_dict(sim, is_dynamic):
    flow = af.Workflow()
    flow.add(list, flow.map(company, flow.add(list, ITEMS) if is_dynamic else ITEMS, batch_size=4), id="rows")
    assert sim.submit(af.Workflow.from_dict(flow.to_dict())).result("rows") == COMPANY


def test_a_dict_whose_rows_differ_in_a_constant_is_refused():
    flow = af.Workflow()
    flow.map(lambda items, end: items, ITEMS, end="!", batch_size=4)
    data = flow.to_dict()
    data["tasks"][3]["call"]["kwargs"] = {"end": "?"}
    with pytest.raises(af.InvalidConfig, match="otherwise the same arguments"):
        af.Workflow.from_dict(data)


# --- apply --------------------------------------------------------------------------------------------------


def test_apply_passes_a_list_for_each_named_column(sim):
    def described(text, *, count, end):
        return [f"{text} {count}{end}"] * len(text)

    result = sim.apply(described, table(), end="!", batch_size=3).result()
    assert result == ["['a', 'b', 'c'] [0, 1, 2]!"] * 3 + ["['d', 'e'] [3, 4]!"] * 2


def test_apply_passes_the_values_of_a_series(sim):
    result = sim.apply(lambda texts: ["".join(texts)] * len(texts), table()["text"], batch_size=3).result()
    assert result == ["abc", "abc", "abc", "de", "de"]


@pytest.mark.parametrize("index", ["id", ["id", "text"]], ids=str)
def test_apply_with_axis_1_passes_a_slice_of_the_frame(sim, index):
    df = table().assign(
        kind=pd.Categorical(list("xyxyz")), day=pd.date_range("2026-01-01", periods=5, tz="UTC")
    )
    df = df.reset_index().set_index(index)
    slices = sim.apply(lambda rows: [[rows]] * len(rows), df, axis=1, batch_size=3).result()
    for (found,), expected in zip(slices, [df[:3]] * 3 + [df[3:]] * 2, strict=True):
        pd.testing.assert_frame_equal(found, expected)


def test_the_columns_of_a_returned_frame_are_columns_of_the_table(sim):
    def widened(rows):
        return pd.DataFrame({"twice": rows["count"] * 2, "half": rows["count"] / 2})

    found = sim.apply(widened, table(), axis=1, batch_size=2).wait().table()
    pd.testing.assert_frame_equal(found[["twice", "half"]], widened(table()))


def test_apply_passes_a_list_of_named_groups(sim):
    groups = table().groupby(table()["count"] % 3)
    result = sim.apply(
        lambda some: [f"{each.name}/{len(some)}" for each in some], groups, batch_size=2
    ).result()
    assert result == ["0/2", "1/2", "2/1"]


# --- Whose keyword it is ------------------------------------------------------------------------------------


def names_it(item, batch_size=8):
    return batch_size


def takes_any(item, **settings):
    return settings.get("batch_size")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("fn", [names_it, takes_any, functools.partial(names_it)])
def test_a_function_that_accepts_the_keyword_gets_it_without_a_warning(sim, fn):
    flow = af.Workflow()
    rows = flow.map(fn, [1, 2], batch_size=32)
    assert sim.submit(flow).result(rows) == [32, 32]
    assert sim.map(fn, [1, 2], batch_size=32).result() == [32, 32]
    assert sim.map(fn, [1, 2], batch_size=32, chunksize=2).result() == [32, 32]
    assert list(sim.imap(fn, [1, 2], batch_size=32)) == [32, 32]
    assert sim.apply(fn, pd.DataFrame({"item": [1, 2]}), batch_size=32).result() == [32, 32]
    assert sim.apply(fn, pd.Series([1, 2]), batch_size=32).result() == [32, 32]


def test_a_column_of_that_name_is_an_argument(sim):
    assert sim.apply(names_it, af.grid(item=[0], batch_size=[16, 64])).result() == [16, 64]


def test_option_makes_it_the_option_and_kwargs_can_pass_another(sim):
    def encode(texts, batch_size=8):
        return [(len(texts), batch_size)] * len(texts)

    assert sim.map(encode, [*"abc"], batch_size=af.Option(3)).result() == [(3, 8)] * 3
    assert (
        sim.map(encode, [*"abc"], batch_size=af.Option(3), kwargs={"batch_size": 2}).result() == [(3, 2)] * 3
    )
    assert sim.apply(encode, pd.Series([*"abc"]), batch_size=af.Option(3)).result() == [(3, 8)] * 3


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("sim.map(company, ITEMS, batch_size=4, chunksize=2)", "chunksize="),
        ("sim.apply(company, table()['text'], batch_size=4, chunksize=2)", "chunksize="),
        ("sim.map(company, ITEMS, batch_size=4, task_seed=1)", "task_seed= gives each item its own"),
        (
            "af.Workflow().map(company, ITEMS, batch_size=4, task_seed=1)",
            "task_seed= gives each item its own",
        ),
        ("sim.map(company, ITEMS, batch_size=0)", "whole number from 1 to 100,000"),
        ("sim.map(company, ITEMS, batch_size='auto')", "whole number from 1 to 100,000"),
        ("sim.map(company, ITEMS, batch_size=True)", "whole number from 1 to 100,000"),
        ("sim.imap(company, ITEMS, batch_size=4, buffersize=3)", "cannot fill a call"),
        ("sim.submit(company, ITEMS, batch_size=af.Option(4))", "batch_size"),
    ],
)
def test_what_cannot_work_is_refused_before_any_run(sim, line, error):
    with pytest.raises(af.InvalidConfig, match=error):
        eval(line, {**globals(), "sim": sim})
    assert not sim.plane().runs


@pytest.mark.parametrize(("size", "began_alone"), [(2, [False, True, True]), (None, [])])
def test_only_calls_with_batch_size_run_alone_because_they_fill_the_cores(monkeypatch, size, began_alone):
    def note(queue, profile, cores_used, *, began_alone, real=AdmissionQueue.note_helped_call):
        noted.append(began_alone)
        real(queue, profile, cores_used, began_alone=began_alone)

    noted = []
    monkeypatch.setattr(Usage, "helped_cores", 10_000)
    monkeypatch.setattr(AdmissionQueue, "note_helped_call", note)
    with af.Cluster() as cluster:
        cluster.map(list, [[0]] * 6, batch_size=size, max_running=1).wait(SOON)
    assert noted == began_alone
