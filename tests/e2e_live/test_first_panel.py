"""The panel fits a laptop's window, has one ring, and explains its words and controls."""

import re

import pytest
from playwright.sync_api import expect

pytestmark = pytest.mark.slow

WORK = """
import agentflow as af, threading
cluster, end = af.Cluster(masters=3, workers=4), threading.Event()
def forecast(n):
    end.wait()
earlier = [cluster.map(each, range(50)).wait(progress=False) for each in (abs, str)]
run = cluster.map(forecast, range(100))
"""
CENTRES = """discs => discs.map((each) => {
    const [box, stage] = [each, each.getRootNode().host ?? each].map((node, isStage) => (isStage ? node.closest(".af-stage") : node).getBoundingClientRect());
    return [box.x + box.width / 2 - stage.x, box.y + box.height / 2 - stage.y].map(Math.round).join();
})"""
UNEXPLAINED = ":is(button, input, select, [role=button]):not([aria-description])"


@pytest.mark.parametrize("dark", [False, pytest.param(True, marks=pytest.mark.long)], ids=["light", "dark"])
def test_the_panel_fits_a_laptop_and_its_one_ring_replays_an_election_and_returns(sheet, pictures, dark):
    book = sheet(WORK, "cluster", width=1030, height=720, dark=dark)  # 1,280 with the file browser
    assert book.run()
    panel = book.at("af-cluster")
    replay = book.at("af-replay")

    def check_fit(moment):
        book.page.mouse.move(0, 0)
        panel.evaluate("e => e.scrollIntoView()")
        book.page.screenshot(path=pictures / f"laptop-{moment}-{'dark' if dark else 'light'}.png")
        expect(panel.locator(".af-stage svg")).to_have_count(1)
        for part in ".af-head", ".af-work", ".af-workers", ".af-stage", ".af-reigns":
            expect(panel.locator(part)).to_be_in_viewport(ratio=0.99)

    expect(panel).to_contain_text("84 waiting")
    expect(panel.get_by_role("button", name=": leader")).to_have_text(
        re.compile(r"^term \d+master-\dleader$")
    )
    expect(panel).to_contain_text(re.compile(r"“kill leader” crashes master-\d; the others elect"))
    expect(panel).to_contain_text("all 3 masters agree")
    expect(panel.locator(".af-logs, .af-knobs")).to_have_count(0)
    check_fit("before")
    places = set(panel.locator(".af-disc").evaluate_all(CENTRES))

    panel.get_by_role("button", name="kill leader").click()
    replay.get_by_role("button", name="pause").click()
    replay.get_by_role("slider").press("End")
    check_fit("replay")
    assert set(replay.locator("circle[r='24']").evaluate_all(CENTRES)) == places
    expect(panel.locator(UNEXPLAINED)).to_have_count(0)

    replay.get_by_role("button", name="play").click()
    expect(panel.get_by_role("button", name=": crashed")).to_be_visible()
    expect(panel).to_contain_text(re.compile(r"2 masters agree; master-\d is down"))
    check_fit("after")

    tooltip = panel.get_by_role("tooltip")
    panel.get_by_role("button", name="kill leader").hover()
    expect(tooltip).to_contain_text("no majority is left")
    panel.locator(".af-head [data-explained]").first.click()
    for sentence in "The term is", "are committed", "A quorum is a majority of the masters, here 2":
        book.page.keyboard.press("Tab")
        expect(tooltip).to_contain_text(sentence)
        expect(tooltip).to_be_in_viewport(ratio=1)
    book.page.screenshot(path=pictures / f"laptop-hint-{'dark' if dark else 'light'}.png")
    for name in "^log$", "^network$", ": follower":
        panel.get_by_role("button", name=re.compile(name)).click()
    expect(panel.locator(".af-log")).to_have_count(3)
    expect(panel.get_by_role("button", name="make leader")).to_be_visible()
    expect(panel.locator(UNEXPLAINED)).to_have_count(0)
    panel.get_by_role("button", name="kill leader").click()
    expect(panel).to_contain_text("16 last seen running")
    book.execute("end.set()")


def test_a_panel_that_appears_just_after_an_election_replays_it_until_the_ring_is_pressed(sheet):
    book = sheet(
        "import agentflow as af\ncluster = af.Cluster()\ncluster.watch('workers')",
        "cluster.kill(cluster.leader)\ncluster.submit(abs, 1).wait(progress=False)\ncluster",
    )
    assert book.run()
    replay = book.at("af-replay")
    replay.get_by_role("button", name="pause").click()
    replay.locator("svg").click()
    expect(book.at("af-cluster").get_by_role("button", name=": crashed")).to_be_visible()
