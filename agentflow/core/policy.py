"""Scheduling constants: the scores that order queued tasks, and the weights of a worker's load.

They are shared by `control`, which schedules a cluster's runs, and by the standalone queue and
registry in `scheduling`.
"""

from __future__ import annotations

from typing import Final

BASE_SCORE: Final = (0, 250, 500, 750, 1000)
"""The scores of LOW, MEDIUM, HIGH and URGENT tasks when they enter the queue; position 0 is unused."""

AGEING_PER_SECOND: Final = 10
"""How much a task's score grows per second of waiting."""

RETRY_PENALTY: Final = 50
"""How much each retry lowers a task's score."""

MEMORY_WEIGHT: Final = 0.6
"""The weight of memory utilization in a worker's load. The least loaded worker gets the next task."""

TASKS_WEIGHT: Final = 0.4
"""The weight of running tasks per core in a worker's load."""


def entry_score(priority: int, retries: int) -> int:
    """Return a task's score when it enters the queue.

    Examples
    --------
    >>> entry_score(3, retries=1)
    700
    """
    return BASE_SCORE[priority] - RETRY_PENALTY * retries
