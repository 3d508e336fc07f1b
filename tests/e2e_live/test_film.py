"""A film moves by itself in an image, stands where motion is not wanted, and obeys the controls of its page."""

import pytest

import agentflow as af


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


def test_the_page_of_a_film_can_be_stopped_moved_and_started(chrome, film, tmp_path):
    page = chrome.new_page()
    page.goto(film.save(tmp_path / "film.html").as_uri())
    page.get_by_role("slider").fill("500")
    assert page.get_by_role("button").inner_text() == "play"
    assert len(looks(page)) == 1
    page.get_by_role("button").click()
    page.wait_for_function("() => Number(document.getElementById('at').value) > 500")
    page.close()
