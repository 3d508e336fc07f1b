"""Decides whether floating-point numbers differ only by rounding, as sums do that are taken in another order.

A number is the same as another if they differ in the last quarter of their digits. Where rounding is a possible
explanation but not a certain one, as for two numbers near zero, the answer is `UNCLEAR`.
"""

from __future__ import annotations

import cmath
import enum
import sys
from typing import Any, Final

LEAST_DOUBT: Final = 1e-6
"""A smaller relative difference is never certain, since a double may have been computed in single precision."""


class Closeness(enum.IntEnum):
    """How two values compare. A greater member outweighs a lesser."""

    SAME = 0
    UNCLEAR = 1
    DIFFERENT = 2


def closeness_of(first: complex, second: complex) -> Closeness:
    """Compare two of Python's floats or complex numbers.

    Examples
    --------
    >>> [closeness_of(*pair).name for pair in [(0.1 + 0.2, 0.3), (1e-17, 0.0), (0.3, 0.31)]]
    ['SAME', 'UNCLEAR', 'DIFFERENT']
    """
    if first == second or (cmath.isnan(first) and cmath.isnan(second)):
        return Closeness.SAME
    if not (cmath.isfinite(first) and cmath.isfinite(second)):
        return Closeness.DIFFERENT
    size = max(abs(first), abs(second))
    return Closeness(_grade(abs(first - second), size, size, sys.float_info.epsilon))


def closeness_of_arrays(first: Any, second: Any) -> Any:
    """Return the `Closeness` of each pair of elements, for two NumPy arrays of one shape and one inexact dtype."""
    np = sys.modules["numpy"]
    with np.errstate(all="ignore"):
        is_equal = (first == second) | (np.isnan(first) & np.isnan(second))
        is_finite = np.isfinite(first) & np.isfinite(second)
        size = np.maximum(abs(first), abs(second))
        largest = float(size.max(where=is_finite, initial=0))
        grades = _grade(abs(first - second), size, largest, float(np.finfo(first.dtype).eps))
    return np.where(is_equal, Closeness.SAME, np.where(is_finite, grades, Closeness.DIFFERENT))


def _grade(distance: Any, size: Any, largest: float, epsilon: float) -> Any:
    """Return the `Closeness` of finite numbers as an integer. The operators serve both numbers and arrays.

    The error of an element that has nearly cancelled out is in proportion to the `largest` of its array. That excuses it
    only up to a scale of 1, or a column of timestamps would excuse every other.
    """
    rounding = epsilon**0.75
    doubt = max(epsilon**0.5, LEAST_DOUBT)
    exceeds_rounding = (distance > rounding * size) & (distance > rounding * min(largest, 1.0))
    exceeds_doubt = (distance > doubt * size) & (distance > rounding * max(largest, 1.0))
    return 1 * exceeds_rounding + 1 * exceeds_doubt
