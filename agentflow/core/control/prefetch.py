"""How logs of disk format 1 placed brief tasks: a worker was given `RegisterWorker.ahead` more than it had slots.

Law: nothing here may change. Placements are not in the log, so an old log is replayed by the rule that it was written
under. Workers now register without `ahead`; see `batching`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

__all__ = ["BRIEF_SECS", "BRISK", "BRISKEST", "pace_after"]

BRIEF_SECS: Final = 0.002
"""A task that takes less raises the pace of its worker."""

BRISK, BRISKEST = 16, 64
"""From which pace on a worker is given tasks ahead, and the highest pace."""


def pace_after(pace: int, took: Iterable[float]) -> int:
    """Return the pace of a worker after tasks that took so many seconds each: a long one halves it.

    Examples
    --------
    >>> pace_after(15, [0.0001]), pace_after(16, [0.5])
    (16, 8)
    """
    for seconds in took:
        if seconds >= BRIEF_SECS:
            pace >>= 1
        elif pace < BRISKEST:
            pace += 1
    return pace
