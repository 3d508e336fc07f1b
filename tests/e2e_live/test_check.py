"""The button that checks a run, and the three kinds of verdict, in a real browser."""

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.slow

RUNS = """
import calendar, random
import agentflow as af
cluster = af.Cluster(masters=1, workers=1)
calendar.setfirstweekday(calendar.SUNDAY)
def first_week(year):
    return {"year": year, "days": calendar.monthcalendar(year, 3)[0]}
def draw(size):
    return random.random()
good = cluster.map(first_week, range(2000, 2030)).wait()
bad = cluster.map(first_week, range(2000, 2030), executor="processes").wait()
unclear = cluster.map(draw, range(5)).wait()
"""

SLOW = """
import threading, time
import agentflow as af
cluster = af.Cluster(masters=1, workers=1)
gate = threading.Event()
def held(item):
    if item == 2:
        gate.wait()
    return item
gate.set()
run = cluster.map(held, range(5)).wait()
gate.clear()
run"""


@pytest.mark.parametrize("theme", ["light", pytest.param("dark", marks=pytest.mark.long)])
def test_the_button_and_a_cell_show_the_verdict(sheet, pictures, theme):
    cells = RUNS, "bad", "good.check()", "bad.check()", "unclear.check()"
    book = sheet(*cells, height=2000, dark=theme == "dark")
    assert book.run()
    headlines = book.page.locator(".jp-OutputArea-output > .agentflow > h4")
    expect(headlines).to_contain_text(["The same results", "Other results", "Unknown whether"])
    expect(book.at("af-check")).to_have_text("check: repeat 20 calls")
    book.at("af-check").click()
    result = book.at("af-check-result")
    expect(result).to_contain_text("Repeated 20 of 30 calls; 20 differ.")
    expect(result).to_contain_text("differs at result['days']")
    expect(book.at("af-line")).to_have_text("bad.check()")
    book.page.screenshot(path=pictures / f"check-{theme}.png")
    result.get_by_label("close").click()
    expect(result).to_have_count(0)


def test_a_slow_check_shows_its_progress_leaves_the_view_usable_and_can_be_stopped(sheet, pictures):
    book = sheet(SLOW)
    assert book.run()
    book.at("af-check").click()
    result = book.at("af-check-result")
    expect(result).to_contain_text("checking: 2 of 5 calls repeated")
    book.at("af-run").get_by_role("button", name="held[0]: done").click()
    expect(book.at("af-detail")).to_contain_text("completed")
    book.at("af-run").screenshot(path=pictures / "check-running.png")
    result.get_by_text("stop").click()
    expect(result).to_contain_text("stopping after this call")
    book.execute("gate.set()")
    expect(result).to_contain_text("stopped after 3 of 5 calls")
    book.at("af-check").click()
    expect(result).to_contain_text("all agree")
    book.execute("run.retry(failed_only=False).wait()")
    expect(result).to_have_count(0)


def test_a_cell_that_checks_shows_its_progress_and_can_be_interrupted(sheet):
    slow = "def slow(item):\n    time.sleep(0.6)\n    return held(item)\n"
    book = sheet(
        f"{SLOW}\n{slow}gate.set()\nrun = cluster.map(slow, range(5)).wait()\ngate.clear()\nrun.check()"
    )
    book.begin()
    expect(book.page.locator(".agentflow-wait").last).to_contain_text("2 of 5 calls")
    book.command("kernelmenu:interrupt")
    expect(book.page.locator(".jp-OutputArea")).to_contain_text("KeyboardInterrupt")
