r"""Writes tables to CSV, Parquet, XLSX and SQLite files, and reads them back.

Everything is validated before anything is written, and each file is replaced atomically.

Tables are read back with the dtypes of their schemas, even after a spreadsheet has saved them. A cell that
cannot be converted raises an error that names its row; it never silently becomes missing or False.

Some information is lost: arbitrary objects become text, NUL and surrogate characters are escaped (`\x00`),
CSV and XLSX return an empty string as a missing value, and XLSX cells are truncated to 32,767 characters. See
`cell_text` for other escaping. The secrets in the URLs of a trace's payloads are masked.
"""

from __future__ import annotations

import contextlib
import importlib
import io
import math
import os
import sqlite3
import sys
import warnings
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TextIO

from agentflow._util.rows import ANY, COUNT, FLAG, INSTANT, NUMBER, SECONDS, TEXT, Column, Schema
from agentflow._util.system.paths import path_of
from agentflow.errors import InvalidConfig, MissingExtra
from agentflow.errors.text_secrets import mask_urls
from agentflow.errors.tracebacks import level_of_caller
from agentflow.observe.tables import schemas
from agentflow.observe.tables.cell_text import fitting, guarded, is_formula, printable, unescaped, unguarded
from agentflow.user_files.grids import grid_of
from agentflow.user_files.header import TITLE_ROWS_MAX, TableLayout, find_separator
from agentflow.user_files.tables import read_table
from agentflow.user_files.text import decode

if TYPE_CHECKING:
    import pandas as pd

FORMATS: Final = ("csv", "parquet", "xlsx", "sqlite")
NEEDS: Final = {"parquet": "pyarrow", "xlsx": "openpyxl"}
SINGLE_FILE_FORMATS: Final = ("xlsx", "sqlite")
"""The formats that store all tables in one file."""
SINGLE_FILE_NAME: Final = "agentflow"
"""The default name of that file."""
SHEET_ROWS: Final = 1_048_575
MAX_REPR_ELEMENTS: Final = 10_000
"""The repr of an array or table with more elements than this is assumed to be truncated."""

CRLF: Final = "\r\n"


class ShortenedResults(UserWarning):
    """Warns that arrays or tables among the results were exported as truncated text."""


def schemas_of(frames: Any) -> dict[str, Schema]:
    """Return the schemas of the tables that an object has methods for.

    Parameters
    ----------
    frames : ClusterFrames or RunFrames
        The object.
    """
    found = {}
    for name in dir(type(frames)):
        schema = getattr(schemas, name.upper(), None)
        if not name.startswith("_") and isinstance(schema, Schema):
            found[name] = schema
    return found


def export(frames: Any, directory: str | os.PathLike[str], format: str) -> list[Path]:  # noqa: A002
    """Write every table of `frames` to a directory or a single file, and return the paths written."""
    _check_format(format)
    folder, book = _places(path_of(directory, "dir"), format)
    if folder.exists() and not folder.is_dir():
        raise InvalidConfig(f"{str(folder)!r} is a file; choose a directory for the tables", field="dir")
    schemas = schemas_of(frames)
    found = {name: getattr(frames, name)() for name in schemas}
    data = {name: flat(found[name], schema) for name, schema in schemas.items()}
    if "results" in data:
        _warn_of_shortened(data["results"], found["results"])
    if format == "xlsx" and (long := [name for name, frame in data.items() if len(frame) > SHEET_ROWS]):
        raise InvalidConfig(
            f"{', '.join(long)}: longer than the {SHEET_ROWS:,} rows of a sheet; choose 'parquet', 'csv' or 'sqlite'",
            field="format",
        )
    folder.mkdir(parents=True, exist_ok=True)
    if format in SINGLE_FILE_FORMATS:
        write: Callable[[Path, Mapping[str, pd.DataFrame]], None] = _xlsx if format == "xlsx" else _sqlite
        with _atomic_write(book) as part:
            write(part, data)
        return [book]
    for name, frame in data.items():
        with _atomic_write(folder / f"{name}.{format}") as part:
            if format == "csv":
                _csv(part, frame)
            else:
                frame.to_parquet(part, index=False, engine="pyarrow")
    return [folder / f"{name}.{format}" for name in data]


