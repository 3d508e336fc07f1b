"""Finds the header of a table, even if it is below a title, inside the index, or not split into columns.

Only rows above the header are dropped. If the cells cannot be restored exactly, the table is rejected
with an error that suggests the arguments with which to read it.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from agentflow._util.numeric import is_blank
from agentflow.errors import InvalidConfig
from agentflow.user_files.grids import Grid
from agentflow.user_files.numbers import MISSING
from agentflow.user_files.text import folded, trimmed

TITLE_ROWS_MAX: Final = 100
SEPARATORS: Final = ",;\t|"

_UNNAMED: Final = re.compile(r"Unnamed: \d+(_level_\d+)?|\.\d+|_duplicated_\d+")
"""Matches the names that pandas and polars give to a column without a heading."""

_DECORATION: Final = re.compile(r"```\w*|[-=+:|]*(---|===)[-=+:| ]*|\(\d+ rows?( affected)?\)|\x1a")
"""Matches a code fence, a horizontal rule, the row count of a database shell, or the DOS end-of-file mark."""

_MERGED: Final = (
    "begins with a line that is not its header, such as a title, whose empty cells became one key so that columns "
    "were lost; remove that line, or pass the csv.DictReader itself"
)


class TableLayout(msgspec.Struct, frozen=True, kw_only=True):
    """The columns that a kind of table can have.

    Attributes
    ----------
    what, field : str
        The names of the table and of the argument that gives it, for errors.
    name_of : callable
        Maps a heading to a column name, or to None.
    required : tuple of str
        The columns that every header has.
    index : str, optional
        The column that an index of strings is read as.
    numbers : collection of str
        Columns in which text is converted to a number where possible.
    verbatim : collection of str
        Columns in which spaces are part of the value.
    values : collection of str
        Columns of any type, which is inferred if the table's reader could not do so.
    is_closed : bool
        Whether a column with values and no heading is refused; otherwise it is dropped.
    has_equal_duplicates : bool
        Whether two columns that map to the same name must agree, even if only one has the exact name.
    """

    what: str
    field: str
    name_of: Callable[[str], str | None]
    required: tuple[str, ...] = ()
    index: str | None = None
    numbers: Collection[str] = ()
    verbatim: Collection[str] = ()
    values: Collection[str] = ()
    is_closed: bool = False
    has_equal_duplicates: bool = False

    def refuse(self, why: str) -> NoReturn:
        """Raise `InvalidConfig` for the table."""
        raise InvalidConfig(f"{self.what} {why}", field=self.field)

    def names_in(self, row: Iterable[Any]) -> list[str | None]:
        """Interpret a row as a header, and return the column name for each non-empty cell."""
        return [self.name_of(heading) for heading in map(heading_of, row) if heading]

    def score(self, row: Iterable[Any]) -> int:
        """Return how many columns a row names, or 0 if it lacks a required one."""
        names = set(self.names_in(row)) - {None}
        return len(names) if names.issuperset(self.required) else 0


class HeaderLine(NamedTuple):
    """A header line: its number, its separator, and how many known columns it names."""

    line: int
    separator: str
    score: int


def heading_of(cell: Any) -> str:
    """Return a cell's text as a heading; empty if the column has no heading."""
    if is_blank(cell):
        return ""
    if not isinstance(cell, str | int | float):
        return f"<{type(cell).__name__}>"  # Its own text may be large.
    text = unquoted(folded(str(cell).removeprefix("ï»¿")))
    return "" if _UNNAMED.fullmatch(text) else text


def unquoted(text: str) -> str:
    """Remove the quotes that a csv reader leaves when a space or a byte order mark precedes them."""
    return text[1:-1].replace('""', '"') if len(text) > 1 and text[0] == text[-1] == '"' else text


def is_decoration(cells: Sequence[Any]) -> bool:
    """Return whether a row holds no data, but only blank cells and decoration such as a horizontal rule."""
    return all(
        is_blank(cell) or (isinstance(cell, str) and _DECORATION.fullmatch(trimmed(cell))) for cell in cells
    )


