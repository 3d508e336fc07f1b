"""While a cell is busy: views go on, controls act, an interrupt leaves the run alive."""

import re

import pytest
from playwright.sync_api import expect

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

MAKE = """
import agentflow as af, threading, time
cluster = af.Cluster(masters=3, workers=2)
flow = af.Workflow("slow")
cluster
"""
UNTIL = """
def until(alive):
    while cluster.masters["master-2"].alive is not alive:
        time.sleep(0.05)
killed = flow.add(until, False, id="killed")
flow.add(until, True, id="restarted", after=[killed])
run = cluster.submit(flow)
"""
GATE = """
gate = threading.Event()
flow.add(gate.wait)
run = cluster.submit(flow)
print("submitted")
run.wait()
"""
WAITS = [
    pytest.param("run.wait(); print('over')", id="run.wait()"),
    pytest.param("await run; print('over')", id="await run"),
]


@pytest.mark.parametrize("wait", WAITS)
def test_clicks_act_and_updates_flow_while_a_cell_waits(sheet, wait):
    """The cell waits for what the clicks do: were they heard after it only, it would never end."""
    book = sheet(MAKE, UNTIL + wait)
    book.begin()
    panel = book.at("af-cluster")
    expect(panel).to_contain_text("1 running")
    panel.locator("[data-node='master-2']").click()
    panel.get_by_role("button", name="kill", exact=True).click()
    expect(book.at("af-line")).to_have_text("cluster.kill('master-2')")
    expect(panel).to_contain_text("quorum 2 of 3")
    panel.get_by_role("button", name="restart", exact=True).click()
    expect(panel).to_contain_text("quorum 3 of 3")
    expect(book.page.locator(".jp-OutputArea-output", has_text="over")).to_be_visible()


def test_an_interrupt_ends_the_waiting_and_not_the_run(sheet):
    book = sheet(MAKE, GATE)
    book.begin()
    expect(book.page.locator(".jp-OutputArea-output", has_text="submitted")).to_be_visible()
    expect(book.at("af-cluster")).to_contain_text("1 running")
    book.command("kernelmenu:interrupt")
    expect(book.page.locator(".jp-OutputArea-output", has_text="KeyboardInterrupt")).to_be_visible()
    assert "True" in book.execute("gate.set(); print(run.wait(60).ok)")


@pytest.mark.parametrize("part", ["af-disc", pytest.param("af-name", marks=pytest.mark.long)])
def test_a_press_on_a_node_counts_though_it_is_drawn_anew_meanwhile(sheet, part):
    book = sheet(MAKE)
    assert book.run()
    node = book.page.locator("[data-node='master-3']")
    expect(book.at("af-cluster")).to_contain_text("quorum 3 of 3")
    # What lies on top in the middle of it does not matter to a person, and not here.
    node.locator(f".{part}").hover(force=True)
    book.page.mouse.down()
    book.execute("cluster.pause('master-3')")
    expect(node).to_contain_text("paused")
    book.page.mouse.up()
    expect(node).to_have_attribute("aria-pressed", "true")


@pytest.mark.smoke
def test_controls_do_what_their_line_says(sheet):
    book = sheet("import agentflow as af\nmine = af.Cluster(masters=5, workers=1)\nmine")
    assert book.run()
    panel, line = book.at("af-cluster"), book.at("af-line")
    panel.get_by_role("button", name="kill leader").click()
    expect(line).to_have_text(re.compile(r"mine\.kill\('master-\d'\)"))
    expect(panel).to_contain_text("quorum 4 of 5")
    panel.get_by_role("button", name="add worker").click()
    expect(line).to_have_text("mine.add_worker()")
    expect(panel).to_contain_text("2 of 2 up")
    ring = panel.locator(".af-ringsvg")
    ring.scroll_into_view_if_needed()
    box = ring.bounding_box()
    across = box["y"] + box["height"] * 0.3
    book.page.mouse.move(box["x"] + 8, across)
    book.page.mouse.down()
    book.page.mouse.move(box["x"] + box["width"] - 8, across, steps=6)
    book.page.mouse.up()
    expect(line).to_have_text(re.compile(r"mine\.partition\(\{.*'master-1'.*\}\)"))
    expect(panel).to_contain_text("partitioned for")
    panel.get_by_role("button", name="heal").click()
    expect(line).to_have_text("mine.heal()")
    panel.get_by_role("button", name="network").click()
    panel.get_by_label("speed").select_option("0")
    expect(line).to_have_text("mine.speed = 0")
    panel.get_by_label("speed").select_option("1")
    expect(line).to_have_text("mine.speed = 1")
    assert "1.0 4" in book.execute("print(mine.speed, sum(m.alive for m in mine.masters.values()))")


def test_the_keyboard_reaches_every_node_and_what_can_be_done_to_it(sheet):
    book = sheet("import agentflow as af\ncluster = af.Cluster(masters=3, workers=1)\ncluster")
    assert book.run()
    node = book.page.locator("[data-node='master-3']")
    node.focus()
    book.page.keyboard.press("Enter")
    expect(node).to_have_attribute("aria-pressed", "true")
    button = book.page.get_by_role("button", name="pause", exact=True)
    button.focus()
    book.page.keyboard.press("Enter")
    expect(book.at("af-line")).to_have_text("cluster.pause('master-3')")
    expect(node).to_contain_text("paused")
    unnamed = book.page.evaluate(
        """() => [...document.querySelectorAll('.af-live button, .af-live input, .af-live select, .af-live [tabindex="0"]')]
            .filter(e => !(e.getAttribute('aria-label') || e.textContent.trim() || e.title)).length"""
    )
    assert unnamed == 0


def test_a_running_cell_keeps_its_matplotlib_curves_through_heartbeats_and_clicks(sheet):
    plot = "import matplotlib.pyplot as plt\nplt.plot([0, 1])\n"
    book = sheet(MAKE, plot + UNTIL + "run.wait()\nplt.plot([1, 0])\nprint('curves:', len(plt.gca().lines))")
    book.begin()
    panel = book.at("af-cluster")
    expect(panel).to_contain_text("1 running")
    book.page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")  # sends a heartbeat
    panel.locator("[data-node='master-2']").click()
    panel.get_by_role("button", name="kill", exact=True).click()
    expect(panel).to_contain_text("quorum 2 of 3")
    panel.get_by_role("button", name="restart", exact=True).click()
    assert book.page.locator(".jp-OutputArea-output", has_text="curves:").inner_text().strip() == "curves: 2"
    expect(book.page.locator(".jp-RenderedImage img")).to_have_count(1)
