"""Tables as commands print them."""

from __future__ import annotations

from typing import Any

from rich.box import SIMPLE_HEAD
from rich.table import Table
from rich.text import Text

from agentflow._util.text import visible

__all__ = ["table_of"]


def table_of(rows: list[dict[str, Any]]) -> Table:
    """A table of rows that have the same keys; there must be one at least."""
    table = Table(*rows[0], box=SIMPLE_HEAD)
    for row in rows:
        table.add_row(*(Text(visible(str(value))) for value in row.values()))
    return table
