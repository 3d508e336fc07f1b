"""Learns which durations matter to nodes and properties, by watching what they compute with the time.

Law: the result depends on the problem and its seed alone.
"""

from __future__ import annotations

import operator
from collections import Counter
from collections.abc import Callable
from typing import Any, Final

from agentflow.model_checker.random_walks import wander
from agentflow.model_checker.space import Space

__all__ = ["learn_spans"]

WALKS: Final = 20
LENGTH: Final = 40
MOST_SPANS: Final = 12

_OPERATIONS: Final = ("add", "sub", "mul", "truediv", "floordiv", "mod")
_COMPARISONS: Final = ("lt", "le", "gt", "ge")


def learn_spans(space: Space) -> tuple[float, ...]:
    """Return the constants that a few random orders add to the time or compare with it."""
    seen: Counter[float] = Counter()
    watched = Space(space.problem, space.model, space.guard, space.common, _instant_class(seen))
    for number in range(WALKS):
        wander(watched, f"{space.problem.seed}/spans/{number}", length=LENGTH)
    # The random orders wait for odd lengths of time, so a round number is one that the code has.
    constants = [span for span, count in seen.most_common() if float(f"{span:.6g}") == span or count > WALKS]
    return tuple(sorted(constants[:MOST_SPANS]))


def _instant_class(seen: Counter[float]) -> type[float]:
    """Return a subclass of float that counts the plain numbers that it is combined with."""

    def method(operation: Callable[[float, Any], Any]) -> Callable[[float, Any], Any]:
        def call(instant: float, other: Any) -> Any:
            if type(other) in (int, float) and 1e-6 <= abs(other) <= 1e9:
                seen[float(abs(other))] += 1
            result = operation(float(instant), float(other) if type(other) is kind else other)
            return kind(result) if type(result) is float else result

        return call

    def reflected(operation: Callable[[Any, float], Any]) -> Callable[[float, Any], Any]:
        return lambda instant, other: operation(other, instant)

    methods = {f"__{name}__": method(getattr(operator, name)) for name in (*_OPERATIONS, *_COMPARISONS)}
    methods |= {f"__r{name}__": method(reflected(getattr(operator, name))) for name in _OPERATIONS}
    kind: type[float] = type("Instant", (float,), {"__slots__": (), "__hash__": float.__hash__, **methods})
    return kind
