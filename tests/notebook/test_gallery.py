"""Every view has a picture in the manual, and every picture is shown and has a script. Nothing is drawn here."""

import re
import runpy
from pathlib import Path

import pytest

from agentflow._util import views
from agentflow.notebook.live.cluster import ClusterScene
from agentflow.notebook.live.kinds import KINDS
from agentflow.notebook.live.scene import Scene
from agentflow.notebook.live.tables import TableScene

PICTURES = Path(__file__).resolve().parents[2] / "notebooks" / "pictures"
FILES = sorted([*PICTURES.glob("*.svg"), *PICTURES.glob("*.png")])


@pytest.fixture(scope="module")
def make():
    return runpy.run_path(str(PICTURES / "make.py"))


@pytest.fixture(scope="module")
def shots():
    return runpy.run_path(str(PICTURES / "screenshots.py"))["SHOTS"]


@pytest.fixture(scope="module")
def examples(make):
    """The file name and last line of each example that is followed by its picture."""
    blocks = [each for page in make["PAGES"] for each in make["blocks_of"](page)]
    return [(name, code.splitlines()[-1]) for code, name in blocks if name]


def subclasses(base):
    return {found for each in base.__subclasses__() for found in (each, *subclasses(each))}


def test_every_live_view_has_a_screenshot(shots):
    kinds = {scene: kind for kind, scene in KINDS.items()}
    for scene in subclasses(Scene) - {ClusterScene, TableScene}:
        if scene.__module__.startswith("agentflow.") and not scene.__name__.startswith("_"):
            kinds.setdefault(scene, scene.__name__.removesuffix("Scene").lower())
    assert {"nodes", "programs"} <= {*kinds.values()}
    assert {"web-dashboard.png", *(f"live-{kind}.png" for kind in kinds.values())} - {*shots} == set()


def test_every_plot_method_has_an_example_with_its_picture(examples):
    classes = [plots for (kind, _), plots in views._registry.items() if kind == "plot"]
    methods = {f"plot.{name}" for plots in classes for name in vars(plots) if not name.startswith("_")}
    assert {"plot.panel", "plot.gantt", "plot.latency"} <= methods
    drawn = {method for _, line in examples for method in re.findall(r"^\w+\.([\w.]+)\(", line)}
    assert {"diagram", "film", *methods} - drawn == set()


def test_every_picture_is_made_by_a_script_in_exactly_one_place(make, shots, examples):
    assert sorted([*make["SCENES"], *shots, *(name for name, _ in examples)]) == [path.name for path in FILES]


def test_every_picture_is_shown_with_a_description(make):
    shown = [
        ((page.parent / path).resolve(), words)
        for page in make["PAGES"]
        for words, path in re.findall(r"!\[(.*)\]\((.+)\)", page.read_text(encoding="utf-8"))
    ]
    assert {path for path, _ in shown} == {*FILES}
    assert [words for _, words in shown if len(words) <= 20] == []
