"""Read a history from a pandas table, the rows of a csv file, or dicts; each row is an operation.

Law: a row is read whole, or refused with its number and column. A blank end means that no answer came.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, Final

from agentflow import numeric
from agentflow.core.scheduling.check_settings import nearest
from agentflow.errors import InvalidConfig
from agentflow.user_files.grids import grid_of, grid_of_records
from agentflow.user_files.header import Layout
from agentflow.user_files.tables import Fit, Table, read_table
from agentflow.user_files.text import folded

__all__ = ["COLUMNS", "blank", "instant", "rows_of"]

COLUMNS: Final = ("process", "function", "argument", "result", "invoked", "returned", "key")

_NOTHING: Final = frozenset({"", "nan", "nat", "none", "null", "na", "<na>"})
"""What programs write into an empty cell."""

_SPAN: Final = re.compile(r"(?:(-?\d+) days?,? ?)?(?:\+?(\d+):(\d\d):(\d\d(?:\.\d+)?))?")


def _column_of(heading: str) -> str | None:
    name = folded(heading).lower()
    return name if name in COLUMNS else None


_LAYOUT: Final = Layout(
    what="the history",
    field="history",
    name_of=_column_of,
    required=("function", "invoked"),
    numbers=("invoked", "returned"),
    verbatim=("argument", "result", "key"),
    values=("process", "argument", "result", "key"),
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


def rows_of(source: Any) -> Iterator[tuple[str, Any]]:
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
        yield from _read_table(read_table(grid, _LAYOUT, _fit))
        return
    places = [f"row {number}" for number in range(len(records))]
    dicts = {at: _renamed(row) for at, row in enumerate(records) if isinstance(row, Mapping)}
    if dicts:
        _check_columns(list(dict.fromkeys(name for row in dicts.values() for name in row)))
    read = _read(dicts, places, is_text=False)
    for at, row in enumerate(records):
        if at in read:
            yield places[at], read[at]
        elif at not in dicts:
            yield places[at], row


def _is_text_row(row: Any) -> bool:
    """Whether a row is like those of `csv.DictReader`."""
    return isinstance(row, Mapping) and all(
        key is None or cell is None or isinstance(cell, str) for key, cell in row.items()
    )


def _renamed(row: Mapping[Any, Any]) -> dict[Any, Any]:
    """Return a dict with its keys spelt as the columns are; a key that is already spelt so comes first."""
    return {
        name if (name := _column_of(str(key))) and name not in row else key: cell for key, cell in row.items()
    }


def _read_table(table: Table) -> list[tuple[str, dict[str, Any]]]:
    if table.labels or (table.columns and not any(name in COLUMNS for name in table.columns)):
        _check_columns(list(table.columns))
    places = [f"row {label!r}" for label in table.labels]
    rows = _read(dict(enumerate(table.records())), places, is_text=True)
    _check_spellings(rows.values(), ("key",))
    if not any(fields["function"] == "append" for fields in rows.values()):
        _check_spellings(rows.values(), ("argument", "result"))
    return [(places[at], fields) for at, fields in rows.items()]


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
    # Other columns are ignored, but without its keys a history would be judged as that of one object.
    if "key" in missing and (near := next((name for name in strange if nearest(name, ["key"])), None)):
        raise InvalidConfig(
            f"a history has no column {near!r}; did you mean 'key'? Rename it or drop it", field="key"
        )


def _read(
    tables: Mapping[int, Mapping[str, Any]], places: list[str], *, is_text: bool
) -> dict[int, dict[str, Any]]:
    """Return the fields of each operation by the number of its row, without blank rows."""
    rows = {}
    kinds: dict[str, str] = {}
    for at, row in tables.items():
        place = places[at]
        fields = {name: row[name] for name in COLUMNS if name in row}
        if all(map(blank, fields.values())):
            continue
        for name in ("function", "invoked"):
            if blank(fields.get(name)):
                raise InvalidConfig(f"{place} has no {name!r}; give one, or leave the row out", field=name)
        for name in ("invoked", "returned"):
            value = fields.get(name)
            if not blank(value):
                kinds.setdefault(_kind_of(place, name, value), place)
        is_text = is_text or isinstance(fields["invoked"], str)
        rows[at] = {"process": place, **fields}
    if len(kinds) > 1:
        first, second = list(kinds.items())[:2]
        raise InvalidConfig(
            f"{first[1]} has times as {first[0]} and {second[1]} as {second[0]}; use one form for all",
            field="invoked",
        )
    if is_text:
        _values_from_text(rows.values())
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
    cells = [(fields, name) for fields in rows for name in ("argument", "result") if name in fields]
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
