"""Read a history from a pandas table, the rows of a csv file, or dicts; each row is an operation.

Law: a row is read whole, or refused with its number and column. A blank end means that no answer came.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, Final

from agentflow._util import numeric
from agentflow.check.history_columns import COLUMNS, completed_rows
from agentflow.check.history_events import EVENT_LAYOUT, are_event_columns, paired
from agentflow.check.history_fields import CAS_FIELDS, Caveats, words_of
from agentflow.core.scheduling.check_settings import nearest
from agentflow.errors import InvalidConfig
from agentflow.user_files.grids import grid_of, grid_of_records
from agentflow.user_files.header import TITLE_ROWS_MAX, Layout
from agentflow.user_files.tables import Fit, Table, read_table
from agentflow.user_files.text import folded

__all__ = ["blank", "instant", "rows_of"]

_NOTHING: Final = frozenset({"", "nan", "nat", "none", "null", "na", "<na>"})
"""What programs write into an empty cell."""

_SPAN: Final = re.compile(r"(?:(-?\d+) days?,? ?)?(?:\+?(\d+):(\d\d):(\d\d(?:\.\d+)?))?")


def _column_of(heading: str) -> str | None:
    name = re.sub(r"\.\d+$", "", folded(heading).lower())  # pandas reads a second `key` as `key.1`
    return name if name in COLUMNS else None


_LAYOUT: Final = Layout(
    what="the history",
    field="history",
    name_of=_column_of,
    required=("function", "invoked"),
    numbers=("invoked", "returned"),
    verbatim=("argument", "result", "key"),
    values=("process", "argument", "result", "key"),
    has_equal_duplicates=True,
)


def blank(value: Any) -> bool:
    """Whether a time is missing.

    Examples
    --------
    >>> [blank(value) for value in (None, float("nan"), "", " NaT ", 0)]
    [True, True, True, True, False]
    """
    if isinstance(value, str):
        return value.strip().lower() in _NOTHING
    dated = getattr(getattr(value, "dtype", None), "kind", "") == "M" and value.ndim == 0
    return numeric.is_blank(value) or (dated and bool(value != value))


def instant(value: Any) -> float | None:
    """Return a time as a number of seconds, however it is written; None if it is not a time.

    Examples
    --------
    >>> instant("0.5"), instant("1970-01-01T00:00:02Z"), instant("0 days 00:01:00.5"), instant("soon")
    (0.5, 2.0, 60.5, None)
    """
    if isinstance(value, str):
        return _written(value.strip())
    if isinstance(value, datetime):
        return (value if value.tzinfo else value.replace(tzinfo=UTC)).timestamp()
    dtype = getattr(value, "dtype", None)
    if getattr(dtype, "kind", None) == "M" and dtype is not None:
        return float((value - dtype.type(0, "s")) / (dtype.type(1, "s") - dtype.type(0, "s")))
    found = numeric.seconds(value)
    return None if found is None else float(found)


def _written(text: str) -> float | None:
    try:
        return float(text)
    except ValueError:
        pass
    try:
        return instant(datetime.fromisoformat(text))
    except ValueError:
        pass
    span = _SPAN.fullmatch(text)
    if span is None or not text:
        return None
    days, hours, minutes, seconds = (float(part or 0) for part in span.groups())
    return ((days * 24 + hours) * 60 + minutes) * 60 + seconds


def rows_of(source: Any, caveats: Caveats) -> Iterator[tuple[str, Any]]:
    """Yield each row with its place in words: an operation, or the fields of one.

    Raises
    ------
    InvalidConfig
        If a row is not an operation; `field` is the column.
    """
    if isinstance(source, str | bytes | Mapping) or not isinstance(source, Iterable):
        raise InvalidConfig(
            f"a history must be a pandas table or a list of operations or dicts, not {type(source).__name__}; "
            "read a file with pandas.read_csv",
            field="history",
        )
    grid = grid_of(source)
    records = [] if grid is not None else [_plain(row) for row in source]
    if records and all(map(_is_text_row, records)):
        grid = grid_of_records(records)
    if grid is not None:
        caveats.has_blank_cells = True
        if any(map(are_event_columns, grid.rows[: TITLE_ROWS_MAX + 1])):
            table = read_table(grid, EVENT_LAYOUT)
            rows = _read(paired(_placed(table)), is_text=True)
        else:
            rows = _read_table(read_table(grid, _LAYOUT, _fit))
        yield from completed_rows(rows, caveats)
        return
    placed = [(f"row {number}", row) for number, row in enumerate(records)]
    dicts = [(place, _renamed(place, row)) for place, row in placed if isinstance(row, Mapping)]
    names = list(dict.fromkeys(name for _, row in dicts for name in row))
    if are_event_columns(names):
        dicts = paired(dicts)
    elif dicts:
        _check_columns(names)
    yield from completed_rows(_read(dicts, is_text=False), caveats)
    yield from ((place, row) for place, row in placed if not isinstance(row, Mapping))


def _is_text_row(row: Any) -> bool:
    """Whether a row is like those of `csv.DictReader`."""
    return isinstance(row, Mapping) and all(
        key is None or cell is None or isinstance(cell, str) for key, cell in row.items()
    )


def _renamed(place: str, row: Mapping[Any, Any]) -> dict[str, Any]:
    """Return a dict with its keys spelt as the columns are."""
    renamed: dict[str, Any] = {}
    for key, cell in row.items():
        name = _column_of(str(key)) or str(key)
        if name not in renamed or numeric.is_blank(renamed[name]):
            renamed[name] = cell
        elif not numeric.is_blank(cell) and cell != renamed[name]:
            both = " and ".join(repr(each) for each in row if _column_of(str(each)) == name)
            raise InvalidConfig(f"{place} has both {both}, with different values; leave one out", field=name)
    return renamed


def _placed(table: Table) -> list[tuple[str, dict[str, Any]]]:
    return [(f"row {label!r}", row) for label, row in zip(table.labels, table.records(), strict=False)]


def _read_table(table: Table) -> list[tuple[str, dict[str, Any]]]:
    if table.labels or (table.columns and not any(name in COLUMNS for name in table.columns)):
        _check_columns(list(table.columns))
    rows = _read(_placed(table), is_text=True)
    fields = [row for _, row in rows]
    _check_spellings(fields, ("key",))
    if not any(row["function"] == "append" for row in fields):
        _check_spellings(fields, ("argument", "result"))
    return rows


def _fit(table: Table) -> Fit:
    """Judge a reading of a table by whether each row has a function and times."""
    try:
        rows = _read_table(table)
    except InvalidConfig:
        return Fit.INVALID
    return Fit.CONFIRMED if all(isinstance(fields["function"], str) for _, fields in rows) else Fit.INVALID


def _check_spellings(rows: Iterable[Mapping[str, Any]], names: tuple[str, ...]) -> None:
    """Refuse texts that only look alike. The verdict depends on whether they are equal, and a cell cannot say."""
    seen: dict[str, str] = {}
    for fields in rows:
        for name in names:
            text = fields.get(name)
            if isinstance(text, str) and (other := seen.setdefault(folded(text), text)) != text:
                raise InvalidConfig(
                    f"the history has {name}={text!a} and also {other!a}, which differ only in spaces or in how "
                    "accents are stored; write them alike, or give a list of Operations if they do differ",
                    field=name,
                )


def _plain(row: Any) -> Any:
    """Turn a row of `itertuples` into a dict."""
    return row._asdict() if isinstance(row, tuple) and hasattr(row, "_asdict") else row


def _check_columns(given: list[Any]) -> None:
    strange = [name for name in given if name not in COLUMNS]
    missing = [name for name in COLUMNS if name not in given]
    needed = {"function", "invoked"} | ({"argument", "result", "returned"} if strange else set())
    lacking = [name for name in missing if name in needed]
    if lacking:
        raise InvalidConfig(
            f"a history has the columns {', '.join(COLUMNS)}, but {', '.join(lacking)} "
            f"{'is' if len(lacking) == 1 else 'are'} missing; there are: {', '.join(map(str, given))}. Rename the columns",
            field=lacking[0],
        )
    # Without its keys, a history would be judged as that of one object.
    if "key" in missing and (near := next((name for name in strange if nearest(name, ["key"])), None)):
        raise InvalidConfig(
            f"a history has no column {near!r}; did you mean 'key'? Rename it or drop it", field="key"
        )


def _read(given: Iterable[tuple[str, dict[str, Any]]], *, is_text: bool) -> list[tuple[str, dict[str, Any]]]:
    """Validate the times of rows and restore the types of their values; blank rows are left out."""
    rows = []
    kinds: dict[str, str] = {}
    for place, fields in given:
        if all(blank(fields.get(name)) for name in COLUMNS):
            continue
        for name in ("function", "invoked"):
            if blank(fields.get(name)):
                raise InvalidConfig(f"{place} has no {name!r}; give one, or leave the row out", field=name)
        for name in ("invoked", "returned"):
            value = fields.get(name)
            if not blank(value):
                kinds.setdefault(_kind_of(place, name, value), place)
        is_text = is_text or isinstance(fields["invoked"], str)
        rows.append((place, {"process": place, **fields}))
    if len(kinds) > 1:
        first, second = list(kinds.items())[:2]
        raise InvalidConfig(
            f"{first[1]} has times as {first[0]} and {second[1]} as {second[0]}; use one form for all",
            field="invoked",
        )
    if is_text:
        _values_from_text([fields for _, fields in rows])
    return rows


def _kind_of(place: str, name: str, value: Any) -> str:
    found = instant(value)
    if found is None:
        raise InvalidConfig(
            f"{place}: {name}={value!r} is neither a number of seconds nor an instant such as 2024-05-17T09:30:00Z"
            + ("; leave it empty where no answer came" if name == "returned" else ""),
            field=name,
        )
    if found == float("inf"):
        return "numbers"
    text = value if isinstance(value, str) else ""
    dated = isinstance(value, datetime) or getattr(getattr(value, "dtype", None), "kind", "") == "M"
    return "instants" if dated or ("-" in text[1:8] and ":" in text) or text.count("-") == 2 else "numbers"


def _values_from_text(rows: Collection[dict[str, Any]]) -> None:
    """Turn texts back into values where a text file has lost the types; all or none, or 1 would differ from '1'."""
    if any(fields["function"] == "append" for fields in rows):
        return
    cells = [
        (fields, name)
        for fields in rows
        for name in fields
        if name in ("argument", "result") or (fields["function"] == "cas" and words_of(name) in CAS_FIELDS)
    ]
    texts = [(fields, name) for fields, name in cells if isinstance(fields[name], str)]
    lost = any(fields["function"] == "cas" for fields, _ in texts)
    numbers = any(
        numeric.number(fields[name]) is not None and not blank(fields[name]) for fields, name in cells
    )
    if lost or (numbers and texts):
        for fields, name in texts:
            fields[name] = _value(fields[name])


def _value(text: str) -> Any:
    try:
        # Spreadsheets write TRUE and FALSE.
        return ast.literal_eval(
            text.strip().title() if text.strip().lower() in ("true", "false") else text.strip()
        )
    except (ValueError, SyntaxError, TypeError, MemoryError, RecursionError):
        return text
