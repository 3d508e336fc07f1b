"""However a notebook was left, reopened it shows what was there: live if its kernel has it, else the last picture."""

import base64
import io
import re
import subprocess
import sys
import time

import pytest
from lab import SOON_MS, write_notebook
from PIL import Image
from playwright.sync_api import Error, expect

from agentflow.notebook.html_parts import Drawing, parts_of
from agentflow.notebook.pictures.raster import size_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

WIDGET = "application/vnd.jupyter.widget-view+json"
RUN = """
import agentflow as af
def price(row):
    if row == 3:
        raise ValueError("row 3 has no price")
cluster = af.Cluster(masters=3, workers=2)
run = cluster.map(price, range(20))
run
"""
RESTART = (
    "() => window.jupyterapp.shell.currentWidget.sessionContext.session.kernel.restart().then(() => true)"
)
SHUTDOWN = "() => window.jupyterapp.shell.currentWidget.sessionContext.shutdown().then(() => true)"


def outputs(notebook):
    return [output.data for cell in notebook.cells for output in cell.outputs if "data" in output]


def pictured(book, count, seconds=SOON_MS / 1000):
    """What the notebook is saved as, once so many of its outputs hold a picture, as HTML and as PNG."""
    limit = time.monotonic() + seconds
    while True:
        found = outputs(book.save())
        drawn = [each for each in found if "data:image/svg+xml;base64" in each.get("text/html", "")]
        if len(drawn) == count and all("image/png" in each for each in drawn):
            return found
        assert time.monotonic() < limit, [list(each) for each in found]
        time.sleep(0.2)


def test_a_view_outlives_its_run_its_cluster_and_the_page(sheet):
    book = sheet(RUN, "run.wait()", "cluster.close()")
    assert book.run()
    view, failure = book.at("af-run"), book.at("af-failure")
    expect(view).to_contain_text("1 failed")
    failure.click()
    expect(book.at("af-traceback")).to_contain_text("ValueError: row 3 has no price")
    for each in pictured(book, 2):
        assert WIDGET not in each, "no other kernel has this widget"
        assert each["text/plain"]
    expect(book.at("af-traceback")).to_be_visible()
    book.open()
    failure.click()
    expect(book.at("af-traceback")).to_contain_text("ValueError: row 3 has no price")
    book.evaluate(RESTART)
    book.open()
    expect(book.page.locator(".agentflow img:visible")).to_have_count(2)
    assert book.page.locator(".af-live").count() == 0


def test_dashboards_and_layouts_keep_their_pictures_when_the_kernel_restarts(sheet):
    book = sheet(
        "import agentflow as af, ipywidgets\ncluster = af.Cluster(masters=3, workers=1)\n"
        "sim = af.Simulation(masters=3, seed=1)\naf.dashboard(cluster, sim)",
        "ipywidgets.HBox([cluster.watch(), cluster.watch('workers')])",
    )
    assert book.run()
    expect(book.at("af-cluster")).to_contain_text("quorum 3 of 3")
    pictured(book, 2)
    book.evaluate(RESTART)
    expect(book.at("af-cluster")).to_contain_text("This is the last state that it sent")
    first, second = pictured(book, 2)
    assert first["text/html"].count("<img") == 2
    assert "worker-1" in second["text/html"]
    [panel] = [part.svg for part in parts_of(second["text/html"]) if isinstance(part, Drawing)]
    printed = Image.open(io.BytesIO(base64.b64decode(second["image/png"])))
    assert printed.height > size_of(panel)[1] + 50, "the table of workers is printed below the panel"
    book.open()
    expect(book.page.locator(".agentflow img:visible")).to_have_count(3)
    assert "model not found" not in book.page.content()


@pytest.mark.smoke
def test_an_orderly_shutdown_of_the_kernel_leaves_pictures(sheet):
    book = sheet("import agentflow as af\ncluster = af.Cluster(masters=3, workers=1)\ncluster")
    assert book.run()
    expect(book.at("af-cluster")).to_contain_text("quorum 3 of 3")
    book.evaluate(SHUTDOWN)
    expect(book.page.locator(".agentflow img:visible")).to_have_count(1)
    pictured(book, 1)


def test_a_kernel_that_died_leaves_a_clear_last_state(sheet):
    book = sheet("import agentflow as af, os\ncluster = af.Cluster(masters=3, workers=1)\ncluster")
    assert book.run()
    panel = book.at("af-cluster")
    expect(panel).to_contain_text("quorum 3 of 3")
    pid = int(book.execute("import os; print(os.getpid())"))
    subprocess.run(["kill", "-9", str(pid)], check=True)
    expect(panel).to_contain_text("This is the last state that it sent")
    book.page.locator(".jp-Dialog").get_by_role("button", name="Ok").click()  # "Kernel Restarting"
    book.problems.clear()  # the websocket's own complaint about the kernel


