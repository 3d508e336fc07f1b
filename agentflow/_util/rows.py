"""Tables as plain rows that convert to a pandas DataFrame on request.

A table has the same columns and dtypes whether or not it has rows.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec

from agentflow._util.speed_changes import SpeedChange, real_secs

if TYPE_CHECKING:
    import pandas as pd

SECONDS: Final = "seconds"
INSTANT: Final = "instant"
COUNT: Final = "count"
NUMBER: Final = "number"
TEXT: Final = "text"
FLAG: Final = "flag"
ANY: Final = "any"


class Column(msgspec.Struct, frozen=True):
    """The name, kind and description of a column.

    Kinds: `seconds` and `number` are float64 (missing: NaN), `count` is Int64, `instant` is
    datetime64[us, UTC], `text` is string, `flag` is boolean, `any` is object. `categories` makes it a
    category with those values, ordered if `ordered`.
    """

    name: str
    kind: str
    doc: str
    categories: tuple[str, ...] = ()
    ordered: bool = False


class Schema(msgspec.Struct, frozen=True):
    """The name, description and columns of a table."""

    name: str
    doc: str
    columns: tuple[Column, ...]

    @property
    def names(self) -> tuple[str, ...]:
        """The columns' names, in order."""
        return tuple(column.name for column in self.columns)


class Rows:
    """Rows of one schema.

    Parameters
    ----------
    schema : Schema
        The columns.
    data : iterable of sequences
        One value per column; None where it is missing.
    began : float
        Unix time at which the run began, which turns seconds into instants.
    speed_changes : sequence of SpeedChange
        When the clock that counted those seconds changed its speed.

    Examples
    --------
    >>> schema = Schema("pets", "one row per pet", (Column("name", TEXT, ""), Column("age_s", SECONDS, "")))
    >>> rows = Rows(schema, [("rex", 3.5)])
    >>> rows.to_pandas().dtypes["age_s"]
    dtype('float64')
    """

    __slots__ = ("began", "data", "schema", "speed_changes")

    def __init__(
        self,
        schema: Schema,
        data: Iterable[Sequence[Any]],
        began: float = 0.0,
        speed_changes: Sequence[SpeedChange] = (),
    ) -> None:
        self.schema = schema
        self.data = [tuple(row) for row in data]
        self.began = began
        self.speed_changes = speed_changes

    def to_pandas(self) -> pd.DataFrame:
        """Return a DataFrame."""
        columns = range(len(self.schema.columns))
        return frame_of(
            self.schema, ([row[at] for row in self.data] for at in columns), self.began, self.speed_changes
        )


def frame_of(
    schema: Schema,
    columns: Iterable[Sequence[Any]],
    began: float = 0.0,
    speed_changes: Sequence[SpeedChange] = (),
) -> pd.DataFrame:
    """Return a DataFrame made from whole columns, which is faster when there are many rows.

    Parameters
    ----------
    schema : Schema
        The columns.
    columns : iterable of sequences
        The values of each column; None where one is missing.
    began, speed_changes
        As for `Rows`.

    Examples
    --------
    >>> schema = Schema("pets", "one row per pet", (Column("name", TEXT, ""), Column("toys", COUNT, "")))
    >>> frame_of(schema, [["rex", "tom"], [3, None]]).toys.sum()
    np.int64(3)
    """
    import pandas as pd

    pairs = zip(schema.columns, columns, strict=True)
    series = {column.name: _series(column, values, began, speed_changes) for column, values in pairs}
    return pd.DataFrame(series, columns=list(schema.names))


def _series(
    column: Column, values: Sequence[Any], began: float, speed_changes: Sequence[SpeedChange]
) -> pd.Series[Any]:
    import numpy as np
    import pandas as pd

    if column.categories:
        kind = pd.CategoricalDtype(list(column.categories), ordered=column.ordered)
        return pd.Series(pd.Categorical(list(values), dtype=kind))
    if column.kind in (SECONDS, NUMBER):
        return pd.Series(np.array(values, dtype="float64"))  # None becomes NaN
    if column.kind == COUNT:
        return pd.Series(_counts(values))
    if column.kind == INSTANT:
        if speed_changes:
            values = [None if at is None else real_secs(speed_changes, at) for at in values]
        micros = np.rint((began + np.array(values, dtype="float64")) * 1e6)
        missing = np.isnan(micros)
        whole = np.where(missing, 0, micros).astype("int64").astype("datetime64[us]")
        whole[missing] = np.datetime64("NaT", "us")
        instants: pd.Series[Any] = pd.Series(whole).dt.tz_localize("UTC")
        return instants
    if column.kind == TEXT:
        try:
            return pd.Series(values, dtype="string")
        except UnicodeEncodeError:
            # Arrow has no lone surrogates, and Python gives names of files that are not UTF-8 with them.
            return pd.Series(values, dtype=pd.StringDtype("python"))
    if column.kind == FLAG:
        return pd.Series(values, dtype="boolean")
    return pd.Series(values, dtype="object")


def _counts(values: Sequence[Any]) -> pd.arrays.IntegerArray:
    """Make an Int64 array. pandas would check the values one by one, which is slow for large tables."""
    import numpy as np
    import pandas as pd

    numbers = np.array(values)
    missing = numbers == None if numbers.dtype == object else np.zeros(len(values), dtype=bool)  # noqa: E711
    if missing.any():
        numbers[missing] = 0
        numbers = np.array(numbers.tolist())
    if numbers.size and numbers.dtype.kind != "i":
        # pandas decides whether these values can be counts.
        return pd.array([pd.NA if value is None else value for value in values], dtype="Int64")
    return pd.arrays.IntegerArray(numbers.astype("int64"), missing)
