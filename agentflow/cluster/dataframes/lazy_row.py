"""The row that `apply` passes to a function: a Series that is built only if the function does more than read its values.

Building a Series takes much longer than most functions of a row. Invariant: any use other than `row.column`,
`row["column"]` and `row.name` first turns the object into an ordinary Series, so pandas never works on anything else.
"""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any, Final

import numpy as np
import pandas as pd

from agentflow.cluster.dataframes.apply_calls import LikePandas

_BUILT_IN: Final[dict[type, type]] = {np.float64: float, np.int64: int, np.bool_: bool}

_get: Final = object.__getattribute__
_set: Final = object.__setattr__


class WithRow(LikePandas):
    """Calls a function with a row, given as its values and then its label. Stored runs refer to this class by name."""

    attrs: Mapping[Any, Any] = {}
    """The frame's metadata. The stored runs of earlier releases have none."""

    def __init__(
        self, fn: Any, columns: pd.Index[Any], dtype: Any, attrs: Mapping[Any, Any] | None = None
    ) -> None:
        super().__init__(fn)
        self.columns, self.dtype, self.attrs = columns, dtype, copy.deepcopy(attrs or {})
        self.number = dtype.type if isinstance(dtype, np.dtype) and dtype.kind in "biuf" else None
        is_plain = self.number or dtype == np.dtype(object) or isinstance(dtype, pd.StringDtype)
        labels = columns if is_plain and columns.is_unique else ()
        self.keys = {label: at for at, label in enumerate(labels) if type(label) is str}
        taken = set(dir(pd.Series(dtype=object))) | set(dir(pd.Series))
        self.attributes = {
            label: at for label, at in self.keys.items() if label not in taken and not label.startswith("_")
        }

    def split(self, row: tuple[Any, ...]) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the row as a Series."""
        values = np.fromiter(row, object if self.number is None else self.dtype, len(row) - 1)
        return (pd.Series(values, self.columns.view(), self.dtype, row[-1], copy=False),), {}

    def named_parts(self, row: tuple[Any, ...]) -> dict[str, Any]:
        """Return the values of a row by their columns."""
        return dict(zip(map(str, self.columns.tolist()), row, strict=False))

    def __call__(self, item: tuple[Any, ...], /, args: tuple[Any, ...] = (), **constants: Any) -> Any:
        """Call the function."""
        row = object.__new__(_LazyRow)
        _set(row, "_source", (self, item))
        result = self.fn(row, *args, **constants)
        # A NumPy number takes longer to pickle than a short call takes. The column has the same dtype either way.
        convert = _BUILT_IN.get(type(result))
        return result if convert is None else convert(result)


class WithFrame(WithRow):
    """A `WithRow` for `batch_size=`, whose function gets a DataFrame. Stored runs refer to this class by name."""

    def __init__(self, fn: Any, frame: pd.DataFrame, dtype: Any, attrs: Mapping[Any, Any]) -> None:
        super().__init__(fn, frame.columns, dtype, attrs)
        # It is part of every row's key, so it must hold nothing of the other rows.
        self.column_dtypes = list(frame.dtypes)
        self.index_names = list(frame.index.names)
        self.index_dtype = None if isinstance(frame.index, pd.MultiIndex) else frame.index.dtype

    def joined(self, rows: list[Any]) -> pd.DataFrame:
        """Return the rows with the columns, dtypes and labels that they had in their frame."""
        *columns, labels = map(list, zip(*rows, strict=True))
        index: pd.Index[Any]
        if self.index_dtype is None:
            index = pd.MultiIndex.from_tuples(labels, names=self.index_names)
        else:
            index = pd.Index(labels, dtype=self.index_dtype, name=self.index_names[0], tupleize_cols=False)
        typed = [
            pd.Series(values, dtype=dtype) for values, dtype in zip(columns, self.column_dtypes, strict=True)
        ]
        frame = pd.DataFrame(dict(enumerate(typed)), range(len(rows)))
        frame = frame.set_axis(index).set_axis(self.columns.copy(), axis=1)
        frame.attrs = copy.deepcopy(dict(self.attrs))
        return frame

    def label_of(self, row: tuple[Any, ...]) -> Any:
        """Return the label of a row."""
        return row[-1]


class _LazyRow(pd.Series):
    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        return pd.Series(*args, **kwargs)  # for `type(row)(...)`

    def __getitem__(self, key: Any) -> Any:
        form, item = _get(self, "_source")
        if type(key) is not str or (at := form.keys.get(key)) is None:
            return _built(self)[key]
        return item[at] if form.number is None else form.number(item[at])

    def __getattribute__(self, name: str) -> Any:
        form, item = _get(self, "_source")
        if (at := form.attributes.get(name)) is None:
            return item[-1] if name == "name" else getattr(_built(self), name)
        return item[at] if form.number is None else form.number(item[at])

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(_built(self), name, value)


def _built(row: Any) -> Any:
    """Turn a lazy row into an ordinary Series, in place."""
    form, item = _get(row, "_source")
    (series,), _ = form.split(item)
    if form.attrs:
        series.attrs = copy.deepcopy(form.attrs)
    _get(row, "__dict__").update(vars(series))
    _set(row, "__class__", pd.Series)
    return row
