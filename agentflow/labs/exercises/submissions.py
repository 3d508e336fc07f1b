"""Finds the files that students handed in, and reads their code.

Every student's file or folder becomes at least one `Submission`, and each of these yields either code
cells or an error message.
"""

from __future__ import annotations

import io
import json
import os
import re
import tokenize
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from agentflow._util.system.paths import path_of
from agentflow.errors import InvalidConfig
from agentflow.labs.exercises.isolation.student_files import files_in, is_clutter
from agentflow.user_files.text import decode, syntax_advice, wide_encoding

_ADVICE: Final = "ask for a notebook (.ipynb), a Python file (.py) or a .zip of them"

_TEXT: Final = ("", ".txt", ".json", ".md")
"""Suffixes of files that count as code only if their content says so."""

_TEACHERS: Final = (*_TEXT, ".csv", ".tsv", ".xls", ".xlsx", ".ods", ".log", ".toml", ".yml", ".yaml")
"""Suffixes of the notes, seeds and grades that a teacher may keep beside the submissions."""

_DOWNLOAD: Final = re.compile(
    r"(?:(?P<moodle>.+_\d+)_assignsubmission_[a-z]+|(?P<canvas>[^_]+_(?:LATE_|late_)?\d+)_\d+)"
    r"_(?P<stem>.+?)(?:-\d+)?(?P<suffix>\.\w+)"
)
"""How Moodle and Canvas rename an uploaded file. Canvas adds `-1` to a file that is uploaded again."""

_CELL_MARK: Final = re.compile(r"^(?=# (?:In\[.*\]:|%%(?: .*)?)\n(?:\s*\n)?\S)", re.MULTILINE)
"""Where a cell begins in a script that Jupyter, Jupytext or VS Code exported."""


class Submission(msgspec.Struct, frozen=True):
    """A file that a student handed in, or a student's folder that has no files.

    Attributes
    ----------
    student : str
        The name of the student's folder, or of the file without its suffix.
    file : Path
        Where it is.
    name : str
        Its path relative to the folder that is graded.
    """

    student: str
    file: Path
    name: str

    @property
    def is_notebook(self) -> bool:
        """Whether it is a file with the suffix of a notebook."""
        return self.file.suffix.lower() == ".ipynb" and os.path.isfile(self.file)

    @property
    def is_archive(self) -> bool:
        """Whether it is a file with the suffix of a zip archive."""
        return self.file.suffix.lower() == ".zip" and os.path.isfile(self.file)

    @property
    def root(self) -> Path:
        """The folder that is graded."""
        return self.file.parents[self.name.count("/")]


def submissions(folder: Any) -> list[Submission]:
    """List the students' files in a folder and below, sorted by path.

    Each folder in it is a student's. So is each file, except for the teacher's notes and tables, and for modules that a
    notebook beside them imports.

    Raises
    ------
    InvalidConfig
        If there is no such folder, or nothing of a student's in it.
    """
    root = path_of(folder, "folder")
    if not root.is_dir():
        advice = "; unpack the archive and give its folder" if root.suffix.lower() == ".zip" else ""
        raise InvalidConfig(f"there is no folder {root}{advice}", field="folder")
    entries = _entries(root)
    notebooks = [each for each in entries if each.suffix.lower() == ".ipynb"]
    imported = {path for each in notebooks for path in _used(each, entries, _imports).values()}
    found = []
    for entry in entries:
        student = entry.name if entry.is_dir() else _stem(entry)
        files = [
            Submission(student, file, file.relative_to(root).as_posix())
            for file in sorted(files_in(entry)) or [entry]
        ]
        is_module = entry in imported and any(each.file.suffix == ".py" for each in files)
        if any(each.is_notebook for each in files) or not (is_module or _is_teachers(entry)):
            found += files
    if not found:
        raise InvalidConfig(
            f"{root} has no notebook; students hand in .ipynb, .py or .zip files", field="folder"
        )
    return found


def ignored_names(found: Sequence[Submission]) -> list[str]:
    """List the files and folders beside the submissions that `submissions` did not treat as a student's work."""
    taken = {each.name.partition("/")[0] for each in found}
    return [each.name for each in _entries(found[0].root) if each.name not in taken]


def needed_files(handed_in: Submission) -> dict[str, Path]:
    """Return the files that a submission's code may open or import, by the names that the code expects.

    That is the student's folder. For a file without a folder, it is the neighbours that the code mentions.
    """
    top, separator, _ = handed_in.name.partition("/")
    own = {top: handed_in.root / top}
    return own if separator else _used(handed_in.file, _entries(handed_in.root), _mentions) | own


def _entries(root: Path) -> list[Path]:
    return sorted(each for each in root.iterdir() if not is_clutter(each.name))


