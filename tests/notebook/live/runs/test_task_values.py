"""A card shows what a task was given and what it returned, without computing, loading much or waiting."""

import base64
import json
import threading

import numpy as np
import pandas as pd
import pytest
from polling import SOON, until
from stopping import small_cluster

import agentflow as af
from agentflow.cluster.api import backend_of
from agentflow.cluster.runs.run import progress_of
from agentflow.notebook.live.runs import task_values
from agentflow.notebook.live.runs.previews import preview
from agentflow.notebook.live.runs.run import RunScene
from agentflow.observe.status.descriptions import Descriptions


def card(run, task=None):
    ask = RunScene(run).action("values", {"task": run.tasks.index(task) if task else 0}).call
    replies = []
    until(lambda: replies.append(ask()["values"]) or "is_pending" not in replies[-1])
    return json.loads(json.dumps(replies[-1], ensure_ascii=False).encode())


@pytest.fixture
def cluster():
    with small_cluster() as cluster:
        yield cluster


@pytest.mark.parametrize(
    "place",
    [
        "threads",
        pytest.param("processes", marks=pytest.mark.slow),
        pytest.param("home", marks=pytest.mark.slow),
        "objects",
    ],
)
def test_values_are_shown_as_submitted_and_a_large_one_only_if_it_is_in_memory(place, tmp_path):
    where = {place: str(tmp_path)} if place in ("home", "objects") else {"executor": place}
    flow, settings = af.Workflow("sales"), {"rate": 2}
    table = flow.add(pd.DataFrame, {"price": range(1000)}, id="table")
    for name, given in {"scale": settings, "halve": {"rate": 0.5}}.items():
        flow.add(lambda rows, settings: rows.to_numpy() * settings["rate"], table, given, id=name)
    flow.add(np.ones, 2_500_000, id="large")
    with small_cluster(max_tasks=1, **where) as cluster:
        run = cluster.submit(flow).wait(SOON)
        settings["rate"] = 3
        shown, large = card(run, "scale"), card(run, "large")["returned"]["about"]
    assert shown["call"].endswith("(<result of 'table'>, {'rate': 2})")
    assert shown["returned"]["about"] == "ndarray of shape (1000, 1), int64"
    assert shown["returned"]["text"] == "0, 2, 4, 6, 8, 10, ..."
    (given,) = shown["given"]
    assert (given["label"], given["source"]) == ("given rows", 0)
    assert given["table"] == [["", "price"], *([str(at)] * 2 for at in range(5))]
    assert large.startswith("ndarray of shape" if place == "threads" else "not loaded, because it has 20 MB")
    assert card(run, "scale")["call"], "also after the cluster has closed"


def test_a_freed_value_is_not_computed_again(cluster):
    calls, flow = [], af.Workflow("freed")
    flow.add(len, flow.add(lambda: calls.append(1) or bytes(2_000_000), id="load"), id="count")
    run = cluster.submit(flow, keep=False).wait(SOON)
    until(lambda: progress_of(run).released)
    assert card(run, "load")["returned"]["about"].startswith("freed")
    assert card(run, "count")["given"][0]["about"].startswith("freed")
    assert calls == [1]


def test_a_cached_result_is_shown_unless_it_is_large(tmp_path, monkeypatch):
    with small_cluster(cache=tmp_path) as cluster:
        run = [cluster.submit(lambda: list(range(50_000))).wait(SOON) for _ in range(2)][1]
        assert run.explain().cause == "cached"
        assert card(run)["returned"]["about"] == "list of 50,000 items"
        monkeypatch.setattr(task_values, "LOADED_BYTES", 1000)
        assert card(run)["returned"]["about"].startswith("not loaded")


def test_inputs_come_from_maps_their_items_and_other_runs(cluster):
    flow = af.Workflow("maps")
    flow.add(sum, flow.map(abs, range(-9, 0)), id="total")
    flow.map(str, flow.map(abs, flow.add(list, range(-7, -4)), id="sizes"), id="words")
    run = cluster.submit(flow).wait(SOON)
    given = [each.get("text") or each["about"] for each in card(run, "total")["given"]]
    assert given == ["9", "8", "7", "and 6 more results"]
    assert card(run, "sizes[1]")["call"] == "abs(-6)"
    word = card(run, "words[1]")
    assert word["call"] == "str(6)" or word["given"][0]["text"] == "6"
    later = cluster.submit(str, cluster.submit(abs, -4)).wait(SOON)
    assert card(later, "str")["given"][0]["text"] == "4"
    assert not [task for task in run.tasks if "cannot be shown" in str(card(run, task))]


