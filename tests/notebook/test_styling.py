"""Tables in colour can be read in both themes of JupyterLab."""

import re

import pytest

pytest.importorskip("pandas")
pytest.importorskip("jinja2")

import agentflow as af

THEMES = {"light": ((255, 255, 255), (33, 33, 33)), "dark": ((17, 17, 17), (255, 255, 255))}
"""What the page has behind a cell, and its ink."""


def luminance(colour):
    red, green, blue = (
        each / 255 / 12.92 if each <= 10 else ((each / 255 + 0.055) / 1.055) ** 2.4 for each in colour
    )
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue


@pytest.mark.parametrize("theme", THEMES)
def test_a_number_on_its_bar_can_be_read(theme):
    sim = af.Simulation(masters=1, workers=1, seed=1)
    html = sim.submit(sum, [1, 2], duration=2).wait(60).frames.styled("tasks").to_html()
    red, green, blue, share = (
        int(each, 16) for each in re.search(r"gradient\(90deg, *#(..)(..)(..)(..)? ", html).groups("ff")
    )
    back, ink = THEMES[theme]
    mixed = [
        (over * share + under * (255 - share)) / 255
        for over, under in zip((red, green, blue), back, strict=True)
    ]
    high, low = sorted((luminance(mixed), luminance(ink)), reverse=True)
    assert (high + 0.05) / (low + 0.05) >= 4.5
