"""JupyterLab as a person starts it, and Debian's Chromium to look at it with."""

import subprocess
import sys
import time

import nbformat
import pytest
from lab import SOON_MS, Lab, Sheet, browser

from agentflow.cli.lab import copy_notebooks

SHOWN = """count => [...document.querySelectorAll("img[src^='data:image/svg+xml']")]
    .filter(e => e.complete && e.naturalWidth > 200).length >= count"""
TALL = {"width": 1280, "height": 9000}
"""JupyterLab takes cells that are out of sight out of the page; here everything is in sight."""


class Reader(Sheet):
    """A notebook of the folder, open in a page."""

    def wait_for_pictures(self, count):
        """Wait until so many pictures of ours are drawn: JupyterLab puts cells into the page one by one."""
        self.page.wait_for_function(SHOWN, arg=count)

    def end(self):
        """End the kernel; give the notebook as saved once every live view has left its picture.

        The kernel sends the last pictures when it ends. JupyterLab may let go of it before it has read them, so here they
        are sent a moment earlier.
        """
        assert (
            self.execute(
                "from agentflow.notebook.live import outputs, session; outputs.freeze_all(); session._end()"
            )
            == ""
        )
        limit = time.monotonic() + SOON_MS / 1000
        while "<agentflow-view" in nbformat.writes(saved := self.save()):
            assert time.monotonic() < limit, "a live view has left no picture"
            time.sleep(0.2)
        self.evaluate(
            "() => window.jupyterapp.shell.currentWidget.sessionContext.shutdown().then(() => true)"
        )
        return saved


@pytest.fixture(scope="module")
def lab(program, installed, tmp_path_factory):
    """A server on a folder with the notebooks."""
    program("chromium")
    server = Lab(tmp_path_factory.mktemp("lab"), installed)
    try:
        copy_notebooks(server.root)
        yield server
    finally:
        server.close()


@pytest.fixture
def read(lab):
    """Open notebooks; each page and kernel ends with the test."""
    opened = []
    with browser() as chromium:

        def open_one(name, cells=None):
            # Without a GPU, every frame of an animation on so tall a page is expensive. `e2e_live` has them on.
            reader = Reader(lab, chromium.new_page(viewport=TALL, reduced_motion="reduce"), cells, name)
            opened.append(reader)
            return reader

        open_one.browser = chromium
        yield open_one
        for reader in opened:
            reader.close()


@pytest.fixture
def converted(tmp_path):
    """Convert a notebook to HTML as `jupyter nbconvert` does."""

    def convert(path):
        command = [
            sys.executable,
            "-m",
            "jupyter",
            "nbconvert",
            "--to",
            "html",
            "--output-dir",
            str(tmp_path),
            str(path),
        ]
        subprocess.run(command, check=True, capture_output=True, timeout=300)
        return tmp_path / f"{path.stem}.html"

    return convert
