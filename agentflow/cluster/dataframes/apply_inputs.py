"""Reads what is passed to `apply` into a DataFrame, into rows or into groups, without changing a value."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from agentflow._util.system.garbage import gc_paused
from agentflow._util.text import a_kind
from agentflow.errors import InvalidConfig
from agentflow.introspection.lookup import is_a
from agentflow.observe.tables.layout import Layout
from agentflow.observe.tables.tidy import EXACT_FLOAT_MAX, exact_column

if TYPE_CHECKING:
    import pandas as pd


def from_polars(rows: Any) -> Any:
    """Convert a DataFrame or Series of Polars. Its `to_pandas` needs PyArrow, and turns [10, None] into [10.0, nan]."""
    if is_a(rows, "polars", "Series"):
        return exact_column(rows.to_list()).rename(rows.name or None)
    return _exact_frame(rows.to_dict(as_series=False))


def copy_as_frame(rows: Any) -> pd.DataFrame:
    """Return the rows as a new DataFrame. Its cells are the same objects."""
    import pandas as pd

    is_records = isinstance(rows, list | tuple) and all(isinstance(each, Mapping) for each in rows)
    if not (is_records or isinstance(rows, pd.DataFrame | pd.Series | Mapping)):
        advice = "pass its to_pandas()" if hasattr(rows, "to_pandas") else "map(fn, items) takes any iterable"
        if isinstance(rows, pd.api.typing.Resampler):
            advice = "pass df.groupby(pd.Grouper(freq=...))"
        elif is_a(rows, "polars", "LazyFrame"):
            advice = "pass its collect()"
        raise InvalidConfig(
            f"apply needs a pandas DataFrame, Series or groupby, or a Polars DataFrame or Series, not {a_kind(rows)}; {advice}",
            field="rows",
        )
    try:
        frame = pd.DataFrame(rows) if isinstance(rows, pd.DataFrame | pd.Series) else _exact_frame(rows)
    except ValueError as error:
        raise InvalidConfig(f"the rows are not a table: {error}", field="rows") from None
    return frame.copy()


def _exact_frame(rows: Any) -> pd.DataFrame:
    """Convert records or columns. pandas alone would turn None into NaN, 1 into 1.0 and a `File` into text."""
    import pandas as pd

    frame = pd.DataFrame(rows, dtype=object)
    for at, name in enumerate(frame.columns):
        given = rows[name] if isinstance(rows, Mapping) else None
        if getattr(given, "dtype", "object") != "object":
            column = pd.Series(given, frame.index)
        else:
            column = exact_column(frame.iloc[:, at].tolist()).set_axis(frame.index)
        frame.isetitem(at, column)  # type: ignore[arg-type]
    return frame


def read_rows(frame: pd.DataFrame) -> tuple[list[tuple[Any, ...]], Any]:
    """Return each row as its values followed by its label, and the dtype of a row.

    That is the dtype which pandas gives a row, unless it would round an integer.
    """
    import numpy as np

    columns = [column for _, column in frame.items()]
    dtype = np.dtype(object) if frame.empty else frame.iloc[0].dtype
    integers = (each for each in columns if each.dtype.kind in "iu")
    if dtype.kind in "fc" and not all(
        each.between(-EXACT_FLOAT_MAX, EXACT_FLOAT_MAX).all() for each in integers
    ):
        dtype = np.dtype(object)
    return list(zip(*(each.tolist() for each in columns), frame.index.tolist(), strict=True)), dtype


def read_groups(
    grouped: Any, include_groups: bool | None
) -> tuple[list[tuple[Any, Any]], pd.DataFrame, Layout]:
    """Return the key and the rows of each group, a table with a row for each, and the layout of their results."""
    import numpy as np
    import pandas as pd

    groups: list[tuple[Any, Any]] = []

    def collect(group: Any) -> int:
        groups.append((group.name, group))
        return len(groups) - 1

    # Which groups and columns a function gets depends on the options and the version of pandas, so pandas decides.
    try:
        with gc_paused():  # the groups are many objects, which would trigger several full collections
            numbers = grouped.apply(
                collect, **({} if include_groups is None else {"include_groups": include_groups})
            )
    except ValueError as error:
        raise InvalidConfig(
            f"pandas cannot apply a function to these groups: {error} To get every column, pass "
            "df.groupby(...)[df.columns]",
            field="rows",
        ) from error
    if not groups:
        numbers = grouped.size().iloc[:0]
    table = pd.DataFrame(numbers)
    table = table[table.iloc[:, -1].notna().to_numpy()]  # pandas 2 adds unused categories without a call
    groups = [groups[int(at)] for at in table.iloc[:, -1]]
    order = None
    if groups and not grouped.group_keys:
        ids = grouped.ngroup().dropna().to_numpy()
        order = np.argsort(np.argsort(ids, kind="stable"))
    layout = Layout(
        labels=[group.index for _, group in groups],
        has_keys=grouped.group_keys,
        stacks_series=isinstance(grouped, pd.api.typing.SeriesGroupBy),
        order=order,
    )
    return groups, table.iloc[:, :-1], layout
