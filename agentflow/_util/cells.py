"""Identifies notebook cells: the one that is running, and those that a traceback passes through."""

from __future__ import annotations

import re
import sys
from typing import Any, Final

__all__ = ["cell_of", "current_cell", "with_cell_names"]

_CELL_FILE: Final = re.compile(r"[/\\]ipykernel_\d+[/\\]\d+\.py$|^<ipython-input-")
_FILE: Final = re.compile(r'File "([^"\n]+)"(?=, line \d)')


def _shell() -> Any:
    module = sys.modules.get("IPython")
    return module.get_ipython() if module is not None else None


def current_cell() -> tuple[str, int] | None:
    """Return the id and execution count of the running cell, or None if the front end sends no id."""
    shell = _shell()
    if shell is None or getattr(shell, "kernel", None) is None:
        return None
    parent = shell.get_parent() if hasattr(shell, "get_parent") else {}
    cell_id = parent.get("metadata", {}).get("cellId") if isinstance(parent, dict) else None
    return (cell_id, shell.execution_count) if cell_id else None


def cell_of(file: str) -> str | None:
    """Return the name of the cell that was compiled under a temporary file name, or None for a real file.

    Only the kernel that ran the cell knows its number.

    Examples
    --------
    >>> cell_of("/tmp/ipykernel_71/2859.py"), cell_of("analysis.py")
    ('Notebook cell', None)
    """
    shell = _shell()
    known = None if shell is None else shell.compile.format_code_name(file)
    if known is not None:
        return " ".join(known)
    return "Notebook cell" if _CELL_FILE.search(file) else None


def with_cell_names(traceback: str) -> str:
    """Replace the temporary files in a formatted traceback by the names of their cells, as IPython does."""
    return _FILE.sub(lambda found: cell_of(found[1]) or found[0], traceback)
