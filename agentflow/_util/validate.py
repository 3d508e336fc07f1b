"""Validates numbers and flags in arguments.

Each function for numbers returns the value as a plain `int` or `float`, or raises `InvalidConfig` with the argument's name, what it
must be and the value that was passed. Numbers of NumPy and pandas are accepted; booleans, text and NaN are not.
"""

from __future__ import annotations

import math

from agentflow._util import numeric
from agentflow._util.text import short_repr
from agentflow.errors import InvalidConfig


def integer(field: str, value: object, *, minimum: int | None = None, hint: str = "") -> int:
    """Validate a whole number. `hint` is appended to the error message.

    Examples
    --------
    >>> integer("slots", 0, minimum=1)
    Traceback (most recent call last):
    agentflow.errors.InvalidConfig: slots must be a whole number ≥ 1, not 0
    """
    found = numeric.whole(value)
    if found is None or (minimum is not None and found < minimum):
        raise _invalid(field, value, "a whole number" + ("" if minimum is None else f" ≥ {minimum}"), hint)
    return found


def flag(field: str, value: object) -> bool:
    """Return `value` if it is True or False; otherwise raise `InvalidConfig`.

    Examples
    --------
    >>> flag("restart", False)
    False
    """
    if not isinstance(value, bool):
        raise InvalidConfig(f"{field} must be True or False, not {value!r}", field=field)
    return value


def number(
    field: str,
    value: object,
    *,
    minimum: float = -math.inf,
    maximum: float = math.inf,
    positive: bool = False,
    allow_infinity: bool = False,
    unit: str = "",
    hint: str = "",
) -> float:
    """Validate a real number. `minimum` and `maximum` are inclusive; `positive` excludes zero.

    Examples
    --------
    >>> number("loss", 2, minimum=0, maximum=1)
    Traceback (most recent call last):
    agentflow.errors.InvalidConfig: loss must be a number from 0 to 1, not 2
    """
    found = numeric.number(value)
    if found is None or not _is_in_range(found, minimum, maximum, positive, allow_infinity):
        raise _invalid(field, value, _describe(unit, minimum, maximum, positive), hint)
    return float(found)


def seconds(
    field: str, value: object, *, positive: bool = False, allow_infinity: bool = False, hint: str = ""
) -> float:
    """Validate a duration that is not negative: a number of seconds or a timedelta.

    Examples
    --------
    >>> from datetime import timedelta
    >>> seconds("timeout", timedelta(minutes=1))
    60.0
    >>> seconds("timeout", 0, positive=True)
    Traceback (most recent call last):
    agentflow.errors.InvalidConfig: timeout must be a number of seconds > 0, not 0
    """
    found = numeric.seconds(value)
    if found is None or not _is_in_range(found, 0, math.inf, positive, allow_infinity):
        raise _invalid(field, value, _describe("seconds", 0, math.inf, positive), hint)
    return float(found)


def _is_in_range(value: float, minimum: float, maximum: float, positive: bool, allow_infinity: bool) -> bool:
    # NaN fails the first comparison.
    return (
        minimum <= value <= maximum
        and (value > 0 or not positive)
        and (allow_infinity or abs(value) < math.inf)
    )


def _describe(unit: str, minimum: float, maximum: float, positive: bool) -> str:
    kind = f"a number of {unit}" if unit else "a number"
    if maximum < math.inf:
        return f"{kind} > 0 and ≤ {maximum:g}" if positive else f"{kind} from {minimum:g} to {maximum:g}"
    if positive:
        return f"{kind} > 0"
    return f"{kind} ≥ {minimum:g}" if minimum > -math.inf else kind


def _invalid(field: str, value: object, expected: str, hint: str) -> InvalidConfig:
    message = f"{field} must be {expected}, not {short_repr(value, 200, keep_end=True)}"
    return InvalidConfig(f"{message}; {hint}" if hint else message, field=field, value=value)
