"""On a laptop's screen, the views fit, keep their keys and selections, and show their notices within sight."""

import re

import pytest
from playwright.sync_api import expect

from .test_freezing import RESTART

pytestmark = pytest.mark.slow

WORK = """
import agentflow as af, queue
cluster, lines = af.Cluster(masters=3, workers=4), queue.SimpleQueue()
def download_invoices(n):
    while True:
        print(lines.get())
def download_customers_of_all_northern_and_southern_regions(n):
    pass
for n in range(5):
    cluster.map(abs, [n, n]).wait(progress=False)
"""
BACKLOG = """
run = cluster.map(download_invoices, range(40))
later = [cluster.map(download_customers_of_all_northern_and_southern_regions, range(9)) for _ in range(3)]
"""
FILM = "af.Simulation(masters=5, seed=7).run_for(5).film()"
FITS = "e => e.scrollWidth <= e.clientWidth"
ENDS_AT_ROW = """e => [...e.children].some(
    (row) => Math.abs(row.getBoundingClientRect().bottom - e.getBoundingClientRect().bottom) <= 1)"""


def test_every_view_says_at_its_top_that_the_kernel_is_lost_and_claims_nothing_live(sheet):
    views = "cluster, run, cluster.watch('line'), cluster.watch('workers'), af.Simulation(masters=1)"
    book = sheet(WORK + BACKLOG, f"af.dashboard({views})", height=3600)
    assert book.run()
    book.page.get_by_role("button", name="run-6").click()
    expect(book.at("af-opened")).to_contain_text("16 running")
    book.page.evaluate(RESTART)
    views = book.page.locator(".af-live")
    expect(views).to_have_text([re.compile("^The kernel has stopped")] * 6)
    assert not re.search(r"quorum|tasks/s|16 running|running for|3 masters", str(views.all_inner_texts()))


def test_a_clicks_line_and_alerts_are_within_sight_and_move_no_button(sheet):
    book = sheet(WORK + BACKLOG, "cluster", height=500)
    assert book.run()
    panel, line = book.at("af-cluster"), book.at("af-line")
    expect(panel).to_contain_text("16 running")
    # Milliseconds are wider than seconds, so a long name takes one more line until its run is a second old.
    expect(panel.get_by_role("group", name="runs")).not_to_contain_text(re.compile(r"\d ms"))
    for button, call, alerts in [
        ("kill worker-4", "kill('worker-4')", "worker-4"),
        ("kill leader", "kill('master-", "master-"),
    ]:
        pressed = panel.get_by_role("button", name=re.compile(button.replace("kill", "(kill|restart)")))
        pressed.hover()
        before = pressed.bounding_box()["y"] - panel.bounding_box()["y"]
        pressed.click()
        expect(line).to_contain_text(call)
        expect(line).to_be_in_viewport(ratio=1)
        expect(panel.get_by_role("alert").filter(has_text=alerts).first).to_be_in_viewport(ratio=1)
        below_top = "e => e.getBoundingClientRect().y - e.closest('.af-live').getBoundingClientRect().y"
        assert pressed.evaluate(below_top) == pytest.approx(before, abs=1)


def test_names_rows_and_films_fit_and_earlier_runs_unfold(sheet):
    book = sheet(WORK + BACKLOG, "cluster", FILM, width=1030, height=2400)  # 1,280 with the file browser
    assert book.run()
    runs = book.page.get_by_role("group", name="runs")
    expect(runs.locator("b")).to_have_count(4)
    assert all(name.evaluate(FITS) for name in runs.locator("b").all())
    assert runs.evaluate(ENDS_AT_ROW)
    expect(book.page.get_by_role("toolbar", name="film")).to_be_in_viewport(ratio=1)
    assert book.page.locator(".af-film").evaluate(FITS)
    book.page.get_by_role("button", name="and 5 earlier").click()
    runs.get_by_role("button", name="run-1").click()
    expect(book.at("af-opened")).to_contain_text("run-1, 2 tasks")


def test_keys_stay_in_the_controls_except_those_that_run_a_cell(sheet):
    book = sheet(WORK + BACKLOG, "cluster", FILM, height=2400)
    assert book.run()
    page, line = book.page, book.at("af-line")
    menu = page.get_by_label("priority of map download_invoices")
    for key, priority in [("ArrowUp", "high"), ("ArrowUp", "urgent"), ("m", "medium")]:
        menu.press(key)
        expect(line).to_contain_text(f"reprioritize('{priority}')")
        expect(book.at("af-queue")).to_contain_text(re.compile(f"{priority} (24|51)"))
    page.get_by_role("button", name="network").click()
    page.get_by_role("slider", name="loss").press("ArrowRight")
    expect(line).to_have_text("cluster.network.loss = 0.01")
    page.get_by_role("button", name="check", exact=True).press("m")
    seek = page.locator(".af-film").get_by_role("slider")
    seek.click()  # stops the film
    for key in ("End", "Home", "ArrowRight", "m", "ArrowUp"):
        seek.press(key)
    expect(seek).to_have_value("2")
    expect(page.locator(".jp-CodeCell")).to_have_count(3)
    seek.press("Shift+Enter")
    expect(page.locator(".jp-InputPrompt", has_text="[4]")).to_be_visible()


def test_selected_output_stays_selected_while_the_task_prints(sheet):
    book = sheet(WORK, "run = cluster.submit(download_invoices, 0)\nlines.put('first line')\nrun")
    assert book.run()
    book.at("af-run").locator("[data-box]").click()
    output = book.at("af-output")
    output.dblclick(position={"x": 20, "y": 16})
    for text, shown in [("second", "second"), ("row\n" * 300 + "last", "paused while text is selected")]:
        book.execute(f"lines.put({text!r})")
        expect(book.at("af-detail")).to_contain_text(shown)
        assert book.page.evaluate("getSelection().toString()") == "first"
    book.page.evaluate("getSelection().removeAllRanges()")
    expect(output).to_contain_text("last")


@pytest.mark.parametrize("lines", [22, 45], ids=["next cell in sight", "next cell below the window"])
def test_shift_enter_leaves_the_whole_ring_in_sight(sheet, lines):
    tall = "# a line\n" * lines
    make = "import agentflow as af\ncluster = af.Cluster(masters=3, workers=4)\ncluster"
    book = sheet(tall + make, "pass", tall, tall, height=720)
    book.page.locator(".jp-Cell .jp-InputPrompt").first.click(position={"x": 5, "y": 5})
    book.page.keyboard.press("Shift+Enter")
    expect(book.page.locator(".af-ringsvg")).to_be_attached()
    expect(book.page.locator(".af-ringsvg")).to_be_in_viewport(ratio=0.99, timeout=10_000)
    expect(book.at("af-leader")).to_be_in_viewport()
