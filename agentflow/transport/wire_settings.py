"""Numbers that describe wires, as users give them.

Law: what is returned is fit for use; anything else is refused with the name of the setting.
"""

from __future__ import annotations

import math
from typing import TypeAlias

from agentflow._util import numeric
from agentflow.errors import InvalidConfig

__all__ = ["Span", "checked_probability", "checked_span"]

Span: TypeAlias = float | tuple[float, float]
"""Milliseconds: one number, or the shortest and the longest."""


def checked_probability(field: str, value: float) -> float:
    """Return a probability as a float.

    Examples
    --------
    >>> checked_probability("loss", 1)
    1.0
    """
    chance = numeric.number(value)
    if chance is None or not 0.0 <= chance <= 1.0:
        raise InvalidConfig(f"{field} must be a probability from 0 to 1, not {value!r}", field=field)
    return float(chance)


def checked_span(field: str, value: Span) -> tuple[float, float]:
    """Return the shortest and the longest time.

    Examples
    --------
    >>> checked_span("latency_ms", 3), checked_span("latency_ms", (1, 10))
    ((3.0, 3.0), (1.0, 10.0))
    """
    ends = tuple(value) if isinstance(value, tuple | list) else (value, value)
    low, high = map(numeric.number, ends) if len(ends) == 2 else (None, None)
    if low is None or high is None or not (0 <= low < math.inf and 0 <= high < math.inf):
        raise InvalidConfig(
            f"{field} must be a time in milliseconds, or a pair (shortest, longest), not {value!r}",
            field=field,
        )
    if low > high:
        raise InvalidConfig(
            f"{field} runs from {low!r} to {high!r}; put the smaller bound first", field=field
        )
    return float(low), float(high)
