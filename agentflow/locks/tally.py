"""Counters of granted, refused and lost locks, and a histogram of waiting times."""

from __future__ import annotations

import threading
from typing import Final

from agentflow._util.durations import Durations
from agentflow._util.system.forks import free_in_children

WAITS: Final = (0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0)
"""The bucket bounds of the histogram, in seconds."""


class LockTally:
    """Thread-safe counters for lock requests.

    Examples
    --------
    >>> tally = LockTally()
    >>> tally.settle(0.002, granted=True)
    >>> tally.granted, tally.refused, tally.lost
    (1, 0, 0)
    """

    def __init__(self) -> None:
        self.granted = self.refused = self.lost = self.held = 0
        self.waits = Durations(WAITS)
        self._guard = free_in_children(threading.Lock())

    def settle(self, seconds: float, *, granted: bool) -> None:
        """Count a request that was granted or refused after `seconds`."""
        with self._guard:
            self.granted += granted
            self.refused += not granted
            self.waits.add(seconds)

    def hold(self, more: int) -> None:
        """Add `more`, which may be negative, to the number of self-renewing locks that are held."""
        with self._guard:
            self.held += more

    def lose(self) -> None:
        """Count a lock that was lost while it was held."""
        with self._guard:
            self.lost += 1
