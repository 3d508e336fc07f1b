"""Lets the tasks of a batch whose process has died run again in smaller batches.

The plane never batches a task that a worker has reported as `LOST`, so that one which kills its process fails alone. But most
processes die for other reasons, and thousands of brief calls would then take a round trip each. So the worker reports the
first loss of a batched task as a postponement by no time, which uses no retry. `AttemptRow.state` shows the attempt as lost.
If the worker itself dies, the plane counts that death and forms the smaller batches; see `control.queue.batching`.

This is decided outside the plane, so the replay of a log does not depend on it.

Invariant: only a first attempt is excused. A task that kills its process is lost again, and then runs alone.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from agentflow.core.control.commands import Completion, Settlement
from agentflow.core.control.ranges import MIN_RANGE
from agentflow.core.control.rules import RULES


def excused(lost: Sequence[Completion]) -> list[Completion]:
    """Return the reports that replace those of some lost attempts; none if they are few enough to run alone.

    They must be first attempts of one batch, and need no value of that batch.

    Examples
    --------
    >>> lost = [Completion(attempt, Settlement.LOST, 0.0, 0.0) for attempt in range(900)]
    >>> [end.attempt for end in excused(lost)[::300]]
    [600, 300, 0]
    """
    count = len(lost)
    if count < MIN_RANGE:
        return []
    # Each stretch of `range_tasks` consecutive tasks gets a batch of its own. In reverse order the parts do not join up.
    parts = max(count // RULES.range_tasks, 1)
    return [
        replace(end, settlement=Settlement.POSTPONED)
        for part in reversed(range(parts))
        for end in lost[count * part // parts : count * (part + 1) // parts]
    ]
