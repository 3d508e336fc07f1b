"""Restores an exported table, also one that was opened in a spreadsheet and saved again.

Law: a cell gets the type of its column or is refused with its row; it never becomes missing or False because it was not
understood. Text is kept as it is.
"""

from __future__ import annotations

import contextlib
import io
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from agentflow._util.rows import ANY, COUNT, FLAG, INSTANT, NUMBER, SECONDS, TEXT, Column, Schema
from agentflow.errors import InvalidConfig
from agentflow.user_files.grids import grid_of
from agentflow.user_files.header import TITLE_ROWS_MAX, Layout, find_separator
from agentflow.user_files.tables import read_table
from agentflow.user_files.text import decode

if TYPE_CHECKING:
    import pandas as pd

__all__ = ["read_csv", "restored"]

_FLAGS: Final = {"true": True, "1": True, "1.0": True, "false": False, "0": False, "0.0": False}


def read_csv(path: Path, schema: Schema) -> pd.DataFrame:
    """Read the cells of a csv file as text, whatever its separator and Unicode encoding."""
    import pandas as pd

    text = decode(path.read_bytes(), str(path), field="directory")
    file = io.StringIO(text, newline="")
    top = [file.readline() for _ in range(TITLE_ROWS_MAX)]
    header = find_separator(top, _layout_of(schema))
    if header is None:
        raise InvalidConfig(
            f"{path} has no header with the columns {', '.join(schema.names)}", field="directory"
        )
    line, separator, _ = header
    file.seek(sum(map(len, top[:line])))
    try:
        with warnings.catch_warnings():
            # pandas only warns when it drops the cells of a row that is longer than the header.
            warnings.simplefilter("error", pd.errors.ParserWarning)
            return pd.read_csv(
                file, sep=separator, index_col=False, dtype="string", na_values=[""], keep_default_na=False
            )
    except (pd.errors.ParserError, pd.errors.ParserWarning) as error:
        raise InvalidConfig(
            f"{path} is not a table: {str(error).strip()}; put quotes around cells that hold {separator!r}",
            field="directory",
        ) from None


def restored(frame: pd.DataFrame, schema: Schema) -> pd.DataFrame:
    """Give a table that was read the dtypes of its schema."""
    import pandas as pd

    if tuple(frame.columns) == schema.names:
        with contextlib.suppress(
            InvalidConfig
        ):  # The table was edited; if cleaning does not help, it raises again.
            return _typed(frame.dropna(how="all").reset_index(drop=True), schema)
    grid = grid_of(frame)
    assert grid is not None
    return _typed(pd.DataFrame(read_table(grid, _layout_of(schema)).columns, dtype=object), schema)


def _layout_of(schema: Schema) -> Layout:
    names = {name.lower(): name for name in schema.names}
    return Layout(
        what=f"the table {schema.name!r}",
        field="directory",
        name_of=lambda heading: names.get(heading.lower()),
        numbers=[each.name for each in schema.columns if each.kind in (SECONDS, NUMBER, COUNT)],
        verbatim=[each.name for each in schema.columns if each.kind in (TEXT, ANY) and not each.categories],
    )


def _typed(frame: pd.DataFrame, schema: Schema) -> pd.DataFrame:
    known = [column for column in schema.columns if column.name in frame.columns]
    return frame.assign(**{column.name: _series(frame[column.name], column, schema) for column in known})


def _series(series: pd.Series[Any], column: Column, schema: Schema) -> pd.Series[Any]:
    import pandas as pd

    def refusal(at: Any, wanted: str) -> InvalidConfig:
        return InvalidConfig(
            f"the table {schema.name!r} has {column.name}={series[at]!r} in row {at}, and it must be {wanted}; "
            "correct the cell, or export the table again",
            field="directory",
        )

    def each(read: Callable[[Any], Any], wanted: str, dtype: Any) -> pd.Series[Any]:
        values = []
        for at, cell in series.items():
            try:
                values.append(None if pd.isna(cell) else read(cell))
            except (KeyError, TypeError, ValueError):
                raise refusal(at, wanted) from None
        return pd.Series(values, dtype=dtype, index=series.index)

    if column.categories:
        names = {name.lower(): name for name in column.categories}
        kind = pd.CategoricalDtype(list(column.categories), ordered=column.ordered)
        return each(lambda cell: names[str(cell).lower()], f"one of {', '.join(column.categories)}", kind)
    if column.kind == INSTANT:
        instants = pd.to_datetime(series, utc=True, format="ISO8601", errors="coerce")
        for at in series.index[instants.isna() & series.notna()]:
            raise refusal(at, "an instant such as 2024-05-17T09:30:00Z")
        return instants.astype("datetime64[us, UTC]")
    if column.kind in (TEXT, ANY):
        return series.astype("string")
    if column.kind == COUNT:
        return each(_whole, "a whole number", "Int64")
    if column.kind == FLAG:
        return each(lambda cell: _FLAGS[str(cell).lower()], "True or False", "boolean")
    return each(float, "a number", "float64")


def _whole(cell: Any) -> int:
    if isinstance(cell, float) and not cell.is_integer():
        raise ValueError(cell)
    return int(cell)
