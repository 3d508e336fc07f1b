"""One JupyterLab, one browser and one page for all tests here; a notebook and a kernel each.

Playwright's loop counts as running in this thread until the browser is closed, so it must not outlive this folder:
whatever calls `asyncio.run` afterwards would be refused.
"""

import itertools
import os
from pathlib import Path

import pytest
from lab import Lab, Sheet, browser

_numbers = itertools.count(1)


@pytest.fixture(autouse=True)
def nothing_left_behind():
    """The server and the browser serve many tests, and a kernel ends in its own time."""


@pytest.fixture(scope="session")
def lab(program, tmp_path_factory):
    """The server."""
    program("chromium")
    lab = Lab(tmp_path_factory.mktemp("lab") / "here")
    yield lab
    lab.close()


@pytest.fixture(scope="package")
def chrome(program):
    """The browser."""
    program("chromium")
    with browser() as chrome:
        yield chrome


@pytest.fixture(scope="package")
def page(chrome):
    """The page in which one notebook is opened after another: nothing takes JupyterLab longer than to load it."""
    return chrome.new_page()


@pytest.fixture(scope="session")
def pictures(tmp_path_factory):
    """Where screenshots go: `AGENTFLOW_SCREENSHOTS`, which CI names, or a folder of the session."""
    named = os.environ.get("AGENTFLOW_SCREENSHOTS")
    folder = Path(named) if named else tmp_path_factory.mktemp("screenshots")
    folder.mkdir(parents=True, exist_ok=True)
    return folder


@pytest.fixture
def sheet(lab, chrome, page):
    """Open notebooks; none may end with an error on the console or a request that left the machine."""
    opened, contexts = [], []

    def open_sheet(*cells, width=1280, height=1500, dark=False, without=(), **how):
        here = page
        lab.disable(without)
        if how or without:
            contexts.append(chrome.new_context(**how))
            here = contexts[-1].new_page()
        here.set_viewport_size({"width": width, "height": height})
        lab.theme(dark, here)
        opened.append(Sheet(lab, here, cells, f"notebook-{next(_numbers)}.ipynb"))
        return opened[-1]

    yield open_sheet
    lab.disable(())
    for sheet in opened:
        sheet.close()
    for context in contexts:
        context.close()
    assert not [each for sheet in opened for each in sheet.strangers], "nothing leaves the machine"
    assert not [each for sheet in opened for each in sheet.problems], "the console is clean"
