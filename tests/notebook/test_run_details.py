"""A run's views name its functions, group its failures by cause, and show the arguments of a task."""

import json
import re
import threading
import xml.etree.ElementTree as ET

import pandas as pd
import pytest
from polling import SOON, until

import agentflow as af
from agentflow.cli.operate import _runs
from agentflow.cluster.api import backend_of
from agentflow.cluster.runs.run import progress_of
from agentflow.core.control.runs import StateCode
from agentflow.introspection.cells import with_cell_names
from agentflow.notebook.live.runs.run import RunScene
from agentflow.notebook.live.runs.run_rows import group_row
from agentflow.notebook.live.runs.task_table import COLUMNS, ROWS
from agentflow.notebook.live.scene import ClusterReading
from agentflow.notebook.live.tail import Tail
from agentflow.notebook.pictures.theme import FUNCTIONS
from agentflow.objects.value_text import value_text
from agentflow.observe.status import published, run_status
from agentflow.observe.status.descriptions import Descriptions
from agentflow.observe.status.work import latest_groups

RATES = {"eur": 1.1}


def price(currency, amount=1):
    if amount < 0:
        raise KeyError("negative")
    return RATES[currency] * amount


def measure(*inputs):
    return 1


def texts(picture):
    return [each.text for each in ET.fromstring(picture.svg()).iter() if each.tag.endswith("}text")]


def look(scene, sim):
    reading = ClusterReading(sim, Tail())
    while scene.fixed(reading) is not None:
        pass
    return json.loads(json.dumps(scene.snapshot(reading)))


@pytest.fixture
def failed(sim):
    flow = af.Workflow("prices")
    prices = flow.map(price, ["eur", *(f"x{i}" for i in range(13))])
    flow.add(price, "eur", amount=-1, id="refund")
    flow.map(int, ["one", "two"])
    flow.add(sum, prices, id="total")
    return sim.submit(flow).wait()


# --- failures ------------------------------------------------------------------------------------------------


def test_failures_are_grouped_by_exception_and_line_or_else_by_message(failed):
    causes = run_status(progress_of(failed)).causes
    assert [(cause.type, cause.count, cause.source) for cause in causes] == [
        ("KeyError", 13, "return RATES[currency] * amount"),
        ("ValueError", 2, ""),
        ("KeyError", 1, 'raise KeyError("negative")'),
    ]
    assert causes[0].place == f"test_run_details.py, line {price.__code__.co_firstlineno + 3}, in price"


def test_the_text_and_the_picture_of_a_failed_run_show_each_cause_once_with_arguments(failed):
    for shown in (failed._repr_mimebundle_()["text/plain"], "\n".join(texts(failed.plot.view()))):
        assert shown.count("RATES[currency]") == 1
        assert "13 tasks: KeyError" in shown
        assert "price[1]: price('x0') raised KeyError: 'x0'" in shown
        assert "refund: price('eur', amount=-1) raised" in shown
        assert "and 10 more" in shown


def test_a_traceback_names_a_cell_of_another_kernel_without_its_temporary_file():
    text = '  File "/tmp/ipykernel_71/2859.py", line 5, in price\n  File "/etl/ipykernel.py", line 1, in f'
    assert (
        with_cell_names(text) == '  Notebook cell, line 5, in price\n  File "/etl/ipykernel.py", line 1, in f'
    )


def test_arguments_are_shown_as_they_were_submitted(sim):
    settings, flow = {"year": 2023}, af.Workflow("calls")
    years = flow.add(measure, settings, pd.DataFrame({"a": range(2000)}), id="years")
    flow.add(measure, {"year": 1999})
    flow.map(measure, flow.add(range, 7, 9), years, id="each")
    run = sim.submit(flow).wait()
    settings["year"] = 2024
    calls = {task: Descriptions(progress_of(run)).of(at) for at, task in enumerate(run.tasks)}
    assert calls["years"] == "measure({'year': 2023}, <DataFrame of 2,000 × 1>)"
    assert calls["each[1]"] == f"measure(8, {calls['years']})"