def read(directory: str | os.PathLike[str], format: str) -> dict[str, pd.DataFrame]:  # noqa: A002
    """Read exported tables, with the dtypes of their schemas.

    Parameters
    ----------
    directory : str or path
        The directory that they were exported to, or the one file.
    format : {"csv", "parquet", "xlsx", "sqlite"}
        The format that they were exported in.

    Returns
    -------
    dict
        Table name to DataFrame.

    Raises
    ------
    InvalidConfig
        If the directory has no tables in that format, or a cell cannot be converted to its column's type.
    """
    import pandas as pd

    _check_format(format)
    folder, book = _places(path_of(directory), format)
    if book == path_of(directory) and not book.is_file():
        raise InvalidConfig(
            f"there is no file {str(book)!r}; is it the one that the tables were exported to?",
            field="directory",
        )
    if not (book.is_file() if format in SINGLE_FILE_FORMATS else any(folder.glob(f"*.{format}"))):
        there = [other for other in FORMATS if any(folder.glob(f"*.{other}"))]
        raise InvalidConfig(
            f"{str(folder)!r} has no tables as {format}"
            + (
                f"; there are some as {', '.join(there)}"
                if there
                else "; is it the folder they were exported to?"
            ),
            field="format" if there else "directory",
        )
    known = {name.lower(): each for name, each in vars(schemas).items() if isinstance(each, Schema)}
    found: dict[str, pd.DataFrame] = {}
    if format == "xlsx":
        sheets = pd.read_excel(book, sheet_name=None, dtype=object, na_values=[""], keep_default_na=False)
        found = {str(name): _each_text(frame, unescaped) for name, frame in sheets.items()}
    elif format == "sqlite":
        with contextlib.closing(sqlite3.connect(book)) as base:
            names = [row[0] for row in base.execute("select name from sqlite_master where type = 'table'")]
            for name in names:
                cursor = base.execute(f'select * from "{name}"')
                columns = [entry[0] for entry in cursor.description]
                found[name] = pd.DataFrame(cursor.fetchall(), columns=columns, dtype=object)
    else:
        for path in sorted(folder.glob(f"*.{format}")):
            if (schema := known.get(path.stem.lower())) is None:
                continue
            if format == "csv":
                found[path.stem] = _each_text(read_csv(path, schema), unguarded)
            else:
                found[path.stem] = pd.read_parquet(path, engine="pyarrow")
    return {
        name: restored(frame, known[name.lower()]) for name, frame in found.items() if name.lower() in known
    }


def summary(frames: Any) -> pd.DataFrame:
    """Return one row for each table, with its size and description."""
    import pandas as pd

    rows = []
    for name, schema in schemas_of(frames).items():
        frame = getattr(frames, name)()
        rows.append(
            (name, len(frame), len(frame.columns), int(frame.memory_usage(deep=False).sum()), schema.doc)
        )
    return pd.DataFrame(rows, columns=["table", "rows", "columns", "bytes", "meaning"]).set_index("table")


# --- converting values ------------------------------------------------------------------------------------


def flat(frame: pd.DataFrame, schema: Schema) -> pd.DataFrame:
    """Convert the objects in a table to text, and escape characters that files cannot store."""
    import pandas as pd

    kinds = {column.name: column.kind for column in schema.columns}
    changed = {
        name: pd.Series([_text(value) for value in frame[name]], dtype="string", index=frame.index)
        for name in frame.columns
        if kinds.get(name, ANY) == ANY or (kinds[name] == TEXT and not _categorical(schema, name))
    }
    # A trace has whole messages and log entries, and those that release 0.9 stored have unmasked errors.
    if "payload" in changed:
        changed["payload"] = changed["payload"].map(mask_urls, na_action="ignore").astype("string")
    return frame.assign(**changed)


