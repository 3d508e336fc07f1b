"""A bare cluster or run is live in marimo, Voila and Notebook 7."""

import contextlib
import os
import re
import socket
import subprocess
import sys

import pytest
from lab import IS_READY, SOON_MS, START_SECS, free_port, write_notebook
from playwright.sync_api import expect
from polling import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

# The run cannot end before the test has clicked "add worker".
SETUP = "import agentflow as af; cluster = af.Cluster(masters=1, workers=0); run = cluster.map(int, [1, 'x'])"
MARIMO = f"""
import marimo
app = marimo.App()

@app.cell
def _():
    {SETUP}
    import marimo as mo
    again = mo.ui.button(label="again", value=0, on_click=lambda count: count + 1)
    again

@app.cell
def _(again, cluster, mo):
    mo.output.append(f"shown again {{again.value}} times")
    mo.output.append(cluster)

@app.cell
def _(run):
    run

@app.cell
def _(af, cluster):
    af.dashboard(cluster.watch("line"))

@app.cell
def _(mo, run):
    from unittest import mock
    with mock.patch.dict("os.environ", AGENTFLOW_VIEWS="still"):
        mo.output.append(run)
"""


@pytest.fixture
def serve(chrome, tmp_path):
    """Start a module as a server in the test's folder, and return a page that shows one of its paths."""
    folders = ["JUPYTER_CONFIG_DIR", "JUPYTER_DATA_DIR", "IPYTHONDIR", "XDG_CONFIG_HOME", "XDG_STATE_HOME"]
    env = {
        **os.environ,
        **{name: str(tmp_path / name) for name in folders},
        "MARIMO_SERVER_SKIP_UPDATE_CHECK": "1",
    }
    port = free_port()
    url = f"http://127.0.0.1:{port}"

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    def start(command, path=""):
        arguments = [sys.executable, "-m", *command.split(), f"--port={port}"]
        server = stack.enter_context(subprocess.Popen(arguments, cwd=tmp_path, env=env))
        stack.callback(server.terminate)
        until(lambda: server.poll() is not None or is_listening(), timeout=START_SECS)
        page = stack.enter_context(chrome.new_page(viewport={"width": 1280, "height": 2600}))
        page.set_default_timeout(SOON_MS)
        page.route(re.compile(f"^(?!{re.escape(url)})http"), lambda route: route.abort())
        page.on("pageerror", print)
        page.goto(f"{url}/{path}", wait_until="commit")
        return page

    with contextlib.ExitStack() as stack:
        yield start


def finish_the_run_and_open_a_card(page):
    run = page.get_by_test_id("af-run")
    expect(run).to_contain_text("running for")
    page.get_by_role("button", name="add worker").click()
    expect(run).to_contain_text("ended after")
    run.get_by_test_id("af-failure").click()
    expect(run.get_by_test_id("af-traceback")).to_contain_text("invalid literal")
    expect(run.get_by_role("button", name="retry failed tasks")).to_be_visible()


def test_views_are_live_in_marimo_also_after_their_cell_has_run_again(serve, tmp_path, pictures):
    (tmp_path / "views.py").write_text(MARIMO)
    page = serve("marimo run views.py --headless --host=127.0.0.1")
    expect(page.get_by_test_id("af-line-view")).to_contain_text("0 of 0 workers")
    page.get_by_role("button", name="again").click()
    expect(page.get_by_text("shown again 1 times")).to_be_visible()
    finish_the_run_and_open_a_card(page)
    expect(page.get_by_test_id("af-line-view")).to_contain_text("1 of 1 worker")
    expect(page.locator(".agentflow img"), "the last cell asked for a picture").to_have_count(1)
    page.screenshot(path=pictures / "marimo.png")
    page.get_by_test_id("af-line-view").get_by_role("button").click()
    page.get_by_role("button", name="run-1", exact=True).first.click()
    expect(page.get_by_test_id("af-opened").get_by_test_id("af-progress")).to_be_visible()


def test_views_are_live_in_voila(serve, tmp_path):
    write_notebook(tmp_path / "views.ipynb", [SETUP, "cluster", "run"])
    finish_the_run_and_open_a_card(serve("voila views.ipynb --no-browser --Voila.ip=127.0.0.1"))


def test_views_are_live_in_notebook_7(serve, tmp_path, pictures):
    write_notebook(tmp_path / "views.ipynb", [SETUP, "cluster", "run"])
    page = serve(
        "notebook --no-browser --allow-root --ip=127.0.0.1 --IdentityProvider.token= --expose-app-in-browser",
        "notebooks/views.ipynb",
    )
    page.wait_for_function(IS_READY, arg="views.ipynb", timeout=START_SECS * 1000)
    page.evaluate("() => { window.jupyterapp.commands.execute('notebook:run-all-cells'); }")
    finish_the_run_and_open_a_card(page)
    page.screenshot(path=pictures / "notebook-7.png")