def find_header(grid: Grid, layout: TableLayout) -> Grid:
    """Return the grid without the rows above its header, or the same object if nothing needs to change."""
    _check_encoding(grid, layout)
    top = grid.rows[: TITLE_ROWS_MAX + 1]
    scores = [layout.score(row) for row in top]
    lines = [next((cell for cell in row if isinstance(cell, str) and heading_of(cell)), "") for row in top]
    joined = find_separator(lines, layout)
    if joined is not None and joined.score > max(scores) and joined.separator in lines[joined.line]:
        return _split(grid, joined, layout)
    names = layout.names_in(top[0][grid.index_width :])
    if names and None not in names:
        # A title such as "Tasks" can be a heading too, but then the real header comes next.
        below = next((at for at in range(1, len(top)) if not is_decoration(top[at])), 0)
        if scores[below] <= len(names) or None in layout.names_in(top[below]):
            return grid
    if grid.is_from_dicts and "" in top[0] and not any(names):
        layout.refuse(_MERGED)
    # One cell that looks like a heading is weak evidence against headings that are already there.
    at = scores.index(max(scores))
    if at and (scores[at] > 1 or not (any(names) or None in layout.names_in(top[at]))):
        _check_title(grid, at, layout)
        # The index holds cells of the file, unless it numbers the rows.
        start = int(grid.index_width == 1 and isinstance(grid.rows[at][0], int))
        return Grid([row[start:] for row in grid.rows[at:]], grid.labels[at:])
    if not scores[0] and layout.score(lines[0].split()) > 1:
        layout.refuse(r"was read as one column, because spaces separate its cells; read it with sep=r'\s+'")
    return grid


def _check_encoding(grid: Grid, layout: TableLayout) -> None:
    """Reject a table whose byte order mark shows that it was decoded with a code page."""
    first = next((cell for cell in grid.rows[0] if isinstance(cell, str)), "")
    if first.startswith(("ÿþ", "þÿ")) or "\0" in first:
        layout.refuse("comes from a file in UTF-16; read it with encoding='utf-16'")
    if first.startswith("ï»¿") and not all(str(cell).isascii() for row in grid.rows[1:] for cell in row):
        layout.refuse("comes from a file in UTF-8 with a byte order mark; read it with encoding='utf-8-sig'")


def _check_title(grid: Grid, at: int, layout: TableLayout) -> None:
    """Raise if dropping the rows above the header would lose data."""
    if grid.is_from_dicts and "" in grid.rows[0]:
        layout.refuse(_MERGED)
    width = len(layout.names_in(grid.rows[at]))
    above = [row for row in grid.rows[:at] if not is_decoration(row)]
    is_wide = width > 2 and any(len(layout.names_in(row)) >= width for row in above[1:] or above)
    if is_wide or (len(above) > 1 and at == len(grid.rows) - 1):
        layout.refuse(
            f"has its header in row {grid.labels[at]!r}, below rows that look like data; move the header to the "
            "top, or skip those rows with skiprows="
        )


def find_separator(lines: Sequence[str], layout: TableLayout) -> HeaderLine | None:
    """Return the first line that names the most columns when it is split; None if no line is a header."""
    found = (
        HeaderLine(at, separator, score)
        for at, line in enumerate(lines)
        for separator in SEPARATORS
        if (score := layout.score(line.split(separator)))
    )
    return max(found, key=lambda each: each.score, default=None)


def _split(grid: Grid, header: HeaderLine, layout: TableLayout) -> Grid:
    """Split the lines of a table that was read with the wrong separator."""
    at, separator, _ = header
    advice = f"was read with the wrong separator; read it again with sep={separator!r}"
    filled = [[cell for cell in row if heading_of(cell)] for row in grid.rows[at:]]
    # A line that was also split at commas cannot be joined again: the 05 of "0,05" has become the number 5.
    if any(len(cells) > 1 for cells in filled):
        layout.refuse(advice)
    rows: list[Sequence[Any]] = []
    labels = []
    for label, cells in zip(range(at - 1, len(grid.rows)), filled, strict=False):
        if is_decoration(cells):
            continue
        try:
            row = next(csv.reader([str(cells[0])], delimiter=separator, strict=True))
        except csv.Error:
            layout.refuse(advice)
        # The first reader has removed the quotes of the first cell, which may hold the separator.
        if rows and len(row) != len(rows[0]):
            layout.refuse(advice)
        rows.append([None if grid.is_typed and cell in MISSING else cell for cell in row])
        labels.append(label)
    return Grid(rows, labels)