def _warn_of_shortened(written: pd.DataFrame, results: pd.DataFrame) -> None:
    """Warn about truncated arrays and tables, because the user may rely on the file as a complete copy."""
    pairs = zip(results["task"], results["value"], written["value"], strict=False)
    short = [task for task, value, text in pairs if _is_shortened(value, text)]
    if short:
        others = f" and {len(short) - 1} more" if len(short) > 1 else ""
        warnings.warn(
            f"arrays and tables in the exported results are truncated: {short[0]!r}{others}; to keep all the data, "
            f"save run.result({short[0]!r}) with its own methods",
            ShortenedResults,
            stacklevel=level_of_caller(),
        )


def _is_shortened(value: Any, text: str) -> bool:
    """Whether the text of an array or table omits data. Looking for "..." is not enough: the data may contain it."""
    import numpy as np
    import pandas as pd

    shape = getattr(value, "shape", None)
    if not isinstance(shape, tuple):
        return False
    # A lazy table, such as Dask's, may not know its length.
    if all(isinstance(length, int) for length in shape) and math.prod(shape) > MAX_REPR_ELEMENTS:
        return True
    if not isinstance(value, np.ndarray | pd.DataFrame | pd.Series):
        return "..." in text or "…" in text
    whole = ("display.max_rows", None, "display.max_columns", None, "display.max_colwidth", None)
    with pd.option_context(*whole), np.printoptions(threshold=sys.maxsize):
        return _text(value) != text


def _categorical(schema: Schema, name: str) -> bool:
    return any(column.name == name and column.categories for column in schema.columns)


def _text(value: Any) -> str | None:
    """Convert a value to text that can be encoded as UTF-8."""
    import pandas as pd

    if value is None or value is pd.NA:
        return None
    if not isinstance(value, str):
        try:
            value = repr(value)
        except Exception as error:
            value = f"<{type(value).__name__}: no repr, {type(error).__name__}>"
    return printable(str(value))


def _cells(frame: pd.DataFrame) -> Iterator[tuple[Any, ...]]:
    """Yield rows of None, numbers and text. Timestamps are written in ISO 8601 to keep their microseconds."""
    import pandas as pd

    def plain(value: Any) -> Any:
        if value is None or value is pd.NA or value is pd.NaT or value != value:
            return None
        if isinstance(value, pd.Timestamp):
            return value.isoformat()
        return value.item() if hasattr(value, "item") else value

    columns = [[plain(value) for value in frame[name].astype(object)] for name in frame.columns]
    yield from zip(*columns, strict=True)


def _each_text(frame: pd.DataFrame, change: Callable[[str], str]) -> pd.DataFrame:
    """Apply a function to every string in a table, except in categorical columns."""
    changed = {
        name: frame[name].map(lambda value: change(value) if isinstance(value, str) else value)
        for name in frame.columns
        if frame[name].dtype == "string" or frame[name].dtype == object
    }
    return frame.assign(**changed)


# --- the formats ---------------------------------------------------------------------------------------------


class _Newlines:
    r"""Wraps a text file and replaces the `\r\n` at the end of each row with `\n`.

    pandas quotes only fields that contain a character of its line terminator, so the terminator must
    include both.
    """

    def __init__(self, file: TextIO) -> None:
        self._file = file

    def write(self, row: str) -> int:
        return self._file.write(f"{row.removesuffix(CRLF)}\n")


def _csv(path: Path, frame: pd.DataFrame) -> None:
    with path.open("w", encoding="utf-8", newline="") as file:
        lines: Any = _Newlines(file)
        _each_text(frame, guarded).to_csv(lines, index=False, lineterminator=CRLF)


