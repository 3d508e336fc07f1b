"""The assignment rule of disk format 1: a worker with short tasks got `RegisterWorker.ahead` extra ones.

Nothing here may change. Assignments are not in the log, so an old log must be replayed with the rule
under which it was written. Current workers register without `ahead` and use `queue.batching`.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

BRIEF_SECS: Final = 0.002
"""A task shorter than this raises its worker's pace."""

PREFETCH_PACE, MAX_PACE = 16, 64
"""The pace from which a worker gets extra tasks, and the maximum pace."""


def pace_after(pace: int, took: Iterable[float]) -> int:
    """Return a worker's pace after tasks of these durations. A short task adds one, and a long task halves it.

    Examples
    --------
    >>> pace_after(15, [0.0001]), pace_after(16, [0.5])
    (16, 8)
    """
    for seconds in took:
        if seconds >= BRIEF_SECS:
            pace >>= 1
        elif pace < MAX_PACE:
            pace += 1
    return pace