SLOW_DRAWING = """
import threading
from agentflow.notebook.live.runs.run import RunScene
drawn, whole = threading.Event(), RunScene.snapshot
def slow(self, reading):
    if threading.current_thread().name == "agentflow-views":
        drawn.wait()
    return whole(self, reading)
RunScene.snapshot = slow
run = cluster.submit(drawn.wait)
run
"""


def test_a_view_that_waits_for_the_drawing_of_another_names_that_cause(sheet):
    book = sheet("import agentflow as af\ncluster = af.Cluster(masters=3, workers=1)\ncluster", SLOW_DRAWING)
    assert book.run()
    notice = book.at("af-cluster").get_by_test_id("af-stale")
    try:
        expect(notice).to_contain_text("a large view is being drawn")
        assert book.execute("print(cluster.submit(abs, -1).result(timeout=30))").strip() == "1"
    finally:
        book.execute("drawn.set()")
    expect(notice).to_be_hidden()


BREAK = """
from agentflow.notebook.live.{module} import {scene} as Scene
whole = Scene.snapshot
def broken(self, reading):
    raise ValueError("no such state")
Scene.snapshot = broken
"""


@pytest.mark.parametrize("dark", [False, pytest.param(True, marks=pytest.mark.long)], ids=["light", "dark"])
def test_a_view_that_cannot_be_drawn_says_so_until_it_can(sheet, pictures, dark):
    book = sheet("import agentflow as af\ncluster = af.Cluster(masters=3, workers=1)\ncluster", dark=dark)
    assert book.run()
    panel = book.at("af-cluster")
    expect(panel).to_contain_text("quorum 3 of 3")
    book.execute(BREAK.format(module="cluster", scene="ClusterScene"))
    expect(book.at("af-stale")).to_contain_text("could not be drawn: ValueError: no such state")
    panel.screenshot(path=pictures / f"cluster-failed-{'dark' if dark else 'light'}.png")
    expect(panel).to_contain_text("master-3")
    book.execute("Scene.snapshot = whole")
    expect(book.at("af-stale")).to_have_count(0)
    expect(panel.get_by_role("button", name="kill leader")).to_be_visible()


def test_a_view_that_can_never_be_drawn_is_not_empty(sheet, pictures):
    book = sheet(
        BREAK.format(module="players.player", scene="PlayerScene"),
        "import agentflow as af\nsim = af.Simulation(masters=3, seed=1)\nsim",
    )
    assert book.run()
    expect(book.at("af-player")).to_contain_text("could not be drawn: ValueError: no such state")
    book.at("af-player").screenshot(path=pictures / "player-failed.png")


def test_two_tabs_on_one_notebook_show_the_same(sheet, lab, chrome):
    book = sheet("import agentflow as af\ncluster = af.Cluster(masters=3, workers=1)\ncluster")
    assert book.run()
    book.save()
    with chrome.new_page() as other:
        other.goto(f"{lab.url}/doc/tree/{book.name}?reset")
        panel = other.locator("[data-testid='af-cluster']").first
        expect(panel).to_contain_text("quorum 3 of 3")
        book.at("af-cluster").locator("[data-node='master-1']").click()
        book.page.get_by_role("button", name="kill", exact=True).first.click()
        expect(panel).to_contain_text("quorum 2 of 3")


@pytest.mark.parametrize("store", [True, False], ids=["with widget state", "without"])
def test_a_notebook_executed_with_nobody_looking_has_pictures_as_html(tmp_path, store):
    cells = [RUN, "cluster", "run.wait()", "af.dashboard(cluster, run)", "cluster.close()"]
    source = tmp_path / "executed.ipynb"
    write_notebook(source, cells)
    done = subprocess.run(
        [
            *(sys.executable, "-m", "nbconvert", "--execute", "--to", "html", str(source)),
            f"--ExecutePreprocessor.store_widget_state={store}",
        ],
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    page = (tmp_path / "executed.html").read_text()
    assert len(re.findall("class=.agentflow.", page)) == 5
    assert "widget-view+json" not in page
    assert "widget-state+json" not in page, "half a megabyte that nobody reads"
    assert "19 done" in page, "the run's still shows its end"


def test_a_page_that_never_answers_fails_a_test_instead_of_blocking_the_suite(sheet):
    book = sheet("1")
    assert book.evaluate("async number => number + 1", 1) == 2
    with pytest.raises(Error, match="Timeout"):
        book.evaluate("() => new Promise(() => {})", timeout_ms=500)


def test_a_dialog_of_the_browser_is_reported_and_blocks_neither_the_page_nor_a_reload(sheet):
    book = sheet("1")
    book.evaluate("() => alert('injected')")
    assert book.problems == ["a dialog: injected"]
    book.problems.clear()
    book.page.locator(".jp-Cell").first.click()  # the browser asks only someone who has used the page
    assert book.run()
    with book.page.expect_event("dialog") as unsaved:
        book.open()
    assert unsaved.value.type == "beforeunload"