def _xlsx(path: Path, data: Mapping[str, pd.DataFrame]) -> None:
    openpyxl: Any = importlib.import_module("openpyxl")
    cells: Any = importlib.import_module("openpyxl.cell.cell")
    book = openpyxl.Workbook(write_only=True)
    for name, frame in data.items():
        sheet = book.create_sheet(name)

        def cell(value: Any, sheet: Any = sheet) -> Any:
            if not isinstance(value, str):
                return value
            made = cells.WriteOnlyCell(sheet, fitting(value))
            # Text that starts with "=" is not a formula, and must not become one when the cell is edited.
            made.data_type = "s"
            if is_formula(value):
                made.quotePrefix = True
            return made

        sheet.append(list(frame.columns))
        for row in _cells(frame):
            sheet.append([cell(value) for value in row])
    book.save(path)


def _sqlite(path: Path, data: Mapping[str, pd.DataFrame]) -> None:
    with contextlib.closing(sqlite3.connect(path)) as base:
        for name, frame in data.items():
            columns = ", ".join(f'"{column}"' for column in frame.columns)
            base.execute(f'create table "{name}" ({columns})')
            marks = ", ".join("?" * len(frame.columns))
            base.executemany(f'insert into "{name}" values ({marks})', _cells(frame))
        base.commit()


@contextlib.contextmanager
def _atomic_write(target: Path) -> Iterator[Path]:
    """Yield a temporary path beside the target, and rename it to the target on success."""
    part = target.with_name(f".{target.stem}.part{target.suffix}")
    try:
        part.unlink(missing_ok=True)
        yield part
        os.replace(part, target)
    finally:
        part.unlink(missing_ok=True)


def _places(path: Path, format: str) -> tuple[Path, Path]:  # noqa: A002
    """Return the export directory and the path of the single-file formats.

    A path such as "results.xlsx" names that file, unless a directory of that name exists.
    """
    if format in SINGLE_FILE_FORMATS and path.suffix.lower() == f".{format}" and not path.is_dir():
        return path.parent, path
    return path, path / f"{SINGLE_FILE_NAME}.{format}"


def _check_format(format: str) -> None:  # noqa: A002
    """Raise if the format is unknown or its package is not installed."""
    if format not in FORMATS:
        raise InvalidConfig(
            f"format={format!r} must be one of {', '.join(map(repr, FORMATS))}", field="format"
        )
    package = NEEDS.get(format)
    if package is None:
        return
    try:
        importlib.import_module(package)
    except ImportError:
        raise MissingExtra.of(package, "export", f"format={format!r}") from None


# --- reading tables back, possibly after a spreadsheet has saved them ---------------------------------------

_FLAGS: Final = {"true": True, "1": True, "1.0": True, "false": False, "0": False, "0.0": False}


def read_csv(path: Path, schema: Schema) -> pd.DataFrame:
    """Read the cells of a CSV file as text, detecting its separator and Unicode encoding."""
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
    """Convert a table that was read from a file to the dtypes of its schema."""
    import pandas as pd

    if tuple(frame.columns) == schema.names:
        with contextlib.suppress(
            InvalidConfig
        ):  # An edited table is cleaned below, which raises if the error remains.
            return _typed(frame.dropna(how="all").reset_index(drop=True), schema)
    grid = grid_of(frame)
    assert grid is not None
    return _typed(pd.DataFrame(read_table(grid, _layout_of(schema)).columns, dtype=object), schema)


def _layout_of(schema: Schema) -> TableLayout:
    names = {name.lower(): name for name in schema.names}
    return TableLayout(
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
            raise refusal(at, "a timestamp such as 2024-05-17T09:30:00Z")
        return instants.astype("datetime64[us, UTC]")
    if column.kind in (TEXT, ANY):
        return series.astype("string")
    if column.kind == COUNT:
        return each(_integer, "a whole number", "Int64")
    if column.kind == FLAG:
        return each(lambda cell: _FLAGS[str(cell).lower()], "True or False", "boolean")
    return each(float, "a number", "float64")


def _integer(cell: Any) -> int:
    if isinstance(cell, float) and not cell.is_integer():
        raise ValueError(cell)
    return int(cell)
