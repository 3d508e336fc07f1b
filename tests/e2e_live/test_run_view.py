"""The view of a run in a real browser: every task can be found and clicked, at any number, also after the end."""

import re

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.slow

MANY = """
import agentflow as af
cluster = af.Cluster(masters=1, workers=2)
def price(row):
    if row == 3:
        raise ValueError("row 3 has no price")
    return row
forty = cluster.map(price, range(40))
many = cluster.map(price, range(2_000))
_ = forty.wait(), many.wait()
"""


def test_the_one_that_failed_stands_out_and_can_be_clicked_long_after_the_end(sheet, pictures):
    book = sheet(MANY, "forty.watch()", "many.watch()", height=2400)
    assert book.run()
    views = book.page.locator("[data-testid='af-run']")
    expect(views).to_have_count(2)
    few, many = views.nth(0), views.nth(1)

    expect(few.locator("[data-box]")).to_have_count(1)
    expect(few.locator("[data-box]")).to_contain_text("price39 of 40✗ 1 failed")
    tiles = few.locator("[data-task]")
    expect(tiles).to_have_count(40)
    room, first, last = few.bounding_box(), tiles.first.bounding_box(), tiles.last.bounding_box()
    assert last["y"] - first["y"] < 100, "they are not a column"
    assert first["width"] > 20, "and can be read"
    assert first["x"] - room["x"] < 60
    tiles.nth(3).click()
    expect(few.get_by_test_id("af-traceback")).to_contain_text("row 3 has no price")

    cells = many.locator(".af-tasks .af-back")
    box = cells.bounding_box()
    assert box["height"] < 260
    cells.click(position={"x": 3 * 7 + 3, "y": 3})
    expect(many.get_by_test_id("af-detail")).to_contain_text("price[3]")
    expect(many.get_by_test_id("af-traceback")).to_contain_text("row 3 has no price")
    few.screenshot(path=pictures / "run-40.png")
    many.screenshot(path=pictures / "run-2000.png")


def test_a_run_that_has_ended_is_drawn_again_for_another_theme_and_another_width(sheet):
    book = sheet(
        "import agentflow as af\nrun = af.Cluster(masters=1, workers=2).map(abs, range(40))\nrun.wait()\nrun.watch()"
    )
    assert book.run()
    canvas = book.at("af-gantt")
    expect(canvas).to_be_visible()
    light = canvas.evaluate("e => e.toDataURL()")
    book.lab.theme(True, book.page)
    book.page.wait_for_function(
        "([e, light]) => e.toDataURL() !== light", arg=[canvas.element_handle(), light]
    )
    book.page.set_viewport_size({"width": 700, "height": 1500})
    book.page.wait_for_function(
        "e => Math.abs(e.width / devicePixelRatio - e.getBoundingClientRect().width) < 1 && e.width < 600",
        arg=canvas.element_handle(),
    )


def test_the_time_to_go_is_not_guessed_from_tasks_that_were_quick(sheet):
    book = sheet(
        """
import agentflow as af, threading
cluster = af.Cluster(masters=1, workers=4)
flow = af.Workflow("mixed")
flow.map(abs, range(9))
enough = threading.Event()
flow.add(enough.wait, id="slow")
cluster.submit(flow)"""
    )
    assert book.run()
    view = book.at("af-run")
    expect(view).to_contain_text(re.compile(r"running for 1\d\.?\d? s"))
    expect(view).not_to_contain_text("to go")
    book.execute("enough.set()")