def _stem(file: Path) -> str:
    """Return a file's name without its suffix, or without both in `ann.ipynb.json`."""
    if file.suffix.lower() == ".ipynb":
        return file.stem
    return re.sub(r"(?i)(?<=.)\.(ipynb|py|tar)$", "", file.stem)


def _is_teachers(entry: Path) -> bool:
    if entry.is_dir() or entry.suffix.lower() not in _TEACHERS or _DOWNLOAD.fullmatch(entry.name):
        return False
    return _stem(entry) == entry.stem and not cells_of(entry)[0]


def _used(file: Path, entries: list[Path], uses: Callable[[str, str], bool]) -> dict[str, Path]:
    """Return the entries that a file's code uses, directly or through each other, by their original names."""
    unused = {each.name: each for each in entries if each != file}
    if mine := _DOWNLOAD.fullmatch(file.name):
        for each in entries:
            other = _DOWNLOAD.fullmatch(each.name)
            if other and each != file and other.group("moodle", "canvas") == mine.group("moodle", "canvas"):
                unused[other["stem"] + other["suffix"]] = each
    used: dict[str, Path] = {}
    pending = [file]
    while pending:
        code = "\n".join(cells_of(pending.pop())[0])
        for name in [name for name in unused if (stem := Path(name).stem) in code and uses(code, stem)]:
            used[name] = unused.pop(name)
            pending += files_in(used[name])
    return used


def _imports(code: str, stem: str) -> bool:
    before = r"from +|import +(?:[\w. ]+, *)*|%run +(?:-\w +)*[\"']?(?:\./)?"
    return re.search(rf"(?m)^[ \t]*(?:{before}){re.escape(stem)}(?![\w-])", code) is not None


def _mentions(code: str, stem: str) -> bool:
    return re.search(rf"(?<!\w){re.escape(stem)}(?!\w)", code) is not None


def cells_of(file: Path) -> tuple[list[str], str]:
    r"""Read a notebook or a Python file; return the source of each code cell, or the reason why there is none.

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
    if not os.path.isfile(file):
        return [], _why_no_file(file)
    suffix = file.suffix.lower()
    unsupported = f"{file.name} is not a kind of file that can be graded; {_ADVICE}"
    if suffix not in (".ipynb", ".py", *_TEXT):
        return [], unsupported
    try:
        data = file.read_bytes()
        if suffix == ".py" and not wide_encoding(data):
            # As Python reads it: in UTF-8, unless it has a coding line.
            encoding, _ = tokenize.detect_encoding(io.BytesIO(data).readline)
            text = data.decode(encoding)
        else:
            text = decode(data, "it", field="folder")
    except (SyntaxError, UnicodeError, LookupError):
        return [], "it is not UTF-8 text, and has no coding line that fits; save it as plain text in UTF-8"
    except OSError as error:
        return [], f"it cannot be read: {error.strerror}"
    except InvalidConfig as error:
        return [], str(error)
    if not text.strip():
        return [], "the file is empty"
    if suffix == ".ipynb" or file.stem.lower().endswith(".ipynb") or re.match(r'\s*\{\s*"', text):
        return _notebook_cells(text)
    if suffix == ".py" or (suffix != ".md" and re.search(r"(?m)^class \w+.*:", text)):
        return [cell for cell in _CELL_MARK.split(_normalized(text)) if cell.strip()], ""
    return [], unsupported


def _why_no_file(path: Path) -> str:
    try:
        hidden = sorted(os.listdir(path))
    except OSError as error:
        return f"it cannot be read: {error.strerror}"
    state = f"has no file to grade, only {', '.join(hidden[:3])}" if hidden else "is empty"
    return f"the folder {state}; {_ADVICE}"


def _notebook_cells(text: str) -> tuple[list[str], str]:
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
    is_notebook = isinstance(notebook, dict) and ("cells" in notebook or "worksheets" in notebook)
    return [], "it has no code in it" if is_notebook else "it is not a notebook"


def _cells(notebook: Any) -> Iterator[dict[str, Any]]:
    """Yield the cells of a notebook. Before nbformat 4 they are in worksheets."""
    if not isinstance(notebook, dict):
        return
    for place in (notebook, *_dicts(notebook.get("worksheets"))):
        yield from _dicts(place.get("cells"))


def _dicts(value: Any) -> list[dict[str, Any]]:
    return [each for each in value if isinstance(each, dict)] if isinstance(value, list) else []


def _text(cell: dict[str, Any]) -> str:
    source = cell.get("source", cell.get("input", ""))
    lines = list(map(str, source)) if isinstance(source, list) else [str(source)]
    # Early writers of nbformat 3 stored lines without their ends.
    has_ends = "source" in cell or any(line.endswith(("\n", "\r")) for line in lines)
    return _normalized(("" if has_ends else "\n").join(lines))


def _normalized(source: str) -> str:
    return re.sub(r"\r+\n|\r", "\n", source.lstrip("\ufeff"))
