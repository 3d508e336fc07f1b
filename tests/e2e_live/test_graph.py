"""The graph of a run in a real browser: it fits its cell, and a click or a search leads into the run."""

import pytest
from playwright.sync_api import expect

FILES = """
import agentflow as af
def read(x): return x
def parse(x): return 1 // (x - 41)
def score(x): return x
def save(x): return x
flow, ends = af.Workflow("files"), []
for value in range(50):
    for step in (read, parse, score, save):
        value = flow.add(step, value)
    ends.append(value)
flow.add(sum, ends, flow.add(abs, 1, id="<b>limit</b>"), id="report")
run = af.Cluster(masters=1, workers=2).submit(flow).wait()
run.watch()
"""
FITS = "e => e.scrollWidth <= e.clientWidth && e.scrollHeight <= e.clientHeight"


@pytest.mark.slow
@pytest.mark.smoke
@pytest.mark.parametrize("dark", [False, pytest.param(True, marks=pytest.mark.long)], ids=["light", "dark"])
def test_a_graph_fits_lists_failures_first_and_shows_what_a_task_needs(sheet, pictures, dark):
    # The cell is as wide as beside the file browser in a window of 1,280 px.
    book = sheet(FILES, "run.graph()", dark=dark, width=1000, height=2400)
    assert book.run()
    view, listed = book.at("af-run"), book.at("af-box-list")
    boxes, port = view.locator("[data-box]"), view.locator(".af-graphport")
    expect(boxes).to_contain_text(["read50 of 50", "parse49 of 50", "score49 of 50", "save49 of 50"])
    assert port.evaluate(FITS)
    assert book.page.locator(".agentflow:has(img)").last.evaluate(FITS)

    boxes.nth(1).click(position={"x": 20, "y": 10})
    rows = listed.locator("tbody tr")
    expect(rows).to_have_count(50)
    expect(rows.first).to_contain_text("parse-42parse(read(41))✗ failedZeroDivisionError")
    rows.first.get_by_role("button").click()
    expect(view).to_contain_text("parse-42 needs 1 task and is needed by 3")
    expect(view.locator(".af-edge.af-related")).to_have_count(4)
    expect(view.locator(".af-box.af-unrelated")).to_contain_text(["<b>limit</b>"])
    assert [each.get_attribute("d").count("M") for each in view.locator(".af-relatedcells").all()] == [1] * 4
    view.screenshot(path=pictures / f"graph-{'dark' if dark else 'light'}.png")
    listed.get_by_test_id("af-filter").fill("parse-5")
    expect(rows).to_have_count(2)
    listed.get_by_role("button", name="close the list").click()
    expect(listed).to_have_count(0)

    for _ in range(4):
        view.get_by_role("button", name="zoom into the graph").click()
    expect(boxes.last).not_to_be_in_viewport()
    for name, found in (("Report", boxes.last), ("read-2", boxes.first.locator(".af-chosencell"))):
        book.at("af-find").fill(name)
        book.at("af-find").press("Enter")
        expect(found).to_be_in_viewport(ratio=0.9)
    view.get_by_role("button", name="fit the graph").click()
    for label in view.locator(".af-boxlabel").all():
        expect(label).to_be_in_viewport(ratio=0.9)
