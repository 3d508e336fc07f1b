"""`agentflow lab`: the notebooks in a folder, and a server on them."""

import json
import os
import socket
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import pytest
from lab import SOON_MS, browser, expect

from agentflow.cli.lab import FIRST, OPTIONS_WITH_VALUE, copy_notebooks, run_lab, split_words
from agentflow.errors import InvalidConfig


def test_the_notebooks_are_laid_out_once_and_what_was_changed_is_kept(tmp_path):
    copied, kept = copy_notebooks(tmp_path / "course")
    assert {FIRST, "guide/README.md", "pictures/space-time.svg", "pictures/live-cluster.png"} <= {*copied}
    assert kept == []
    mine = tmp_path / "course" / FIRST
    mine.write_text("mine")
    assert copy_notebooks(tmp_path / "course") == ([], [FIRST])
    assert mine.read_text() == "mine"


def test_links_to_sections_get_jupyterlabs_anchors(tmp_path, monkeypatch):
    (source := tmp_path / "source").mkdir()
    monkeypatch.setattr("agentflow.cli.lab.notebooks_folder", lambda: source)
    (source / "a.md").write_text("[x](#a-runs-afmap)\n```\n# a runs afmap\n```\n## A run's `af.map`\n")
    (source / "b.ipynb").write_text('"[x](a.md#a-runs-afmap) [y](https://example.org/a.md#b)"')
    copy_notebooks(copy := tmp_path / "copy")
    assert (copy / "a.md").read_text().startswith("[x](a.md#A-run's-af.map)")
    assert (copy / "b.ipynb").read_text() == '"[x](a.md#A-run\'s-af.map) [y](https://example.org/a.md#b)"'


def test_a_file_in_the_place_of_the_folder_is_refused_and_left_alone(tmp_path):
    (tmp_path / "course").write_text("mine")
    with pytest.raises(InvalidConfig, match="give a folder"):
        run_lab(tmp_path / "course", [])
    assert (tmp_path / "course").read_text() == "mine"


@pytest.mark.parametrize(
    ("words", "folder", "options"),
    [
        ("--no-browser mine", "mine", "--no-browser"),
        ("mine --no-browser", "mine", "--no-browser"),
        ("--port 8889 mine", "mine", "--port 8889"),
        ("--port=8889 mine -y", "mine", "--port=8889 -y"),
        (
            "--ServerApp.port 8889 --debug mine --ip 0.0.0.0",
            "mine",
            "--ServerApp.port 8889 --debug --ip 0.0.0.0",
        ),
        ("--port 8889", "agentflow-notebooks", "--port 8889"),
        ("~/mine", f"{Path.home()}/mine", ""),
    ],
)
def test_the_folder_is_found_wherever_it_stands(words, folder, options):
    assert split_words(words.split()) == (Path(folder), options.split())


def test_two_folders_are_refused():
    with pytest.raises(InvalidConfig, match="give one folder for the notebooks, not one and two"):
        split_words(["one", "--debug", "two"])


def test_the_options_with_a_value_are_jupyterlabs():
    app = pytest.importorskip("jupyterlab.labapp").LabApp
    flags = {name for each in app.flags for name in (each if isinstance(each, tuple) else (each,))}
    assert not OPTIONS_WITH_VALUE & flags
    assert set(app.aliases) - flags <= OPTIONS_WITH_VALUE


def test_a_folder_that_cannot_be_written_is_a_line_and_no_server():
    done = subprocess.run(
        [sys.executable, "-m", "agentflow", "lab", "/dev/null/course", "--version"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr.startswith("InvalidConfig: the notebooks cannot be put into /dev/null/course")
    assert done.stderr.count("\n") == 1


@pytest.mark.slow
def test_the_server_trusts_the_quickstart_renders_the_manual_and_takes_jupyterlabs_options(
    installed, program, tmp_path
):
    program("chromium")
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    options = ["--no-browser", "--allow-root", f"--ServerApp.port={port}", "--ServerApp.port_retries=0"]
    options += ["--IdentityProvider.token=", "--ServerApp.ip=127.0.0.1"]
    options += ["--LabApp.extension_manager=readonly"]
    command = [Path(installed).with_name("agentflow"), "lab", "course", *options]
    with (tmp_path / "log").open("wb") as log:
        own = {
            **os.environ,
            "JUPYTER_DATA_DIR": str(tmp_path / "data"),
            "JUPYTER_CONFIG_DIR": str(tmp_path / "config"),
        }
        process = subprocess.Popen(command, cwd=tmp_path, stdout=log, stderr=log, env=own)
        try:
            found = contents(f"http://127.0.0.1:{port}/api/contents/{FIRST}")
            with browser() as chromium:
                page = chromium.new_page()
                page.goto(f"http://127.0.0.1:{port}/lab/tree/guide", timeout=SOON_MS)
                page.locator(".jp-DirListing-item", has_text="architecture.md").dblclick(timeout=SOON_MS)
                expect(page.locator(".jp-MarkdownViewer h1")).to_contain_text("Architecture")
                for name, link, heading in [
                    ("guide/views.md", "[href$='s-card']", "A task's card"),
                    (
                        "guide/reference/formats.md",
                        "[href$='#The-format-of-a-backup']",
                        "The format of a backup",
                    ),
                ]:
                    page.goto(f"http://127.0.0.1:{port}/lab/tree/{name}?reset", timeout=SOON_MS)
                    page.locator(f"a{link}:visible").first.click(timeout=SOON_MS)
                    expect(page.get_by_role("heading", name=heading)).to_be_in_viewport()
        finally:
            process.terminate()
            process.wait(60)
    assert f":{port}/lab/workspaces/agentflow/tree/{FIRST}" in (tmp_path / "log").read_text()
    code = [cell for cell in found["content"]["cells"] if cell["cell_type"] == "code"]
    assert code
    assert all(cell["metadata"]["trusted"] for cell in code)


def contents(url):
    limit = time.monotonic() + 300
    while True:
        try:
            with urllib.request.urlopen(url, timeout=5) as answer:
                return json.load(answer)
        except OSError:
            if time.monotonic() > limit:
                raise
            time.sleep(0.2)