def test_the_call_is_the_users_own_whichever_method_submitted_it(sim):
    runs = (
        sim.map(price, ["eur", "usd"], [2, 2]),
        sim.apply(price, af.grid(currency=["eur", "usd"], amount=[2])),
    )
    calls = [Descriptions(progress_of(run)).of(0) for run in runs]
    assert calls == ["price('eur', 2)", "price(currency='eur', amount=2)"]


def test_passwords_and_tokens_among_the_arguments_are_masked(sim):
    def fetch(url, password, headers, api_key, max_tokens): ...

    arguments = "postgresql://ann:s3cret@db/sales", "s3cret", {"Authorization": "s3cret"}
    flow = af.Workflow("accounts")
    flow.add(fetch, *arguments, api_key="s3cret", max_tokens=5)
    flow.add(fetch, "sqlite://", "other", {"Authorization": "other"}, api_key="other", max_tokens=5)
    run = sim.submit(flow)
    assert Descriptions(progress_of(run)).of(0) == (
        "fetch('postgresql://ann:***@db/sales', ***, {'Authorization': ***}, api_key=***, max_tokens=5)"
    )


def test_an_argument_of_any_size_or_with_a_broken_repr_is_one_short_line():
    class Broken:
        def __repr__(self):
            raise RuntimeError

    endless = []
    endless.append(endless)
    for value in ("a\n" * 10**6, bytes(10**6), 10**5000, endless, Broken(), dict.fromkeys(range(10**5))):
        assert re.fullmatch(".{1,120}", value_text(value))


def test_the_retry_button_uses_a_redefined_function_and_the_view_says_so(sim):
    cells = {"__name__": "__main__"}
    exec("def rate(): return 1 // 0", cells)
    run = sim.submit(cells["rate"]).wait()
    scene = RunScene(run)
    exec("def rate(): return 3", cells)
    scene.action("retry", {}).call()
    assert run.result() == 3
    assert look(scene, sim)["provenance"] == "retried with the new definition of rate"


def test_a_retried_run_has_one_duration_in_every_view_and_table(sim):
    run = sim.map(price, ["eur", "yen"], duration=2).wait()
    for retries in (1, 2):
        sim.run_for(20)
        shown, status = look(RunScene(run.retry().wait()), sim), published(backend_of(sim))
        row, (listed,) = group_row(*latest_groups(status.runs, 1, 1)), _runs(status, 0)
        durations = [shown["now"], row["ended"] - row["began"], listed["seconds"], *sim.frames.runs().run_s]
        assert durations == pytest.approx([run_status(progress_of(run)).elapsed] * 4, abs=0.002)
        assert f", {retries} retr" in shown["attempts_text"]


def test_retrying_one_task_also_retries_what_it_held_up(sim, monkeypatch):
    flow = af.Workflow("two")
    for currency in ("usd", "yen"):
        flow.add(str, flow.add(price, currency, id=currency), id=f"show {currency}")
    run = sim.submit(flow).wait()
    monkeypatch.setitem(RATES, "usd", 1.0)
    scene = RunScene(run)
    action = scene.action("retry", {"task": 0})
    assert (action.line, action.changes) == ("cluster.runs['run-1'].retry(tasks=['usd', 'show usd'])", True)
    action.call()
    assert run.result("show usd") == "1.0"
    run.wait()
    assert [cause["examples"] for cause in look(scene, sim)["causes"]] == [[[2, "price('yen')", "'yen'"]]]
    monkeypatch.setitem(RATES, "yen", 2.0)
    scene.action("retry", {}).call()
    assert run.wait().ok
    assert look(scene, sim)["causes"] == []


def test_ready_tasks_that_have_failed_are_counted_in_every_bar(sim):
    run = sim.map(price, ["yen"] * 20, duration=1, retries=3)
    sim.run_for(1.5)
    status, live = published(backend_of(sim)), look(RunScene(run), sim)
    row = group_row(*latest_groups(status.runs, 1, 1))
    assert [(each["counts"][StateCode.READY], each["failed_before"]) for each in (live, row)] == [(12, 8)] * 2
    for said in texts(run.plot.view()), texts(sim.plot.panel()), run._repr_mimebundle_()["text/plain"]:
        assert "12 ready (8 after a failure)" in said


