"""Prints text and tables that may contain names chosen by users."""

from __future__ import annotations

from typing import Any

from rich.box import SIMPLE_HEAD
from rich.console import Console
from rich.table import Column, Table
from rich.text import Text

from agentflow._util.text import visible, visible_lines


class TextConsole(Console):
    """A rich console that escapes control characters and raises on a broken pipe."""

    def render_str(self, text: str, **options: Any) -> Text:
        """Escape control characters, and leave `:names:` of emojis as they are: the text may hold a user's names."""
        return super().render_str(visible_lines(text), **{**options, "emoji": False})

    def on_broken_pipe(self) -> None:
        """Raise, so that the command can clean up. By default rich exits at once."""
        raise BrokenPipeError


def table_of(rows: list[dict[str, Any]]) -> Table:
    """Build a table from a non-empty list of dicts with the same keys."""
    # Long text wraps: cutting it would hide the end of a name, which is often the part that differs.
    table = Table(*(Column(name, overflow="fold") for name in rows[0]), box=SIMPLE_HEAD)
    for row in rows:
        table.add_row(*(Text(visible(str(value))) for value in row.values()))
    return table


def titled_table(title: str) -> Table:
    """Build an empty table for a report."""
    return Table(title=title, title_justify="left", box=SIMPLE_HEAD, padding=(0, 1), pad_edge=False)
