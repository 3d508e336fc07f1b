"""What people do without thinking: wait for a run, keep an eye on a cluster."""

import re

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.timeout(600)

WAIT = """
import agentflow as af, pathlib, time
def until_told():
    while not pathlib.Path("go").exists():
        time.sleep(0.05)
cluster = af.Cluster(masters=3, workers=2, name="lab")
flow = af.Workflow("etl")
flow.map(int, range(5))
flow.add(until_told)
run = cluster.submit(flow)
run.wait()
print("over")
"""


@pytest.mark.slow
def test_a_wait_is_one_line_that_ends_quietly_and_a_cluster_fits_one_that_unfolds(sheet, pictures):
    book = sheet(WAIT, "cluster.watch('line')", width=900, height=700)
    book.begin()
    line = book.page.locator(".agentflow-wait")
    expect(line).to_contain_text("5 of 6 tasks")
    expect(line.locator(".bar")).to_be_visible()
    book.page.screenshot(path=pictures / "waiting.png")
    (book.lab.root / "go").touch()
    expect(line).to_have_text(re.compile(r"^etl: 6 tasks, waited \d+ s$"))
    brief = book.at("af-line-view")
    expect(brief).to_contain_text("3 of 3 masters")
    brief.get_by_role("button").click()
    expect(book.at("af-quorum")).to_contain_text("3 of 3")
    book.page.get_by_role("button", name="line", exact=False).click()
    expect(brief).to_be_visible()
