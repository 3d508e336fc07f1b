"""Decides whether floating-point numbers differ only by rounding, as sums do that are taken in another order.

A number is the same as another if they differ in the last quarter of their digits. Where rounding is a possible
explanation but not a certain one, as for two numbers near zero, the answer is `UNCLEAR`. So doubles are the same up to a
relative difference of 2e-12, and unclear up to 1e-6. For singles, these limits are 6e-6 and 3e-4.

`tolist()` and pandas widen singles to doubles, which then have only the digits of a single. But so have doubles that are
exact, such as counts and powers of two. So doubles count as singles only beside one that fills most of a single's digits,
and never if both are multiples of a quarter.
"""

from __future__ import annotations

import cmath
import enum
import sys
from collections.abc import Iterable
from typing import Any, Final

LEAST_DOUBT: Final = 1e-6
"""A smaller relative difference is never certain, since a double may have been computed in single precision."""

SCALE_MAX: Final = 1.0
"""Up to this scale, the largest element of an array excuses the others. A column of timestamps would else excuse all."""

ROW_SCALE_MAX: Final = 100.0
"""The same for singles in a row of `batch_size=`. A model sums in another order for each length of its list."""

SINGLE_BITS: Final = 24
SINGLE_EPSILON: Final = 2.0 ** (1 - SINGLE_BITS)
EXACT_BITS: Final = 16
"""A number with at most so many significant bits is more likely to be exact than a rounded single."""


class Closeness(enum.IntEnum):
    """How two values compare. A greater member outweighs a lesser."""

    SAME = 0
    UNCLEAR = 1
    DIFFERENT = 2


def closeness_of(
    first: complex, second: complex, scale: float = 0.0, scale_max: float = SCALE_MAX
) -> Closeness:
    """Compare two of Python's floats or complex numbers.

    `scale` is the `scale_of_singles` beside them, which counts up to `scale_max`.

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
    distance = abs(first - second)
    if isinstance(first, float) and isinstance(second, float):
        scale = max(scale, scale_of_singles((first, second)))
        if scale and _may_be_singles(first, second):
            return Closeness(_grade(distance, size, scale, SINGLE_EPSILON, scale_max))
    return Closeness(_grade(distance, size, size, sys.float_info.epsilon))


def scale_of_singles(numbers: Iterable[float]) -> float:
    """Return the largest magnitude among the numbers that were evidently computed in single precision, or 0.

    Examples
    --------
    >>> scale_of_singles([0.1, 0.5, 1_000_001.0]), scale_of_singles([0.10000000149011612, 0.5])
    (0.0, 0.10000000149011612)
    """
    return max(map(abs, filter(_is_rounded_single, numbers)), default=0.0)


def closeness_of_arrays(first: Any, second: Any, scale_max: float = SCALE_MAX) -> Any:
    """Return the `Closeness` of each pair of elements, for two NumPy arrays of one shape and one inexact dtype."""
    np = sys.modules["numpy"]
    with np.errstate(all="ignore"):
        is_equal = (first == second) | (np.isnan(first) & np.isnan(second))
        is_finite = np.isfinite(first) & np.isfinite(second)
        size = np.maximum(abs(first), abs(second))
        largest = float(size.max(where=is_finite, initial=0))
        distance = abs(first - second)
        epsilon = float(np.finfo(first.dtype).eps)
        grades = _grade(
            distance, size, largest, epsilon, scale_max if epsilon == SINGLE_EPSILON else SCALE_MAX
        )
        if first.dtype == np.float64 and grades.any():
            scale = max(abs(each).max(where=_is_rounded_single(each), initial=0) for each in (first, second))
            if scale:
                as_singles = _grade(distance, size, float(scale), SINGLE_EPSILON, scale_max)
                grades = np.where(_may_be_singles(first, second), as_singles, grades)
    return np.where(is_equal, Closeness.SAME, np.where(is_finite, grades, Closeness.DIFFERENT))


# --- For both numbers and arrays ---------------------------------------------------------------------------


def _is_rounded_single(number: Any) -> Any:
    is_long = _rounded(number, EXACT_BITS) != number
    return (_rounded(number, SINGLE_BITS) == number) & is_long & _has_fine_fraction(number)


def _may_be_singles(first: Any, second: Any) -> Any:
    both_fit = (_rounded(first, SINGLE_BITS) == first) & (_rounded(second, SINGLE_BITS) == second)
    return both_fit & (_has_fine_fraction(first) | _has_fine_fraction(second))


def _has_fine_fraction(number: Any) -> Any:
    return number % 0.25 != 0


def _rounded(number: Any, bits: int) -> Any:
    """Round a double to so many significant bits, by Veltkamp's splitting. An infinity becomes NaN."""
    scaled = number * (2.0 ** (sys.float_info.mant_dig - bits) + 1)
    return scaled - (scaled - number)


def _grade(distance: Any, size: Any, largest: float, epsilon: float, scale_max: float = SCALE_MAX) -> Any:
    """Return the `Closeness` of finite numbers as an integer.

    The error of an element that has nearly cancelled out is in proportion to the `largest` of its array.
    """
    rounding = epsilon**0.75
    doubt = max(epsilon**0.5, LEAST_DOUBT)
    exceeds_rounding = (distance > rounding * size) & (distance > rounding * min(largest, scale_max))
    exceeds_doubt = (distance > doubt * size) & (distance > rounding * max(largest, 1.0))
    return 1 * exceeds_rounding + 1 * exceeds_doubt
