"""Identifies the running notebook cell, so that running a cell again can replace the objects that it created."""

from __future__ import annotations

import sys

__all__ = ["current_cell"]


def current_cell() -> tuple[str, int] | None:
    """Return the id and execution count of the running cell, or None if the front end sends no id."""
    module = sys.modules.get("IPython")
    shell = module.get_ipython() if module is not None else None
    if shell is None or getattr(shell, "kernel", None) is None:
        return None
    parent = shell.get_parent() if hasattr(shell, "get_parent") else {}
    cell_id = parent.get("metadata", {}).get("cellId") if isinstance(parent, dict) else None
    return (cell_id, shell.execution_count) if cell_id else None
