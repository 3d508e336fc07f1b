"""Notebooks that students handed in.

Law: whatever a file holds, it becomes cells or a reason; nothing here raises for it.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from agentflow.errors import InvalidConfig
from agentflow.paths import path_of
from agentflow.user_files.text import decode, syntax_advice

__all__ = ["Submission", "cells_of", "submissions"]


class Submission(msgspec.Struct, frozen=True):
    """A student's notebook.

    Attributes
    ----------
    student : str
        Who handed it in: the folder that it is in, or its own name.
    file : Path
        The notebook.
    name : str
        Its path within the folder that is graded.
    """

    student: str
    file: Path
    name: str


def submissions(folder: Any) -> list[Submission]:
    """List the notebooks in a folder and below, by name; copies that Jupyter keeps are left out.

    Raises
    ------
    InvalidConfig
        If there is no such folder, or no notebook in it.
    """
    root = path_of(folder, "folder")
    if not root.is_dir():
        raise InvalidConfig(f"there is no folder {root}", field="folder")
    found = []
    for file in sorted(root.rglob("*.[iI][pP][yY][nN][bB]")):
        within = file.relative_to(root)
        if file.is_file() and not any(part.startswith(".") for part in within.parts):
            student = within.parts[0] if len(within.parts) > 1 else file.stem
            found.append(Submission(student, file, within.as_posix()))
    if not found:
        raise InvalidConfig(
            f"{root} has no notebook; students hand in files that end in .ipynb", field="folder"
        )
    return found


def cells_of(file: Path) -> tuple[list[str], str]:
    r"""Read a notebook; return the sources of its code cells, and why there are none.

    Examples
    --------
    >>> import tempfile
    >>> file = Path(tempfile.mkdtemp(), "a.ipynb")
    >>> _ = file.write_text('{"cells": [{"cell_type": "code", "source": ["x = 1\\n", "x"]}]}')
    >>> cells_of(file)
    (['x = 1\nx'], '')
    >>> _ = file.write_text("<html>")
    >>> cells_of(file)
    ([], 'it is not a notebook: it has no JSON in it (it begins with <html>)')
    """
    try:
        text = decode(file.read_bytes(), "it", field="folder")
    except OSError as error:
        return [], f"it cannot be read: {error.strerror}"
    except InvalidConfig as error:
        return [], str(error)
    if not text.strip():
        return [], "the file is empty"
    try:
        notebook = json.loads(text)
    except (ValueError, RecursionError) as error:
        if text.lstrip().startswith("{"):
            return [], f"it is not a notebook: its JSON is damaged ({error}){syntax_advice(text, error)}"
        begins = text.lstrip()[:20].splitlines()[0]
        return [], f"it is not a notebook: it has no JSON in it (it begins with {begins})"
    cells = [_text(cell) for cell in _cells(notebook) if cell.get("cell_type") == "code"]
    written = [cell for cell in cells if cell.strip()]
    if written:
        return written, ""
    return [], "it has no code in it" if isinstance(
        notebook, dict
    ) and "cells" in notebook else "it is not a notebook"


def _cells(notebook: Any) -> Iterator[dict[str, Any]]:
    """Give the cells of any version of the format: older ones have them in worksheets."""
    if not isinstance(notebook, dict):
        return
    for place in (notebook, *_dicts(notebook.get("worksheets"))):
        yield from _dicts(place.get("cells"))


def _dicts(value: Any) -> list[dict[str, Any]]:
    return [each for each in value if isinstance(each, dict)] if isinstance(value, list) else []


def _text(cell: dict[str, Any]) -> str:
    source = cell.get("source", cell.get("input", ""))
    return "".join(map(str, source)) if isinstance(source, list) else str(source)
