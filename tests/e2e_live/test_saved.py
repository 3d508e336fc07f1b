"""What a saved notebook holds, in the pages that others make of it: on a phone, in a narrow column, in the dark."""

import pytest

import agentflow as af

LOOKS = """() => [...document.images].map(each => {
    const box = each.getBoundingClientRect();
    return {box: box.width, drawn: each.naturalWidth, scheme: getComputedStyle(each).colorScheme};
})"""
CLASSIC = "<style>summary{display:block}</style>"
FOLD = "() => getComputedStyle(document.querySelector('summary')).display"
SCROLLS = "() => document.documentElement.scrollWidth > innerWidth"


@pytest.fixture
def looks(chrome):
    """How pictures look in a page that does not know of them."""
    sim = af.Simulation(masters=3, seed=7)
    sim.run_until(lambda s: s.leader)
    saved = sim._repr_mimebundle_()["text/html"] + sim.film().html()
    page = chrome.new_page()

    def look(width, body="", column="auto", **reader):
        page.set_viewport_size({"width": width, "height": 800})
        page.emulate_media(**reader)
        page.set_content(f"<!doctype html><body {body}><div style='width:{column}'>{saved}</div>{CLASSIC}")
        page.wait_for_function("() => [...document.images].every(each => each.complete && each.naturalWidth)")
        assert not page.evaluate(SCROLLS), "what is wider than the page scrolls by itself"
        assert page.evaluate(FOLD) == "list-item", "a triangle says that there is more"
        return page.evaluate(LOOKS)

    yield look
    page.close()


@pytest.mark.slow
@pytest.mark.smoke
def test_pictures_fit_the_width_and_the_theme_of_their_page(looks):
    for motion in ("no-preference", "reduce"):
        assert all(each["box"] == each["drawn"] for each in looks(390, reduced_motion=motion)), "legible"
    found = looks(1200, column="400px", color_scheme="dark")
    assert max(each["box"] for each in found) == pytest.approx(400, abs=1), "they shrink to the column"
    assert {each["scheme"] for each in found} == {"light"}, "a page that names no theme is white"
    found = looks(1200, "data-jp-theme-light='false'", color_scheme="light")
    assert {each["scheme"] for each in found} == {"dark"}
