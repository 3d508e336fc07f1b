"""After any action a view keeps the focus, and its notices cover nothing. It needs no Popover API."""

import re

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.slow

WORK = """
import agentflow as af, threading
cluster, end = af.Cluster(masters=3, workers=2), threading.Event()
run = cluster.map(lambda n: end.wait(), range(20))
"""
FIGURE_8 = "import agentflow as af\nstory = af.scenario('figure 8')\nstory"
OVERFLOW_PX = (
    """slot => slot.firstChild.getBoundingClientRect().height - slot.getBoundingClientRect().height"""
)
IS_WHOLE = "e => e.scrollWidth <= e.clientWidth"


def test_the_panel_keeps_the_focus_when_its_button_is_disabled_or_removed(sheet):
    book = sheet(WORK, "cluster", reduced_motion="reduce")  # no replay takes the place of the ring
    assert book.run()
    panel = book.at("af-cluster")

    def press(name):
        button = panel.get_by_role("button", name=name, exact=True)
        expect(button).to_be_enabled()
        button.press("Enter")
        expect(panel).to_be_focused()

    expect(panel).to_contain_text("8 running")
    press("check")
    panel.get_by_role("button", name=": follower").first.press("Enter")
    press("cut off")
    expect(panel.get_by_role("button", name="cut off", exact=True)).to_have_count(0)
    press("heal")
    expect(panel.get_by_role("button", name="cut off", exact=True)).to_be_visible()
    press("pause")
    press("clear selection")
    press("kill worker-2")
    book.execute("end.set()")


def test_the_keys_of_a_player_work_at_the_end_of_its_story(sheet):
    book = sheet("import agentflow as af\naf.scenario('split vote')")
    assert book.run()
    steps = int(re.search(r"step 1 of (\d+)", book.at("af-story").inner_text())[1])
    for step in range(2, steps + 1):
        book.at("af-next").press("Enter")
        expect(book.at("af-story")).to_contain_text(f"step {step} of")
    expect(book.at("af-player")).to_be_focused()
    book.page.keyboard.press("h")
    expect(book.at("af-hide")).to_be_checked()


def test_alerts_that_arrive_while_the_pointer_is_below_cover_nothing_and_unfold_when_pointed_at(sheet):
    book = sheet(FIGURE_8, height=720)
    assert book.run()
    player, line = book.at("af-player"), book.at("af-line")
    alerts, slot = player.get_by_role("alert"), player.locator(".af-notices")
    for step in range(2, 5):
        book.at("af-next").click()
        expect(book.at("af-story")).to_contain_text(f"step {step} of")
    book.at("af-kill").click()
    expect(line).to_contain_text("kill(")
    book.page.keyboard.press(".")
    expect(line).to_contain_text("; story.step()")
    expect(alerts).to_have_count(4)
    assert slot.evaluate(OVERFLOW_PX) <= 1
    event = player.locator(".af-event").bounding_box()
    assert line.bounding_box()["y"] >= event["y"] + event["height"]
    alerts.first.hover()
    assert all(each.evaluate(IS_WHOLE) for each in alerts.all())
    assert slot.evaluate(OVERFLOW_PX) <= 1


def test_a_browser_without_popovers_loses_only_the_tooltips(sheet):
    book = sheet(WORK, "cluster", reduced_motion="no-preference")  # an option gives the test its own page
    book.page.evaluate("delete HTMLElement.prototype.togglePopover")
    assert book.run()
    panel = book.at("af-cluster")
    panel.get_by_role("button", name="kill leader").hover()
    expect(panel.locator(".af-m").first).to_be_attached()
    expect(panel.locator(".af-hint")).to_have_count(0)
    book.execute("end.set()")