def test_a_row_and_a_group_are_shown_as_the_function_gets_them(cluster):
    users = pd.DataFrame({"name": ["ann", "ann", "bob"], "password": "s3cret"})
    row = card(cluster.apply(lambda row: len(row), users).wait(SOON))
    assert row["call"] == "lambda(<Series {'name': 'ann', 'password': ***}>)"
    assert row["given"][0]["table"][1:] == [["name", "ann"], ["password", "***"]]
    group = card(cluster.apply(lambda group: len(group), users.groupby("name")).wait(SOON))
    assert group["given"][0]["about"].startswith("DataFrame of 2 rows")


def test_the_tasks_of_a_returned_workflow_show_their_arguments(cluster):
    def plan():
        flow = af.Workflow("inner")
        flow.add(sum, flow.map(abs, flow.add(list, range(-2, 0))), start=10)
        flow.add(max, flow.map(int, ["4", "5"]))
        return flow

    run = cluster.submit(plan).wait(SOON)
    assert card(run, "plan/abs[0]")["call"] == "abs(-2)"
    assert card(run, "plan/sum")["call"] == "sum(<result of 'plan/abs'>, start=10)"
    assert [each["text"] for each in card(run, "plan/max")["given"]] == ["4", "5"]


def test_a_repr_that_hangs_takes_one_thread_and_holds_up_neither_actions_nor_the_loop(cluster):
    gate, threads = threading.Event(), []

    class Slow:
        def __init__(self, number):
            self.number = number

        def __repr__(self):
            threads.append(threading.current_thread())
            return str(gate.wait(SOON))

    run = cluster.map(lambda item: item, [Slow(1), Slow(2)]).wait(SOON)
    try:
        assert card(run)["returned"]["text"] == "<Slow, whose repr is slow>"
        assert backend_of(cluster).read(lambda: Descriptions(progress_of(run)).of(0)) == "lambda(<Slow>)"
        assert [each.name for each in threads] == ["agentflow-repr"]
    finally:
        gate.set()


@pytest.mark.parametrize("is_in_file", [False, True])
def test_a_figure_is_drawn_without_opening_or_closing_one_in_pyplot(is_in_file, tmp_path):
    plt = pytest.importorskip("matplotlib.pyplot")
    with small_cluster(**({"objects": str(tmp_path)} if is_in_file else {})) as cluster:
        run = cluster.submit(lambda: plt.subplots()).wait(SOON)
        before = plt.get_fignums()
        assert base64.b64decode(card(run)["returned"]["png"]).startswith(b"\x89PNG")
        assert plt.get_fignums() == before
    plt.close("all")


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("library", "make"), [("pandas", "DataFrame"), ("polars", "DataFrame"), ("pyarrow", "table")]
)
def test_a_table_is_cut_and_its_secrets_are_masked(library, make):
    make = getattr(pytest.importorskip(library), make)
    shown = preview(make({"password": ["s3cret"] * 9, **{f"c{at}": ["x" * 999] * 9 for at in range(99)}}))
    assert shown.about.endswith("of 9 rows × 100 columns")
    assert [len(row) for row in shown.table] == [14] * 6
    assert (shown.table[1][1], len(shown.table[1][2])) == ("***", 40)
    assert preview(make({})).table == [[""]]


def test_cells_look_as_they_do_in_pandas():
    row = [
        pd.Timestamp("2024-05-01"),
        pd.NA,
        pd.NaT,
        np.int8(3),
        0.1 + 0.2,
        None,
        np.str_("a"),
        [1],
        "\ud800\n",
    ]
    assert preview(pd.DataFrame([row], dtype=object)).table[1][1:] == [
        *("2024-05-01 00:00:00", "<NA>", "NaT", "3", "0.3", "None", "a", "[1]", r"\ud800\n")
    ]
