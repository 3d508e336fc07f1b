"""From the panel, one reads the agents' conversations, steers runs and workers, and opens a run."""

import pytest
from playwright.sync_api import expect

SETUP = """
import agentflow as af, threading
cluster, end = af.Cluster(masters=1, workers=2), threading.Event()
cluster.mark_unhealthy("worker-2", "<i>disk full")
cluster.add_worker("api", dedicated=True)
def hold(n):
    end.wait()
backlog = cluster.map(hold, range(30), priority="low")
calls = [cluster.submit(abs, n, group="gpu") for n in range(2)]
editor, writer = cluster.agent("editor"), cluster.agent("writer")
writer.on("task_request")(lambda message: message.content.upper())
editor.request("writer", "<img src=x>", timeout_ms=60_000).result()
with cluster.lock("ledger"):
    pass
cluster
"""
NOTE_DOTS = """e => new MutationObserver((changes) => {
    if (changes.some((each) => each.addedNodes.length)) e.dataset.flown = "yes";
}).observe(e, {childList: true})"""


@pytest.mark.slow
@pytest.mark.smoke
def test_clicks_lead_to_conversations_and_runs_and_change_the_queue(sheet, pictures):
    book = sheet(SETUP, height=2400)
    assert book.run()
    panel, agents, opened = book.at("af-cluster"), book.at("af-agents"), book.at("af-opened")

    def click(name, within=panel):
        within.get_by_role("button", name=name, exact=True).click()

    expect(book.at("af-locks")).to_contain_text("ledger")
    agents.get_by_role("button", name="writer → editor").click()
    expect(agents.locator(".af-mail-step")).to_contain_text(["<img src=x>", "<IMG SRC=X>"])
    flights = agents.locator(".af-mail-flights")
    flights.evaluate(NOTE_DOTS)
    book.execute("editor.request('writer', 7, timeout_ms=60_000)")
    expect(flights).to_have_attribute("data-flown", "yes")
    click("all messages")
    click("failures")
    expect(agents.locator(".af-mail-row")).to_contain_text(["✗ AttributeError"])

    expect(book.at("af-queue")).to_contain_text("low 26")
    panel.get_by_label("priority of map hold").select_option("urgent")
    expect(book.at("af-queue")).to_contain_text("urgent 26")
    click("drain worker-1")
    expect(panel.locator(".af-worker")).to_contain_text(["draining", "<i>disk full", "dedicated"])
    click("resume worker-2")
    expect(book.at("af-queue")).to_contain_text("urgent 22")

    click("run-1")
    expect(opened).to_contain_text("8 running")
    book.page.screenshot(path=pictures / "panel-sections.png")
    click("2 runs")
    click("run-3")
    expect(opened).to_contain_text("run-3, 1 task")
    click("cancel", opened)
    expect(opened.get_by_test_id("af-line")).to_have_text("cluster.runs['run-3'].cancel()")
    expect(panel.locator(".af-members")).to_contain_text("1 cancelled")
    click("close run-3")
    expect(opened).to_have_count(0)
    book.execute("end.set(); cluster.close()")
    expect(agents).to_contain_text("0 open, 4 messages, 1 failed")
