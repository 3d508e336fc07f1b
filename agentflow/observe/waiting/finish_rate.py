"""Estimates the time left of work that is not one run in real time: a job of several, a check, or a wait in a simulation.

Only the number of finished units is known there. For one run, see `time_left`.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Final

MIN_UNITS: Final = 3
MIN_SECS: Final = 1.0
"""No estimate is made from fewer finished units or less time than this."""

MAX_SAMPLES: Final = 1024


class FinishRate:
    """Estimates the remaining time from the rate at which units have finished.

    Parameters
    ----------
    now : float
        The start time, in seconds on any clock.
    ended : int
        The number of units that had already finished.

    Examples
    --------
    >>> rate = FinishRate(0.0, ended=0)
    >>> rate.note(10.0, ended=20)
    >>> rate.estimate(10.0, left=40)
    20.0
    >>> rate.estimate(21.0, left=40)  # the last units may take 10 s, as the first did
    """

    __slots__ = ("_ended", "_longest_gap", "_times")

    def __init__(self, now: float, ended: int) -> None:
        self._times = [now]
        self._ended = [ended]
        self._longest_gap = 0.0

    def note(self, now: float, ended: int) -> None:
        """Record the number of units that have finished so far."""
        if ended < self._ended[-1]:  # tasks are being retried, so start over
            self._times, self._ended = [now], [ended]
        elif ended > self._ended[-1]:
            self._longest_gap = max(self._longest_gap, now - self._times[-1])
            self._times.append(now)
            self._ended.append(ended)
            if len(self._times) > MAX_SAMPLES:
                del self._times[1:-1:2], self._ended[1:-1:2]

    def skip(self, secs: float) -> None:
        """Leave out the latest seconds, in which the work was at a standstill."""
        self._times = [time + secs for time in self._times]

    def estimate(self, now: float, left: int) -> float | None:
        """Return the estimated seconds for `left` more units, or None if there is too little data.

        One unit may take as long as the longest wait for one so far. The rate says nothing about a shorter time.
        """
        began, last = self._times[0], self._times[-1]
        made = self._ended[-1] - self._ended[0]
        if not left or made < MIN_UNITS or last - began < MIN_SECS:
            return None
        whole = left * (last - began) / made
        # Later units may be slower, so also use the rate of the most recent `left` ones.
        at = bisect_right(self._ended, self._ended[-1] - min(left, made)) - 1
        recent = left * (last - self._times[at]) / (self._ended[-1] - self._ended[at])
        estimate = max(whole, recent) - (now - last)
        return estimate if estimate >= max(self._longest_gap, now - last) else None
