"""Identifies notebook cells: the one that is running, and the name and source of those that have run."""

from __future__ import annotations

import linecache
import os
import re
import sys
from types import FunctionType
from typing import Any, Final

_CELL_FILE: Final = re.compile(r"[/\\]ipykernel_\d+[/\\]\d+\.py$|^<ipython-input-")
_FILE: Final = re.compile(r'File "([^"\n]+)"(?=, line \d)')


def current_shell() -> Any:
    """Return the IPython shell of this process, or None."""
    module = sys.modules.get("IPython")
    return module.get_ipython() if module is not None else None


def current_kernel() -> Any:
    """Return the Jupyter kernel of this process, or None."""
    return getattr(current_shell(), "kernel", None)


def cell_events() -> Any:
    """Return the object with which IPython registers callbacks for its cells, or None."""
    return getattr(current_shell(), "events", None)


def autoreload_magics() -> Any:
    """Return the object behind `%autoreload`, or None if that extension is not loaded."""
    shell = current_shell()
    return None if shell is None else shell.magics_manager.registry.get("AutoreloadMagics")


def is_notebook() -> bool:
    """Whether the code runs in a Jupyter kernel or in marimo."""
    return current_kernel() is not None or is_marimo()


def is_marimo() -> bool:
    """Whether the code runs in a marimo notebook, which has no IPython shell."""
    module = sys.modules.get("marimo")
    return module is not None and bool(module.running_in_notebook())


def program_path() -> str:
    """Return the path of this script or notebook, which is the same after a restart; or else the working folder."""
    main = vars(sys.modules["__main__"])
    # A script that a notebook starts inherits Jupyter's variable, and `%run` sets `__file__` in a notebook.
    if current_kernel() is None and (script := main.get("__file__")):
        return os.path.realpath(str(script))
    return os.environ.get("JPY_SESSION_NAME") or main.get("__vsc_ipynb_file__") or os.getcwd()


def variable_of(value: object, default: str = "") -> str:
    """Return the name of the notebook's or script's variable that has this value, for code that can be pasted."""
    names = (
        name for name, each in list(user_variables().items()) if each is value and not name.startswith("_")
    )
    return next(names, default)


def user_variables() -> dict[str, Any]:
    """Return the variables of the notebook or the script."""
    return getattr(current_shell(), "user_ns", None) or vars(sys.modules["__main__"])


def current_cell() -> tuple[str, int] | None:
    """Return the id and execution count of the running cell, or None if the front end sends no id."""
    shell = current_shell()
    if current_kernel() is None:
        return None
    parent = shell.get_parent() if hasattr(shell, "get_parent") else {}
    metadata = parent.get("metadata", {}) if isinstance(parent, dict) else {}
    cell_id = metadata.get("cellId") or metadata.get("colab", {}).get("cell_id")
    return (cell_id, shell.execution_count) if cell_id else None


def cell_of(file: str) -> str | None:
    """Return the name of the cell that was compiled under a temporary file name, or None for a real file.

    Only the kernel that ran the cell knows its number.

    Examples
    --------
    >>> cell_of("/tmp/ipykernel_71/2859.py"), cell_of("analysis.py")
    ('Notebook cell', None)
    """
    shell = current_shell()
    if shell is not None and hasattr(shell.compile, "format_code_name"):
        if known := shell.compile.format_code_name(file):
            return " ".join(known)
    elif shell is not None and (lines := cell_lines(file)):
        # IPython 7 does not record the number of a file, so the source is looked up in `In`.
        source, inputs = "".join(lines).rstrip("\n"), shell.history_manager.input_hist_parsed
        if numbers := [number for number, each in enumerate(inputs) if each == source]:
            return f"Cell In[{numbers[-1]}]"
    return "Notebook cell" if _CELL_FILE.search(file) else None


def place_in_code(file: str, line: int | str, function: str) -> str:
    """Name a line briefly, by its cell or file.

    Examples
    --------
    >>> place_in_code("project/prices.py", 5, "convert")
    'prices.py, line 5, in convert'
    """
    return f"{cell_of(file) or os.path.basename(file)}, line {line}, in {function}"


def with_cell_names(traceback: str) -> str:
    """Replace the temporary files in a formatted traceback by the names of their cells, as IPython does."""
    return _FILE.sub(lambda found: cell_of(found[1]) or found[0], traceback)


def cell_lines(file: str) -> list[str] | None:
    """Return the source lines of a cell, or None for a real file. Each call returns the same list."""
    # IPython 7 gives its entries a modification time, and keeps them in a second cache to restore them.
    entry: Any = getattr(linecache, "_ipython_cache", {}).get(file)
    if entry is None:
        entry = linecache.cache.get(file, ())
        # An entry without a modification time was registered by the code that compiled it.
        if len(entry) != 4 or entry[1] is not None:
            return None
    lines: list[str] = entry[2]
    return lines


def cell_sources() -> dict[str, list[str]]:
    """Return the source lines of all cells by file name, oldest first."""
    # In IPython 7, a traceback moves its cells to the end of `linecache.cache`; the second cache keeps their order.
    files = [*getattr(linecache, "_ipython_cache", ()), *linecache.cache]
    return {file: lines for file in files if (lines := cell_lines(file)) is not None}


def register_cell(file: str, lines: list[str]) -> None:
    """Make the source of another process's cell available to tracebacks and `inspect`."""
    linecache.cache[file] = sum(map(len, lines)), None, lines, file


def is_ipythons_open(value: Any) -> bool:
    """Return whether a value is the `open` of IPython's cells, which only adds a check of descriptors to the built-in."""
    if type(value) is not FunctionType or value.__code__.co_name != "_modified_open":
        return False
    # The stored run of an earlier release has a copy of it, and a worker may not have imported IPython.
    return str(value.__globals__.get("__name__")).startswith("IPython.")
