"""Which of a node's timers may ring next while time stands still.

Law: a timer waits only for those that ring before it in every simulation. Timers of one instant ring in the order of
their names.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

__all__ = ["Timer", "updated"]


class Timer(NamedTuple):
    """A timer: the bounds of its duration, and the timers that ring before it. Where time passes, both are its deadline."""

    name: Any
    low: float
    high: float
    after: frozenset[Any] = frozenset()


def updated(
    before: tuple[Timer, ...], due: Mapping[Any, float], fresh: Mapping[Any, tuple[float, float]]
) -> tuple[Timer, ...]:
    """Return the timers after a callback, sorted by name.

    Parameters
    ----------
    before : tuple of Timer
        The timers before it.
    due : mapping
        The timers that are set now, with their deadlines.
    fresh : mapping
        The bounds of those that the callback has set.

    Examples
    --------
    >>> both = updated((), {"renew": 1, "expire": 1}, {"renew": (1, 1), "expire": (1, 1)})
    >>> [(timer.name, set(timer.after)) for timer in both]
    [('expire', set()), ('renew', {'expire'})]
    """
    kept = {each.name: each for each in before if each.name not in fresh and due.get(each.name) == each.high}
    new = [Timer(name, *fresh.get(name, (at, at))) for name, at in due.items() if name not in kept]
    timers = [
        each._replace(after=each.after.intersection(kept)) if each.after else each for each in kept.values()
    ]
    for timer in new:
        first = [
            each
            for each in (*kept.values(), *new)
            if (each.high, str(each.name)) < (timer.low, str(timer.name))
        ]
        timers.append(timer._replace(after=frozenset(each.name for each in first)) if first else timer)
    return tuple(sorted(timers, key=lambda each: str(each.name)))