def longest_in_each_view(run, sim):
    (still,) = {
        each for picture in (run.plot.view(), run.graph()) for each in texts(picture) if "longest:" in each
    }
    live = look(RunScene(run), sim)
    assert live["critical_text"] == still
    assert live["critical_label"] == "longest"
    assert "longest" in texts(run.gantt())
    return still


def test_the_longest_task_is_not_the_one_that_happens_to_end_last(sim):
    flow = af.Workflow("steps")
    flow.add(str, flow.add(int, id="slow", duration=3, max_running=1), duration=0.1)
    flow.add(int, id="quick", duration=0.5, max_running=1, priority="low")
    run = sim.submit(flow).wait()
    assert longest_in_each_view(run, sim) == "longest: slow, 3 s"
    assert run.explain().bottleneck != "straggler"


@pytest.mark.parametrize(
    ("steady_secs", "said"), [(3, "longest: steady, 3 s"), (1.5, "longest: flaky, 2 s in 2 attempts")]
)
def test_the_longest_task_does_not_include_the_waits_between_its_attempts(sim, steady_secs, said):
    flow = af.Workflow("two")
    flow.add(price, "yen", id="flaky", duration=1, retries=1, backoff=20)
    flow.add(int, id="steady", duration=steady_secs)
    assert longest_in_each_view(sim.submit(flow).wait(), sim) == said


# --- functions -----------------------------------------------------------------------------------------------


@pytest.fixture
def packages(sim):
    flow = af.Workflow("packages")
    first = flow.add(price, "eur", duration=4)
    parts = [flow.add(measure, first, id=chr(65 + i) * 3, duration=1) for i in range(16)]
    flow.add(sum, parts, duration=2)
    return sim.submit(flow).wait()


def test_a_group_is_named_after_its_function_and_counts_what_is_done(packages):
    assert texts(packages.graph())[-4:-2] == ["measure", "16 of 16"]


def test_the_timeline_has_a_colour_and_a_total_for_each_function_and_names_on_its_bars(packages):
    picture = packages.gantt()
    assert {"measure 16 s in total, 73 %", "price 4 s, 18 %", "sum 2 s, 9 %", "critical path", "AAA"} <= {
        *texts(picture)
    }
    assert [picture.svg().count(f"fill='{fill}'") - 1 for fill in FUNCTIONS[:3]] == [1, 16, 1]


def test_the_time_by_function_agrees_with_the_table_of_attempts(sim, packages):
    attempts = packages.frames.attempts()
    wanted = attempts.groupby(attempts.task.replace("^[A-Z]+$", "measure", regex=True)).run_s.sum()
    times = look(RunScene(packages), sim)["times"]
    assert {name: total for name, _, total, *_ in times} == pytest.approx(wanted.to_dict(), abs=1e-4)


def test_the_timeline_on_a_matplotlib_axis_has_the_functions_in_its_legend(failed):
    axis = failed.plot.gantt(pytest.importorskip("matplotlib.figure").Figure().add_subplot(), end=9)
    assert [each.get_text() for each in axis.get_legend().get_texts()] == ["price", "failed or lost"]
    assert axis.get_xlim()[1] == 9


def test_the_timeline_zooms_to_an_interval(packages):
    shown = texts(packages.gantt(start=4.5, end=4.9))
    assert ("8 attempts" in shown, "4.5 s" in shown, "0 s" in shown) == (True, True, False)
    assert "none in this interval" in texts(packages.gantt(start=99))
    for wrong in ({"start": 2, "end": 1}, {"start": "1"}, {"end": float("nan")}, {"start": -1}):
        with pytest.raises(af.InvalidConfig, match="start before end"):
            packages.gantt(**wrong)


