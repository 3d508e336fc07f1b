"""`agentflow lab`: copies the notebooks and the manual to a folder and opens JupyterLab there.

Existing files are never overwritten.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import typer

import agentflow
from agentflow._util.system.paths import path_of
from agentflow.errors import InvalidConfig

FOLDER: Final = "agentflow-notebooks"
FIRST: Final = "00_quickstart.ipynb"

OPTIONS_WITH_VALUE: Final = frozenset(
    {
        *(
            "app-dir",
            "browser",
            "certfile",
            "client-ca",
            "config",
            "gateway-url",
            "ip",
            "keyfile",
            "log-level",
        ),
        *("notebook-dir", "port", "port-retries", "pylab", "sock", "sock-mode", "transport"),
    }
)
"""JupyterLab's options that take a value. Querying JupyterLab for them would take longer than starting it."""
SHOWN: Final = {".ipynb", ".md", ".png", ".svg"}
"""The suffixes of the files to copy."""

JUPYTER_CONFIG: Final = Path(__file__).with_name("jupyter")
"""Defaults that open the manual's pages rendered. The user's own settings take precedence."""


def notebooks_folder() -> Path:
    """Return the folder of the notebooks: inside the installed package, or next to it in a checkout.

    Examples
    --------
    >>> (notebooks_folder() / FIRST).exists()
    True
    """
    package = Path(agentflow.__file__).resolve().parent
    shipped = package / "notebook" / "shipped"
    return shipped if shipped.is_dir() else package.parent / "notebooks"


def copy_notebooks(folder: Path) -> tuple[list[str], list[str]]:
    """Copy the missing files. Return their names, and those of existing files that differ."""
    source = notebooks_folder()
    copied, kept = [], []
    for path in sorted(each for each in source.rglob("*") if each.suffix in SHOWN):
        name = path.relative_to(source)
        target = folder / name
        if not target.exists():
            target.parent.mkdir(parents=True, exist_ok=True)
            target.write_bytes(with_jupyter_links(path))
            copied.append(name.as_posix())
        elif target.read_bytes() not in (with_jupyter_links(path), path.read_bytes()):
            kept.append(name.as_posix())
    return copied, kept


def with_jupyter_links(path: Path) -> bytes:
    """Return a file's contents, with its links to the manual's sections spelled as JupyterLab needs them."""

    def respell(link: re.Match[str]) -> str:
        # Without a page's name, JupyterLab takes the first such heading in any of its tabs.
        page, anchor = link.groups(default=path.name)
        anchors = jupyter_anchors(path.parent / page)
        return f"]({page}#{anchors.get(anchor, anchor)})"

    if path.suffix not in (".md", ".ipynb"):
        return path.read_bytes()
    return re.sub(r"\]\(([\w./-]+\.md)?#([\w-]+)\)", respell, path.read_bytes().decode()).encode()


def jupyter_anchors(page: Path) -> dict[str, str]:
    """Map GitHub's anchors of a page's headings to JupyterLab's, which keep capitals and punctuation."""
    prose = re.sub(r"```.*?```", "", page.read_text(encoding="utf-8"), flags=re.DOTALL)
    headings = re.findall(r"^#+ (.+)", prose.replace("`", ""), re.MULTILINE)
    anchors = [each.replace(" ", "-") for each in headings]
    return {re.sub(r"[^\w-]", "", each.lower()): each for each in reversed(anchors)}


def trust(folder: Path, names: Sequence[str]) -> None:
    """Mark notebooks as trusted, so that JupyterLab shows their pictures in the colours of its theme."""
    notebooks = [name for name in names if name.endswith(".ipynb")]
    if notebooks:
        command = [sys.executable, "-m", "jupyter", "trust", *notebooks]
        subprocess.run(command, cwd=folder, stdout=subprocess.DEVNULL, check=False)


def split_words(words: Sequence[str]) -> tuple[Path, list[str]]:
    """Split the arguments into the folder and the options for JupyterLab.

    Examples
    --------
    >>> split_words(["--no-browser", "--port", "8889", "course"])
    (PosixPath('course'), ['--no-browser', '--port', '8889'])
    >>> split_words(["--port=8889"])
    (PosixPath('agentflow-notebooks'), ['--port=8889'])
    """
    folders: list[str] = []
    options: list[str] = []
    is_value = False
    for word in words:
        is_option = word.startswith("-")
        (options if is_option or is_value else folders).append(word)
        is_value = is_option and takes_value(word)
    if len(folders) > 1:
        raise InvalidConfig(
            f"give one folder for the notebooks, not {' and '.join(folders)}; "
            "a value of an option of JupyterLab's is written --option=value",
            field="folder",
        )
    return path_of(folders[0] if folders else FOLDER, "folder"), options


def takes_value(option: str) -> bool:
    """Return whether a JupyterLab option consumes the next argument.

    Examples
    --------
    >>> [takes_value(word) for word in ("--port", "--port=1", "--ServerApp.port", "--debug")]
    [True, False, True, False]
    """
    name = option.lstrip("-")
    return "=" not in name and ("." in name or name in OPTIONS_WITH_VALUE)


def run_lab(folder: Path, options: Sequence[str]) -> int:
    """Copy the notebooks, run JupyterLab, and return its exit status."""
    if folder.exists() and not folder.is_dir():
        raise InvalidConfig(f"{folder} is a file; give a folder for the notebooks", field="folder")
    try:
        copied, kept = copy_notebooks(folder)
    except OSError as error:
        raise InvalidConfig(
            f"the notebooks cannot be put into {folder} ({error.strerror}: {error.filename}); give another folder",
            field="folder",
        ) from None
    trust(folder, copied)
    message = [f"{len(copied)} new" if copied else "nothing new"]
    if kept:
        message.append(f"kept with your changes: {', '.join(kept)}")
    typer.echo(f"notebooks in {folder}: {'; '.join(message)}")
    # A separate workspace, or JupyterLab would try to reopen the files of other folders here.
    first = (
        []
        if any("default_url" in option for option in options)
        else [f"--LabApp.default_url=/lab/workspaces/agentflow/tree/{FIRST}"]
    )
    command = [sys.executable, "-m", "jupyterlab", str(folder), *first, *options]
    config_path = filter(None, [os.environ.get("JUPYTER_CONFIG_PATH"), str(JUPYTER_CONFIG)])
    server = subprocess.Popen(
        command, env={**os.environ, "JUPYTER_CONFIG_PATH": os.pathsep.join(config_path)}
    )
    signal.signal(signal.SIGTERM, lambda *_: server.terminate())
    while True:
        try:
            return server.wait()
        except KeyboardInterrupt:
            # The server got the signal too. It asks for confirmation and exits by itself.
            continue