@pytest.mark.smoke
def test_a_retry_runs_the_corrected_function_and_warns_where_it_was_requested(sheet, pictures):
    corrected = "def price(row):\n    warnings.warn('{}')\n    return row"
    book = sheet(
        "import agentflow as af, warnings\ncluster = af.Cluster(masters=1, workers=1)\n"
        "warnings.simplefilter('default', UserWarning)\n"  # the test server passes on PYTHONWARNINGS=ignore
        "def price(row):\n    raise ValueError('no price')\nrun = cluster.map(price, range(3)).wait()",
        "run",
        corrected.format("odd value"),
    )
    assert book.run()
    expect(book.at("af-progress")).to_have_text("✗ all failed")
    book.at("af-failure").click()
    expect(book.at("af-traceback")).to_contain_text("no price")
    retry = book.page.get_by_role("button", name="retry failed tasks")
    parts = [retry, *map(book.at, ("af-detail", "af-failures", "af-gantt"))]
    tops = [each.bounding_box()["y"] for each in parts]
    assert tops == sorted(tops)
    book.at("af-run").screenshot(path=pictures / "run-failed.png")

    retry.press("Enter")
    expect(book.at("af-progress")).to_have_text("100 %")
    expect(book.at("af-provenance")).to_contain_text("retried with the new definition of price")
    expect(book.page.locator(".jp-CodeCell").nth(1)).to_contain_text("UserWarning: odd value")
    expect(book.page.locator(".jp-CodeCell").nth(1)).not_to_contain_text("is retried")
    expect(book.at("af-run")).to_be_focused()
    expect(book.at("af-gantt")).to_have_attribute("aria-label", re.compile("retried .* later"))
    expect(book.at("af-run-verdict").filter(has_text="failed")).to_have_count(0)
    book.at("af-run").screenshot(path=pictures / "run-retried.png")
    book.execute(corrected.format("rare value"))
    assert "UserWarning: rare value" in book.execute("_ = run.retry(failed_only=False).wait()")


FLIGHTS = """
import agentflow as af
cluster = af.Cluster(masters=1, workers=2)
def load(path): return [] if "LGA" in path else [1, 2]
def clean(rows): return rows
def fit(rows): return sum(rows) / len(rows)
flow = af.Workflow("delays")
paths = [f"data/flights_2013_{port}.csv" for port in (*range(45), "LGA", *range(45, 96))]
flow.add(sum, [flow.add(fit, flow.add(clean, flow.add(load, path))) for path in paths])
run = cluster.submit(flow).wait()
"""


@pytest.mark.parametrize("dark", [False, pytest.param(True, marks=pytest.mark.long)], ids=["light", "dark"])
def test_a_failure_is_found_by_its_file_and_a_button_recomputes_the_stale_results(sheet, pictures, dark):
    book = sheet(FLIGHTS, "run", "def clean(rows): return [*rows, 3]", dark=dark, height=2000)
    assert book.run()
    view, call = book.at("af-run"), "fit(clean(load('data/flights_2013_LGA.csv')))"
    expect(book.at("af-failures")).to_contain_text(call)
    view.locator(".af-boxlabel").nth(2).click()
    expect(book.at("af-box-list").locator("tbody tr").first).to_contain_text(call)
    book.at("af-find").fill("lga")
    book.at("af-find").press("Enter")
    expect(book.at("af-detail")).to_contain_text("load-46")

    view.get_by_role("button", name="retry failed tasks").click()
    stale = book.at("af-stale-results")
    expect(stale).to_contain_text("97 stale results from the old definition of clean")
    expect(stale).to_contain_text("run.retry(tasks=[t for t in run.tasks if t.startswith('clean')])")
    expect(view).not_to_contain_text("new definition")
    book.page.locator(".jp-CodeCell").nth(1).screenshot(path=pictures / f"run-stale-{dark}.png")
    stale.get_by_role("button", name="recompute").click()
    expect(book.at("af-progress")).to_have_text("100 %")
    expect(stale).to_have_count(0)
    expect(book.at("af-provenance")).to_have_text("retried with the new definition of clean")
    assert "195.0 97" in book.execute(
        "print(run.result(), list(run.frames.attempts().function).count('load'))"
    )


@pytest.mark.parametrize("dark", [False, pytest.param(True, marks=pytest.mark.long)], ids=["light", "dark"])
def test_a_run_says_what_it_waits_for_and_remembers_it(sheet, pictures, dark):
    book = sheet(
        "import agentflow as af\nsim = af.Simulation(masters=1, workers=1)\nsim.run_for(10)\n"
        "first = sim.map(abs, range(4), duration=8)\nrun = sim.map(str, range(4), duration=2)\nsim.run_for(4)",
        "run.watch()",
        dark=dark,
    )
    assert book.run()
    expect(book.at("af-run-verdict")).to_have_text("Tasks waited 4 s for run-1 (map abs).")
    book.execute("_ = run.wait()")
    expect(book.at("af-run-verdict")).to_have_text("Tasks waited 8 s for run-1 (map abs).")
    expect(book.at("af-gantt")).to_have_attribute("aria-label", re.compile("waiting for run-1"))
    book.at("af-run").screenshot(path=pictures / f"run-explained-{'dark' if dark else 'light'}.png")