def test_no_bar_is_labelled_with_a_bare_number(sim):
    shown = texts(sim.map(measure, range(200), duration=1).wait().gantt())
    assert not [each for each in shown if each.isdigit()]


def test_long_names_differ_in_the_graph_and_on_the_bars(sim):
    flow = af.Workflow("lake")
    for month in range(1, 7):
        flow.add(
            measure, id=f"load_s3://company-datalake/sales/year=2024/month={month:02}/{'x' * 200}.parquet"
        )
    run = sim.submit(flow).wait()
    for picture in (run.graph(), run.gantt()):
        assert {"01", "02", "03", "04", "05", "06"} <= {*re.findall(r"month=(\d+)", " ".join(texts(picture)))}


# --- the table of tasks --------------------------------------------------------------------------------------


def test_the_table_of_tasks_is_sorted_and_filtered_over_all_tasks(sim):
    flow = af.Workflow("many")
    for i in range(ROWS + 20):
        flow.add(measure, id=f"part-{i}", duration=0.01 * (1 + i * 7 % 120))
    flow.add(measure, id="never", group="nowhere")
    run = sim.submit(flow)
    sim.run_for(60)
    scene = RunScene(run)
    look(scene, sim)

    def tasks(column=None, descending=False, words=""):
        given = {"filter": words, "column": column and COLUMNS.index(column), "descending": descending}
        table = scene.action("tasks", given).call()["table"]
        return [row[0] for row in table["rows"]], table["more"]

    by_time = list(run.frames.tasks().dropna(subset="run_s").sort_values("run_s").task)
    assert tasks("took") == (by_time[:ROWS], 21)
    assert tasks("took", descending=True) == (by_time[::-1][:ROWS], 21)
    assert tasks("task")[0][:4] == ["never", "part-0", "part-1", "part-2"]
    assert tasks("took", words="READY measure") == (["never"], 0)
    with pytest.raises(af.InvalidConfig, match="no column 99"):
        scene.action("tasks", {"filter": "", "column": 99}).call()


# --- inside a running task -----------------------------------------------------------------------------------


def test_a_card_follows_the_output_and_progress_of_a_running_task():
    printed, go_on = threading.Event(), threading.Event()

    def train():
        print(*range(5000), "\x1b[31m<b>loss</b>\x1b[0m\x07", sep="\n")
        af.current_task().progress(1, 4)
        printed.set()
        go_on.wait(SOON)
        print("saved")

    with af.Cluster(masters=1, workers=1) as cluster:
        run = cluster.submit(train)
        assert printed.wait(SOON)
        scene = RunScene(run)
        read = scene.action("output", {"task": 0}).call
        until(lambda: read()["output"].get("progress") == 0.25)
        card, data = read()["output"], look(scene, cluster)
        assert card["text"].splitlines() == [*map(str, range(4801, 5000)), "<b>loss</b>\\x07"]
        assert (card["is_cut"], card["may_change"], card["done"], card["total"]) == (True, True, 1, 4)
        assert (data["partial"], data["running"][0][4]) == (0.25, 0.25)
        assert "train: running, 25 %" in run._repr_mimebundle_()["text/plain"]
        assert "<b>loss</b>\\x07" in texts(run.plot.task("train"))
        assert any(each.startswith("memory of this process: ") for each in texts(cluster.plot.panel()))
        go_on.set()
        run.wait(SOON)
    card = read()["output"]
    assert (card["text"].splitlines()[-1], card["may_change"], card["progress"]) == ("saved", False, None)


def test_the_tasks_that_a_run_adds_are_named_after_their_functions(sim):
    def plan():
        inner = af.Workflow("inner")
        inner.add(measure, id="Flask")
        return inner

    flow = af.Workflow("growing")
    flow.add(plan)
    flow.map(abs, flow.add(range, 1), id="each")
    status = run_status(progress_of(sim.submit(flow).wait()))
    functions = dict(zip(status.ids, status.functions, strict=True))
    assert [functions[task] for task in ("plan/Flask", "each[0]", "each")] == ["measure", "abs", ""]
