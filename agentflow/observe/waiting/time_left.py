"""How long a run may still take, guessed from how its tasks have ended so far.

Law: there is no guess without ground, and none that time has proved wrong: it gives None then, never 0.
"""

from __future__ import annotations

from bisect import bisect_right
from typing import Final

__all__ = ["TimeLeft"]

TASKS_LEAST: Final = 3
SECS_LEAST: Final = 1.0
"""Fewer ends or less time say nothing about the rest."""

SAMPLES_MOST: Final = 1024


class TimeLeft:
    """Counts the tasks of a run as they end, and guesses when the last one will.

    Parameters
    ----------
    now : float
        Seconds on any clock.
    ended : int
        How many tasks had ended before.

    Examples
    --------
    >>> left = TimeLeft(0.0, ended=0)
    >>> left.note(10.0, ended=20)
    >>> left.guess(10.0, left=40)
    20.0
    >>> left.guess(31.0, left=40)  # nothing has ended since: the guess was wrong
    """

    __slots__ = ("_ended", "_times")

    def __init__(self, now: float, ended: int) -> None:
        self._times = [now]
        self._ended = [ended]

    def note(self, now: float, ended: int) -> None:
        """Take note of how many tasks have ended."""
        if ended < self._ended[-1]:  # some run again, so the rest begins here
            self._times, self._ended = [now], [ended]
        elif ended > self._ended[-1]:
            self._times.append(now)
            self._ended.append(ended)
            if len(self._times) > SAMPLES_MOST:
                del self._times[1:-1:2], self._ended[1:-1:2]

    def guess(self, now: float, left: int) -> float | None:
        """Return the seconds that the tasks which are left may take; None if there is no telling."""
        began, last = self._times[0], self._times[-1]
        made = self._ended[-1] - self._ended[0]
        if not left or made < TASKS_LEAST or last - began < SECS_LEAST:
            return None
        whole = left * (last - began) / made
        # The last ones may go slower than the first: as many as are left took this long.
        at = bisect_right(self._ended, self._ended[-1] - min(left, made)) - 1
        recent = left * (last - self._times[at]) / (self._ended[-1] - self._ended[at])
        guess = max(whole, recent) - (now - last)
        return guess if guess > 0 else None
