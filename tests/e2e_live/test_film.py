"""A film moves by itself in an image, stands where motion is not wanted, and obeys the controls of its page."""

import pytest
from playwright.sync_api import expect

import agentflow as af

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def film():
    sim = af.Simulation(masters=3, seed=7)
    sim.run_until(lambda s: s.leader)
    return sim.film()


def looks(page, times=3, apart_ms=700):
    """What is seen, one moment after the other."""
    found = set()
    for _ in range(times):
        page.wait_for_timeout(apart_ms)
        found.add(page.screenshot())
    return found


@pytest.mark.parametrize(("motion", "pictures"), [("no-preference", 3), ("reduce", 1)])
def test_a_film_in_a_notebooks_output_moves_unless_motion_is_not_wanted(chrome, film, motion, pictures):
    page = chrome.new_page(reduced_motion=motion)
    page.set_content(film.html())
    assert len(looks(page)) == pictures
    page.close()


@pytest.mark.parametrize("is_saved", [False, True], ids=["output", "page"])
def test_a_film_can_be_paused_and_stepped_and_stops_at_its_end(chrome, film, tmp_path, is_saved):
    page = chrome.new_page()
    if is_saved:
        page.goto(film.save(tmp_path / "film.html").as_uri())
    else:
        page.set_content(film.html())
    page.get_by_role("button", name="pause").click()
    page.get_by_role("slider").fill("1")
    page.get_by_role("button", name="step ▶").click()
    deck = page.get_by_role("toolbar")
    expect(deck).to_contain_text("step 3 of")
    assert len(looks(page, 2)) == 1
    page.get_by_role("slider").press("End")
    page.get_by_role("button", name="play").click()
    expect(deck).to_contain_text("play")
    assert deck.evaluate("e => e.getRootNode().getAnimations().every(each => each.playState === 'paused')")
    page.close()


@pytest.mark.parametrize("dark", [False, pytest.param(True, marks=pytest.mark.long)], ids=["light", "dark"])
def test_the_panel_replays_the_election_after_a_kill_and_any_term_on_request(sheet, pictures, dark):
    book = sheet("import agentflow as af\ncluster = af.Cluster()\ncluster", dark=dark)
    assert book.run()
    panel, replay = book.at("af-cluster"), book.at("af-replay")
    sentence, kill = replay.locator("p"), panel.get_by_role("button", name="kill leader")
    kill.click()
    replay.get_by_role("button", name="pause").click()
    replay.get_by_role("slider").press("Home")
    for _ in range(int(replay.get_by_role("slider").get_attribute("max"))):
        replay.get_by_role("button", name="step ▶").click()
        if "the candidate requests votes" in sentence.inner_text():
            break
    expect(replay.get_by_text("candidate", exact=True).locator("visible=true").first).to_be_visible()
    panel.screenshot(path=pictures / f"election-{'dark' if dark else 'light'}.png")
    panel.locator(".af-reign").first.press("Enter")
    expect(replay.get_by_role("button", name="pause")).to_be_visible()
    replay.get_by_role("slider").press("End")
    expect(sentence).to_contain_text("is the leader in term")

    kill.click()
    expect(replay.locator("option:checked")).to_contain_text("no majority")
    expect(panel).to_contain_text("no quorum: 1 of 3")
    replay.get_by_role("button", name="back to now").click()
    expect(panel.get_by_role("button", name=": crashed")).to_have_count(2)
    for crashed in panel.get_by_role("button", name=": crashed").all():
        crashed.press("Enter")
    expect(panel.get_by_role("button", name="restart", exact=True)).to_be_visible()
    panel.get_by_role("button", name="heal").click()
    expect(panel).to_contain_text("quorum 3 of 3")
