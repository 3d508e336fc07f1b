"""Reads a user's table into named columns.

Titles, empty rows and columns, repeated headers and spaces around headings or values do not change the result.
Unknown columns with a heading are kept, for the caller to refuse or ignore.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum
from typing import Any

import msgspec

from agentflow._util.numeric import is_blank
from agentflow.user_files.grids import Grid
from agentflow.user_files.header import TableLayout, find_header, heading_of, is_decoration, unquoted
from agentflow.user_files.numbers import decimal_marks, inferred, readings
from agentflow.user_files.text import folded, trimmed


class Table(msgspec.Struct, frozen=True):
    """A clean table.

    Attributes
    ----------
    columns : dict
        The cells of each column, by its name in the layout; an unknown column is under its heading. Empty cells are
        None, except that a verbatim column keeps empty strings.
    headings : dict
        The heading under which each column was given.
    labels : list
        The label of each row in error messages.
    """

    columns: dict[str, list[Any]]
    headings: dict[str, str]
    labels: list[Any]

    def records(self) -> list[dict[str, Any]]:
        """Return one dict per row."""
        return [dict(zip(self.columns, row, strict=True)) for row in zip(*self.columns.values(), strict=True)]


class Fit(IntEnum):
    """How well the values of a table fit their columns."""

    INVALID = 0
    VALID = 1
    CONFIRMED = 2
    """Valid, and the rows agree with each other in a way that is unlikely to be a coincidence."""


def read_table(grid: Grid, layout: TableLayout, fit: Callable[[Table], Fit] | None = None) -> Table:
    """Find the header and the rows of a table, and clean its cells.

    Parameters
    ----------
    grid : Grid
        The cells.
    layout : TableLayout
        The columns to look for.
    fit : callable, optional
        Rates one interpretation of a DataFrame whose columns may be shifted.

    Raises
    ------
    InvalidConfig
        If the table is ambiguous, or cells were lost when it was read.

    Examples
    --------
    >>> layout = TableLayout(what="the plan", field="plan", name_of={"id": "id", "s": "s"}.get, numbers=["s"])
    >>> grid = Grid([["Plan", None, None], ["id", "s ", None], [" load", "2,5", None]], [None, 0, 1])
    >>> read_table(grid, layout).records()
    [{'id': 'load', 's': 2.5}]
    """
    found = find_header(grid, layout)
    table = _table(found, layout, is_untyped=grid.is_typed and found is not grid)
    if fit is None or (moved := _unshifted(found)) is None or not layout.score(moved.rows[0]):
        return table
    other = _table(moved, layout, is_untyped=False)
    as_given, as_moved = fit(table), fit(other)
    # An index of numbers is usually that of a filtered table, so it takes more to doubt it.
    needed = Fit.VALID if isinstance(found.rows[1][0], str) else Fit.CONFIRMED
    if as_moved < max(needed, as_given):
        return table
    if as_given:
        layout.refuse(
            "has an unnamed index and an empty last column. pandas shifts the columns like this if the rows end in "
            "a separator and the header does not: read the file with index_col=False. If the columns are right, "
            "call reset_index(drop=True)"
        )
    return other


def _unshifted(grid: Grid) -> Grid | None:
    """Undo the shift of columns into the index that trailing separators cause; None if there is no sign of it."""
    width, (headings, *rows) = grid.index_width, grid.rows
    if not width or not rows or any(name is not None for name in headings[:width]):
        return None
    if not all(isinstance(cell, float | str) and is_blank(cell) for row in rows for cell in row[-width:]):
        return None
    return Grid([headings[width:], *(row[:-width] for row in rows)], [None, *range(len(rows))], is_typed=True)


def _table(grid: Grid, layout: TableLayout, *, is_untyped: bool) -> Table:
    header = grid.rows[0]
    kept = _data_rows(grid, layout)
    cells = [[grid.rows[at][column] for at in kept] for column in range(len(header))]
    columns, headings = {}, {}
    for name, at in _positions(grid, cells, layout).items():
        column = cells[at]
        if is_padded := _is_padded(header[at], column):
            column = [unquoted(trimmed(cell)) if isinstance(cell, str) else cell for cell in column]
        if name not in layout.verbatim:
            column = _cleaned(column)
        column = [cell if isinstance(cell, str) or not is_blank(cell) else None for cell in column]
        needs_types = is_untyped or (is_padded and grid.is_typed)
        columns[name] = inferred(column) if needs_types and name in layout.values else column
        headings[name] = heading_of(header[at]) if layout.name_of(heading_of(header[at])) == name else name
    table = Table(columns, headings, [grid.labels[at] for at in kept])
    _read_numbers(table, layout)
    return table


def _data_rows(grid: Grid, layout: TableLayout) -> list[int]:
    """Return the positions of the rows that hold data. Files that were concatenated repeat their header."""
    header, width = grid.rows[0], grid.index_width
    headings = list(map(heading_of, header[width:]))
    # A row may have nothing but its entry in the index, which counts if the index is one of the columns.
    is_id = width == 1 and layout.index not in (None, *layout.names_in(headings))
    is_column = any(layout.names_in(header[:width])) or (is_id and _is_text(row[0] for row in grid.rows[1:]))

    def is_header(row: Sequence[Any]) -> bool:
        pairs = zip(row[width:], headings, strict=True)
        return sum(map(bool, headings)) > 1 and all(heading_of(cell) == heading for cell, heading in pairs)

    return [
        at
        for at, row in enumerate(grid.rows)
        if at and not is_decoration(row if is_column else row[width:]) and not is_header(row)
    ]


def _positions(grid: Grid, cells: list[list[Any]], layout: TableLayout) -> dict[str, int]:
    """Return the position of each column that has a meaning."""
    headings = list(map(heading_of, grid.rows[0]))
    found: dict[str, int] = {}
    for at in range(grid.index_width, len(headings)):
        if not headings[at]:
            continue
        known = layout.name_of(headings[at])
        name = known or headings[at]
        if name not in found or all(map(is_blank, cells[found[name]])):
            found[name] = at
        elif known and not all(map(is_blank, cells[at])):
            found[name] = _one_of(name, found[name], at, grid, cells, layout)
    # The index, or a first column without a heading: that is how `to_csv` writes an index.
    has_index = grid.index_width == 1 or (not grid.index_width and headings[:1] == [""])
    if has_index and layout.index and layout.index not in found and _is_text(cells[0]):
        found = {layout.index: 0, **found}
    for at in range(grid.index_width):
        if at not in found.values() and (known := layout.name_of(headings[at])):
            found.setdefault(known, at)
    for at in range(grid.index_width, len(headings)):
        is_unread = not headings[at] and at not in found.values() and not all(map(is_blank, cells[at]))
        if is_unread and layout.is_closed and layout.score(found) and not _is_numbering(at, cells, found):
            value = next(cell for cell in cells[at] if not is_blank(cell))
            layout.refuse(
                f"has values such as {value!r} in column {at - grid.index_width + 1}, which has no heading; give "
                "it one or remove it. In a csv file, a cell that holds the separator needs quotes"
            )
    return found


def _one_of(
    name: str, first: int, second: int, grid: Grid, cells: list[list[Any]], layout: TableLayout
) -> int:
    """Merge two columns that map to the same name, and return the position of the result."""
    one, other = grid.rows[0][first], grid.rows[0][second]
    if layout.has_equal_duplicates:
        if list(map(repr, cells[first])) == list(map(repr, cells[second])):
            return first
    elif not layout.is_closed and one != other and name in (one, other):
        return first if one == name else second
    if any(not is_blank(a) and not is_blank(b) for a, b in zip(cells[first], cells[second], strict=True)):
        layout.refuse(f"has both {one!r} and {other!r}, which are the same; leave one out")
    cells[first] = [b if is_blank(a) else a for a, b in zip(cells[first], cells[second], strict=True)]
    return first


def _is_text(cells: Iterable[Any]) -> bool:
    return any(isinstance(cell, str) and not is_blank(cell) for cell in cells)


def _is_numbering(at: int, cells: list[list[Any]], found: dict[str, int]) -> bool:
    """Return whether a column only numbers the rows, like the index that `to_csv` writes."""
    is_first = at < min(found.values(), default=0)
    return is_first and all(re.fullmatch(r"\d+(\.0)?", str(cell).strip()) for cell in cells[at])


def _is_padded(heading: Any, cells: list[Any]) -> bool:
    """Return whether a heading and all strings below it are padded, so that the spaces are part of the separator."""
    # A cell with a comma was in quotes, and the spaces were outside them.
    texts = (cell for cell in (heading, *cells) if isinstance(cell, str) and cell and "," not in cell)
    return isinstance(heading, str) and all(text != text.strip() for text in texts)


def _cleaned(cells: Sequence[Any]) -> list[Any]:
    """Trim the strings of a column, and normalize those that look alike to one spelling."""
    texts = {cell: trimmed(cell) for cell in cells if isinstance(cell, str)}
    # A string with a single spelling is not normalized: the user's code may look it up.
    spellings = Counter(map(folded, set(texts.values())))
    clean = {cell: folded(text) if spellings[folded(text)] > 1 else text for cell, text in texts.items()}
    return [clean[cell] or None if isinstance(cell, str) else cell for cell in cells]


def _read_numbers(table: Table, layout: TableLayout) -> None:
    """Convert the strings in numeric columns to numbers, in place."""
    columns = {name: cells for name, cells in table.columns.items() if name in layout.numbers}
    found = {cell: readings(cell) for cells in columns.values() for cell in cells if isinstance(cell, str)}
    marks = decimal_marks(found.values())
    for name, cells in columns.items():
        for at, cell in enumerate(cells):
            if not isinstance(cell, str) or not (meant := found[cell]):
                continue
            if len(set(meant.values())) == 1:
                cells[at] = next(iter(meant.values()))
            elif "," not in cell and "," not in marks:
                cells[at] = meant["."]
            elif "," in cell and len(marks) == 1:
                cells[at] = meant[next(iter(marks))]
            else:
                one, other = sorted(meant.values())
                layout.refuse(
                    f"has {table.headings[name]}={cell!r} in row {table.labels[at]!r}, which can mean {one} or "
                    f"{other}; write one of these, or read the file with decimal= and thousands="
                )
        # As in pandas, a column with a fraction or an empty cell holds floats.
        if any(cell is None or isinstance(cell, float) for cell in cells):
            cells[:] = [float(cell) if type(cell) is int and abs(cell) < 2**53 else cell for cell in cells]
