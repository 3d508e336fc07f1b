"""Joins inputs, results and errors into one DataFrame, with one row per call.

Invariant: rows are matched by position and never by label, so the index may be anything. A missing result never changes
the value of another: a column of integers with a gap is `Int64`, not `float64`.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from agentflow._util.rows import TEXT, Column, Schema, frame_of

if TYPE_CHECKING:
    import pandas as pd


RESULT: Final = "result"
ERROR: Final = "error"

EXACT_FLOAT_MAX: Final = 2**53
"""A float holds every integer up to this one exactly."""

SPARSE_COLUMNS: Final = 1000
SPARSE_FILL: Final = 0.01
"""Results are not spread if that would give more than `SPARSE_COLUMNS` columns with less than this share filled.

If every row has keys of its own, the number of cells would grow with the square of the number of rows.
"""

_ERRORS: Final = Schema("errors", "", (Column(ERROR, TEXT, ""),))
_SCALARS: Final = frozenset({bool, int, float, str})

_Cells = dict[int, Any] | list[Any]
"""The values of a column: by the position of their rows, or as a list if every row has one."""


def tidy_table(inputs: pd.DataFrame, results: Sequence[Any], errors: Sequence[str | None]) -> pd.DataFrame:
    """Return the inputs, followed by the results and an `error` column. None is a missing result or error.

    Examples
    --------
    >>> import pandas as pd
    >>> tidy_table(pd.DataFrame({"n": [4, 0]}), [{"n": 5, "half": 2}, None], [None, "ValueError: zero"])
       n  n_result  half             error
    0  4         5     2              <NA>
    1  0      <NA>  <NA>  ValueError: zero
    """
    columns = [(name, _result_column(cells, len(inputs))) for name, cells in _spread(results)]
    return joined_table(inputs, columns, errors)


def joined_table(
    inputs: pd.DataFrame, results: Sequence[tuple[Hashable, pd.Series[Any]]], errors: Sequence[str | None]
) -> pd.DataFrame:
    """Return the inputs, the named columns of results and the errors side by side, renaming where names collide."""
    import pandas as pd

    taken = {*inputs.columns, *inputs.index.names, ERROR}
    names = [free_name(each, "input", taken) if each == ERROR else each for each in inputs.columns]
    taken.update(names)
    reserved = taken | {name for name, _ in results}
    for name, _ in results:
        names.append(free_name(name, RESULT, reserved) if name in taken else name)
        taken.add(names[-1])
        reserved.add(names[-1])
    made = pd.DataFrame({at: column for at, (_, column) in enumerate(results)})
    table = pd.concat([inputs.reset_index(drop=True), made, frame_of(_ERRORS, [errors])], axis=1)
    for at, (_, column) in enumerate(inputs.items()):
        # The function got 0.1 and 1 as they were given, but NumPy and plots need a numeric column.
        if column.dtype == object and pd.api.types.infer_dtype(column, skipna=False) == "mixed-integer-float":
            table.isetitem(at, _inferred(column.tolist()))  # type: ignore[arg-type]
    table.index, table.columns = inputs.index.copy(), pd.Index([*names, ERROR], tupleize_cols=False)
    return table


def exact_column(values: Sequence[Any]) -> pd.Series[Any]:
    """Return a column with exactly these values. It has a specific dtype only if they all have the same type.

    Examples
    --------
    >>> exact_column([1, 2]).dtype, exact_column([1, 0.5, None]).tolist()
    (dtype('int64'), [1, 0.5, None])
    """
    return _inferred(values) if len(set(map(type, values))) == 1 else _objects(values)


def with_gaps(column: pd.Series[Any], positions: Any) -> pd.Series[Any]:
    """Return the values at an array of positions, with a gap for each -1. Integers and booleans stay what they are."""
    if column.dtype.kind in "iub" and (positions < 0).any():
        column = column.convert_dtypes()
    return column.reset_index(drop=True).reindex(positions).reset_index(drop=True)


def free_name(name: Hashable, suffix: str, taken: Collection[Hashable]) -> Hashable:
    """Return a name, with a suffix if it is taken."""
    while name in taken:
        name = f"{name}_{suffix}"
    return name


def _spread(results: Sequence[Any]) -> list[tuple[Hashable, _Cells]]:
    """Return the name and cells of each result column, in order of first appearance."""
    import pandas as pd

    kinds = set(map(type, results))
    if not any(issubclass(kind, Mapping | pd.Series) for kind in kinds):
        return [(RESULT, list(results))]
    if kinds == {dict} and (keys := results[0].keys()) and all(map(keys.__eq__, map(dict.keys, results))):
        return [(key, [each[key] for each in results]) for key in keys]
    whole: dict[int, Any] = {}
    keyed: dict[Hashable, dict[int, Any]] = {}
    spread_rows = 0
    for at, result in enumerate(results):
        if result is None:
            continue
        if type(result) not in _SCALARS and (
            isinstance(result, Mapping) or (isinstance(result, pd.Series) and result.index.is_unique)
        ):
            spread_rows += 1
            for key, value in result.items():
                keyed.setdefault(key, {})[at] = value
        else:
            whole[at] = result
    filled = sum(map(len, keyed.values()))
    if len(keyed) > SPARSE_COLUMNS and filled < SPARSE_FILL * len(keyed) * spread_rows:
        return [(RESULT, list(results))]
    return [*([(RESULT, whole)] if whole or not keyed else []), *keyed.items()]


def _result_column(cells: _Cells, length: int) -> pd.Series[Any]:
    """Return a column with the dtype that pandas infers from the values, or its nullable form if there are gaps."""
    import pandas as pd

    if isinstance(cells, list):
        if {type(None), type(pd.NA)}.isdisjoint(map(type, cells)):
            return _inferred(cells)
        cells = dict(enumerate(cells))
    cells = {at: value for at, value in cells.items() if value is not None and value is not pd.NA}
    column = _inferred(list(cells.values()))
    if len(cells) == length:
        return column
    return with_gaps(column, pd.Index(list(cells), dtype="int64").get_indexer(pd.RangeIndex(length)))


def _inferred(values: Sequence[Any]) -> pd.Series[Any]:
    """Return a column with the dtype that pandas infers, unless that would change a value."""
    import numpy as np

    column, kinds = _objects(values), set(map(type, values))
    if any(
        issubclass(kind, str | int | float) and not issubclass(kind, np.generic) for kind in kinds - _SCALARS
    ):
        return column  # a `File` or a member of an enum would lose its class
    try:
        inferred = column.infer_objects()
    except (UnicodeEncodeError, OverflowError):  # text with lone surrogates, or an integer beyond any float
        return column
    if len(kinds) > 1 and inferred.dtype.kind in "fc":
        large = column[inferred.abs() >= EXACT_FLOAT_MAX]
        if any(isinstance(each, int | np.integer) for each in large):
            return column
    return inferred


def _objects(values: Sequence[Any]) -> pd.Series[Any]:
    """Return a column with one value per cell, even if the values are lists, arrays or tables."""
    import numpy as np
    import pandas as pd

    return pd.Series(np.fromiter(values, object, len(values)), dtype=object)
