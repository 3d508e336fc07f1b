"""The attempts that a worker has finished with most recently.

They are stored in arrays. As objects, those of a long map would be spread over all the memory that it used, and Python
cannot return a megabyte that has one object left.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, insort

from agentflow.ids import AttemptId


class RecentAttempts:
    """A set of the last `limit` attempts that were added.

    Examples
    --------
    >>> recent = RecentAttempts(limit=2)
    >>> for attempt in (7, 3, 3, 5):
    ...     recent.add(attempt)
    >>> [attempt for attempt in range(9) if attempt in recent]
    [3, 5]
    """

    __slots__ = ("_ascending", "_in_order", "_limit")

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._in_order = array("q")
        self._ascending = array("q")

    def __len__(self) -> int:
        return len(self._in_order)

    def __contains__(self, attempt: AttemptId) -> bool:
        ascending = self._ascending
        if not ascending or attempt > ascending[-1]:  # as every new attempt is
            return False
        return ascending[bisect_left(ascending, attempt)] == attempt

    def add(self, attempt: AttemptId) -> None:
        """Add an attempt unless it is here, and drop the oldest beyond the limit."""
        if attempt in self:
            return
        self._in_order.append(attempt)
        insort(self._ascending, attempt)
        if len(self._in_order) > self._limit:
            del self._ascending[bisect_left(self._ascending, self._in_order.pop(0))]
