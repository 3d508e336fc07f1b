"""The live view of a workload whose servers are programs."""

import node_program
import pytest
from playwright.sync_api import expect

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

START = f"""
import agentflow as af, psutil, sys
command = [sys.executable, {node_program.__file__!r}, "correct"]
"""


def test_a_cell_shows_its_programs_and_an_interrupt_ends_them(sheet, pictures):
    book = sheet(START, "af.workload('broadcast', command, nodes=3, seconds=500, rate=2, latency=200)")
    book.begin()
    panel = book.at("af-programs")
    expect(book.at("af-tables")).to_contain_text("broadcast_ok")
    panel.locator("[data-node='n2']").click()
    panel.get_by_role("button", name="kill", exact=True).click()
    expect(panel.locator("[data-node='n2']")).to_contain_text("crashed")
    panel.get_by_role("button", name="cut off").click()
    expect(panel).to_contain_text("partitioned for")
    book.page.screenshot(path=pictures / "programs.png")
    panel.get_by_role("button", name="restart").click()
    expect(panel.locator("[data-node='n2']")).not_to_contain_text("crashed")
    book.command("kernelmenu:interrupt")
    expect(book.page.locator(".jp-OutputArea-output", has_text="KeyboardInterrupt")).to_be_visible()
    expect(panel).to_have_count(0)
    assert book.execute("print(psutil.Process().children(recursive=True))").strip() == "[]"


def test_the_result_replaces_the_live_view(sheet, pictures):
    book = sheet(START, "af.workload('echo', command, nodes=2, seconds=3)", dark=True)
    assert book.run()
    expect(book.page.locator(".jp-OutputArea-output", has_text="valid")).to_be_visible()
    expect(book.at("af-programs")).to_have_count(0)
    book.page.screenshot(path=pictures / "programs-result.png")
    assert "widget-view" not in str(book.save()["cells"])
