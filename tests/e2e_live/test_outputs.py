"""The output of a live view in JupyterLab, whichever extensions the server has, from its display until it is cleared."""

import re

import psutil
import pytest
from playwright.sync_api import expect
from polling import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

OURS, ANYWIDGET, IPYWIDGETS = "agentflow-cluster", "anywidget", "@jupyter-widgets/jupyterlab-manager"
SETUP = """
import agentflow as af, threading
gate, missing = threading.Event(), {3}
def price(row):
    gate.wait()
    if row in missing:
        raise ValueError("row 3 has no price")
cluster = af.Cluster(masters=3, workers=2)
"""
RUN = "run = cluster.map(price, range(20))\nrun"
LONG = "pass\n" * 150
NOTEBOOK = "window.jupyterapp.shell.currentWidget.content"
KERNEL = "window.jupyterapp.shell.currentWidget.sessionContext.session.kernel"
POLL_S = 0.3
"""Each poll makes the browser and the server work."""


def saved_with(book, cell, text):
    """Save until the picture in a cell has the text, and return the data of that output."""
    until(lambda: text in book.save().cells[cell].outputs[0].data["text/html"], interval=POLL_S)
    return book.save().cells[cell].outputs[0].data


def open_card_and_retry(book):
    book.at("af-failure").click()
    expect(book.at("af-traceback")).to_contain_text("row 3 has no price")
    book.execute("missing.clear()")
    book.page.get_by_role("button", name="retry failed tasks").click()
    expect(book.at("af-run")).to_contain_text("20 done")


def on_cell(book, cell, command):
    book.page.evaluate(f"{NOTEBOOK}.activeCellIndex = {cell}")
    assert book.command(f"notebook:{command}")


def known_outputs(book):
    return int(book.execute("from agentflow.notebook.live import outputs; print(len(outputs._outputs))"))


def open_widgets(book):
    reply = book.page.evaluate(f"{KERNEL}.requestCommInfo({{target_name: 'jupyter.widget'}})")
    return len(reply["content"]["comms"])


@pytest.mark.parametrize(
    ("without", "dark"),
    [((OURS, ANYWIDGET), False), ((OURS, ANYWIDGET, IPYWIDGETS), True)],
    ids=["with ipywidgets", "without"],
)
def test_a_server_without_anywidget_shows_current_pictures_and_the_remedy(sheet, pictures, without, dark):
    book = sheet(SETUP + "cluster", RUN, "af.dashboard(run)", without=without, dark=dark)
    assert book.run()
    expect(book.page.get_by_text("pip install anywidget")).to_have_count(3)
    # No cell ends after these changes, so a refresh after each cell would miss them.
    book.execute("threading.Timer(1, lambda: (cluster.add_worker(), gate.set())).start()")
    saved_with(book, 0, "worker-3")
    saved_with(book, 1, "19 done")
    book.page.screenshot(path=pictures / f"without-anywidget-{'dark' if dark else 'light'}.png")
    book.execute("missing.clear(); run.retry()")
    saved_with(book, 2, "20 done")
    expect(book.page.locator(".jp-Notebook")).not_to_contain_text("javascript error")
    expect(book.page.locator(".agentflow img").first).to_be_visible()
    book.problems.clear()  # JupyterLab logs that it cannot load the widgets


@pytest.mark.parametrize("without", [(), (OURS,)], ids=["with our extension", "without"])
def test_a_run_that_ended_off_screen_has_its_controls_and_a_saved_picture(sheet, without):
    book = sheet(SETUP + LONG, RUN, LONG, "gate.set()", height=700, without=without)
    assert book.run()
    types = {"text/html", "text/plain", "image/png"}
    until(lambda: set(saved_with(book, 1, "19 done")) == types, interval=POLL_S)
    expect(book.at("af-run")).not_to_be_in_viewport()
    book.page.evaluate(f"{NOTEBOOK}.scrollToItem(1)")
    open_card_and_retry(book)
    assert "pip install" not in saved_with(book, 1, "20 done")["text/html"]
    expect(book.at("af-detail"), "a new picture leaves the card open").to_contain_text("price[3]")
    expect(book.page.locator(".agentflow img:visible")).to_have_count(0)


def test_another_front_end_keeps_the_widget_of_a_finished_run_beside_its_picture(sheet):
    book = sheet(SETUP, RUN)
    # The kernel recognizes JupyterLab by the metadata of its requests.
    book.page.evaluate(f"""() => {{
        const execute = {KERNEL}.requestExecute.bind({KERNEL});
        {KERNEL}.requestExecute = (content, dispose) => execute(content, dispose);
    }}""")
    assert book.run()
    expect(book.at("af-run")).to_contain_text("running for")
    book.execute("gate.set()")
    data = f"{NOTEBOOK}.widgets[1].model.outputs.get(0).data"
    book.page.wait_for_function(f"{data}['text/html'].includes('19 done')")
    assert "application/vnd.jupyter.widget-view+json" in book.page.evaluate(data)
    open_card_and_retry(book)


