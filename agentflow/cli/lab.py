"""`agentflow lab`: the notebooks and the manual in a folder of your own, and JupyterLab open on them.

Law: a notebook that you changed is never overwritten.
"""

from __future__ import annotations

import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import typer

import agentflow
from agentflow._util.paths import path_of
from agentflow.errors import InvalidConfig

FOLDER: Final = "agentflow-notebooks"
FIRST: Final = "00_quickstart.ipynb"

VALUED: Final = frozenset(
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
"""Options of JupyterLab's that have a value. To ask JupyterLab for them takes longer than to start it."""
SHOWN: Final = {".ipynb", ".md", ".svg"}
"""What people open: the notebooks, the manual, and the pictures in it."""


def notebooks_folder() -> Path:
    """Where the notebooks are: within an installed package, or beside it in a checkout.

    Examples
    --------
    >>> (notebooks_folder() / FIRST).exists()
    True
    """
    package = Path(agentflow.__file__).resolve().parent
    shipped = package / "notebook" / "shipped"
    return shipped if shipped.is_dir() else package.parent / "notebooks"


def lay_out(folder: Path) -> tuple[list[str], list[str]]:
    """Copy what is missing; give the names of what was copied, and of what differs and was left alone."""
    source = notebooks_folder()
    copied, kept = [], []
    for path in sorted(each for each in source.rglob("*") if each.suffix in SHOWN):
        name = path.relative_to(source)
        target = folder / name
        if not target.exists():
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(path, target)
            copied.append(name.as_posix())
        elif target.read_bytes() != path.read_bytes():
            kept.append(name.as_posix())
    return copied, kept


def trust(folder: Path, names: Sequence[str]) -> None:
    """Sign notebooks as the user's own: JupyterLab then shows their pictures in the colours of its theme."""
    notebooks = [name for name in names if name.endswith(".ipynb")]
    if notebooks:
        command = [sys.executable, "-m", "jupyter", "trust", *notebooks]
        subprocess.run(command, cwd=folder, stdout=subprocess.DEVNULL, check=False)


def split_words(words: Sequence[str]) -> tuple[Path, list[str]]:
    """The folder, wherever it stands among the options, and what is meant for JupyterLab.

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
    """Whether the word after an option of JupyterLab's belongs to it.

    Examples
    --------
    >>> [takes_value(word) for word in ("--port", "--port=1", "--ServerApp.port", "--debug")]
    [True, False, True, False]
    """
    name = option.lstrip("-")
    return "=" not in name and ("." in name or name in VALUED)


def run_lab(folder: Path, options: Sequence[str]) -> int:
    """Lay the notebooks out and run JupyterLab until it ends; give its exit status."""
    if folder.exists() and not folder.is_dir():
        raise InvalidConfig(f"{folder} is a file; give a folder for the notebooks", field="folder")
    try:
        copied, kept = lay_out(folder)
    except OSError as error:
        raise InvalidConfig(
            f"the notebooks cannot be put into {folder} ({error.strerror}: {error.filename}); give another folder",
            field="folder",
        ) from None
    trust(folder, copied)
    said = [f"{len(copied)} new" if copied else "nothing new"]
    if kept:
        said.append(f"kept with your changes: {', '.join(kept)}")
    typer.echo(f"notebooks in {folder}: {'; '.join(said)}")
    # A workspace of its own: JupyterLab would look here for what was open in other folders.
    first = (
        []
        if any("default_url" in option for option in options)
        else [f"--LabApp.default_url=/lab/workspaces/agentflow/tree/{FIRST}"]
    )
    command = [sys.executable, "-m", "jupyterlab", str(folder), *first, *options]
    server = subprocess.Popen(command)
    signal.signal(signal.SIGTERM, lambda *_: server.terminate())
    while True:
        try:
            return server.wait()
        except KeyboardInterrupt:
            # The server heard it too, asks whether it is meant, and ends by itself.
            continue
