"""Converts the numbers of NumPy, pandas and database drivers to plain `int` and `float`.

The results can be written to the log and to JSON. Booleans and strings are not numbers. Types are
recognized by their attributes, so none of these libraries is imported.
"""

from __future__ import annotations

from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from typing import Any, Final

_OWN: Final = frozenset({int, float, bool, str, type(None)})
_MISSING: Final = frozenset({"NAType", "NaTType"})
"""The types of pandas' missing values other than NaN."""


def number(value: Any) -> int | float | None:
    """Return a number as a plain `int` or `float`, or None if it is not one. NaN counts as a number.

    Examples
    --------
    >>> import numpy as np
    >>> number(np.float32(0.5)), number(np.int8(3)), number(True), number("3")
    (0.5, 3, None, None)
    """
    found = to_builtin(value)
    return found if isinstance(found, int | float) and not isinstance(found, bool) else None


def whole(value: Any) -> int | None:
    """Return a whole number as an `int`, or None if it is not one.

    A plain `float` is refused. A numpy float with a whole value is accepted: pandas turns a column of whole numbers
    into floats as soon as one cell is empty.

    Examples
    --------
    >>> import numpy as np
    >>> whole(np.int64(3)), whole(np.float64(3)), whole(3.0), whole(np.float64(2.5)), whole(np.True_)
    (3, 3, None, None, None)
    """
    found = number(value)
    if isinstance(found, float) and type(value) is not float and found.is_integer():
        return int(found)
    return int(found) if isinstance(found, int) else None


def seconds(value: Any) -> int | float | None:
    """Return a duration in seconds, or None if it is not one; a plain number counts as seconds.

    Examples
    --------
    >>> import numpy as np
    >>> seconds(timedelta(minutes=2)), seconds(np.timedelta64(1500, "ms")), seconds(4), seconds("4")
    (120.0, 1.5, 4, None)
    """
    if isinstance(value, timedelta):
        return value.total_seconds()
    dtype = getattr(value, "dtype", None)
    if getattr(dtype, "kind", None) == "m" and getattr(value, "ndim", None) == 0:
        assert dtype is not None
        return float(value / dtype.type(1, "s"))
    return number(value)


def is_blank(value: Any) -> bool:
    """Return whether a value is missing: None, NaN, NA, NaT or a blank string.

    Examples
    --------
    >>> is_blank(None), is_blank(float("nan")), is_blank(" "), is_blank(0), is_blank([])
    (True, True, True, False, False)
    """
    if value is None or isinstance(value, str):
        return not value or value.isspace()
    if type(value).__name__ in _MISSING:
        return True
    found = seconds(value)
    return found is not None and found != found


def to_builtin(value: Any) -> Any:
    """Convert another library's number or boolean to the built-in type. Return any other value unchanged."""
    if type(value) in _OWN:
        return value
    if isinstance(value, Decimal | Fraction):
        found = float(value)
        return int(value) if found.is_integer() else found
    # Also an array without dimensions, which is what `ds.max()` of xarray or `array.sum()[()]` give.
    match getattr(getattr(value, "dtype", None), "kind", None) if getattr(value, "ndim", None) == 0 else None:
        case "i" | "u":
            return int(value)
        case "f":
            return float(value)
        case "b":
            return bool(value)
    return value