def test_a_run_that_was_grey_while_the_kernel_was_silent_is_not_after_its_end(sheet):
    book = sheet(SETUP, RUN)
    assert book.run()
    view = book.at("af-run")
    expect(view).to_contain_text("running for")
    kernel = psutil.Process(int(book.execute("import os; print(os.getpid())")))
    kernel.suspend()
    try:
        expect(view).to_have_class(re.compile("af-stale"))
    finally:
        kernel.resume()
    book.execute("gate.set()")
    expect(view).to_contain_text("ended after")
    expect(view).not_to_have_class(re.compile("af-stale"))
    open_card_and_retry(book)


def test_a_view_that_loaded_after_the_deadline_of_anywidget_gets_its_updates(sheet):
    book = sheet(SETUP + "gate.set()", RUN)
    book.page.evaluate("""() => {
        const create = URL.createObjectURL;
        URL.createObjectURL = (module) => {
            URL.createObjectURL = create;
            return create(new Blob(["await new Promise((done) => setTimeout(done, 2500));", module], {type: module.type}));
        };
    }""")
    assert book.run()
    open_card_and_retry(book)


def test_a_run_without_a_variable_is_shown_to_its_end(sheet):
    book = sheet(SETUP, "display(cluster.map(price, range(20)))", "import gc; gc.collect(); gate.set()")
    assert book.run()
    expect(book.at("af-run")).to_contain_text("19 done")
    saved_with(book, 1, "19 done")


def test_a_widget_is_closed_with_its_last_output_unless_the_user_holds_it(sheet):
    book = sheet(SETUP + "gate.set()", RUN, "run", "line = cluster.watch('line')\nline", height=2400)
    views = book.page.get_by_test_id("af-run")
    assert book.run()
    assert book.run()
    expect(views).to_have_count(2)
    # The second run and the line remain, each with its layout.
    until(lambda: open_widgets(book) == 4, interval=POLL_S)
    before = known_outputs(book)
    on_cell(book, 1, "clear-cell-output")
    # The page reports that a second later, which it cannot do once the notebook is closed.
    until(lambda: known_outputs(book) == before - 1, interval=POLL_S)
    on_cell(book, 2, "move-cell-up")
    on_cell(book, 1, "hide-cell-outputs")
    expect(views).to_have_count(0)
    on_cell(book, 1, "show-cell-outputs")
    book.save()
    book.page.evaluate("window.jupyterapp.shell.currentWidget.dispose()")
    assert book.command("docmanager:open", {"path": book.name})
    open_card_and_retry(book)
    assert book.command("notebook:clear-all-cell-outputs")
    until(lambda: open_widgets(book) == 2, interval=POLL_S)
    on_cell(book, 1, "run-cell")
    expect(views).to_contain_text("20 done")


def test_views_work_between_cells_if_ipykernel_lacks_the_private_way_to_a_subshell(sheet):
    remove = "import ipykernel.subshell_manager as module\ndel module.SubshellManager._create_subshell"
    book = sheet(remove, SETUP + "gate.set()", RUN)
    assert book.run()
    open_card_and_retry(book)


def test_an_animation_leaves_one_output_with_the_png_of_its_last_frame(sheet):
    setup = "import agentflow as af, ipywidgets\nsim = af.Simulation(masters=3, workers=2, seed=1)"
    loop = "for _ in range(10):\n    sim.run_for(0.5)\n    "
    book = sheet(
        setup,
        loop + "display(sim, clear=True)",
        loop + "display(sim.plot.panel(), clear=True)",
        "sim.plot.panel()",
        "out = ipywidgets.Output()\ndisplay(out)\n"
        + loop
        + "with out: display(sim.plot.panel(), clear=True)",
        loop
        + "display(sim.plot.panel(), clear=True)\nget_ipython().display_pub.clear_output(True)\nprint('done')",
    )
    assert book.run()
    until(lambda: "image/png" in book.save().cells[1].outputs[0].data, interval=POLL_S)
    _, (_,), (last,), (alone,), (_,), (text,) = (cell.outputs for cell in book.save().cells)
    assert last.data["image/png"] == alone.data["image/png"]
    assert text.text == "done\n"
    expect(book.page.locator(".af-live")).to_have_count(1)
    expect(book.page.locator(".jupyter-widgets .jp-OutputArea-child img")).to_have_count(1)
