"""The notebook cell that is running: an object that is made again in the same cell replaces the earlier one."""

from __future__ import annotations

import sys

__all__ = ["current_cell"]


def current_cell() -> tuple[str, int] | None:
    """Return the id of the running notebook cell and its execution count; None if the front end gives no id."""
    module = sys.modules.get("IPython")
    shell = module.get_ipython() if module is not None else None
    if shell is None or getattr(shell, "kernel", None) is None:
        return None
    parent = shell.get_parent() if hasattr(shell, "get_parent") else {}
    cell_id = parent.get("metadata", {}).get("cellId") if isinstance(parent, dict) else None
    return (cell_id, shell.execution_count) if cell_id else None
