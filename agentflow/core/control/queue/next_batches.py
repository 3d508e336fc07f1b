"""Gives a slot its next batch before the current one ends, so that its process does not idle through a round trip.

The two batches occupy one slot, and `Tables.follows` pairs them until either ends. The worker starts the second only after
the first, and returns it if that takes long. A recall applies to both.

For example, 16 slots run calls of 5 ms, and 3,000 are queued. A batch that reports with 40 calls left ends in 0.2 s, and
meanwhile the slots take 16 * 40 = 640 tasks. The queue outlasts that, so the slot gets its next batch now. With 500 tasks
queued it does not, because another slot might otherwise have nothing to do.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from agentflow.core.control.placement import WorkerState
from agentflow.core.control.queue.batching import cost_of, expected_secs
from agentflow.core.control.queue.heads import Head
from agentflow.core.control.tables import Tables
from agentflow.ids import AttemptId

AHEAD_SECS: Final = 0.25
"""How long before its end a batch gets its successor. It exceeds the interval at which long batches report."""

MIN_CPU_SHARE: Final = 0.5
"""Calls that compute for less of their time either wait or lack cores, and would gain little."""


def is_due_for_next(calls_left: int, call_secs: float, queued_per_slot: float) -> bool:
    """Return whether a batch with this many unreported calls should get its successor.

    Examples
    --------
    >>> is_due_for_next(40, 0.005, 3000 / 16), is_due_for_next(40, 0.005, 500 / 16)
    (True, False)
    """
    # A single call may be the slow one for which its batch was cut short.
    return 1 < calls_left <= queued_per_slot and calls_left * call_secs <= AHEAD_SECS


def batch_to_follow(tables: Tables, head: Head) -> tuple[WorkerState, AttemptId] | None:
    """Return a batch of the same run, with its worker, behind which the head of a lane should be assigned."""
    run = head.ticket.run
    if (run.cpu_share or 0.0) < MIN_CPU_SHARE or (cost := cost_of(run, head.ticket.task)) is None:
        return None
    workers = [
        worker for worker in tables.workers.values() if worker.takes_tasks and worker.meets(head.demand)
    ]
    slots = sum(worker.slots for worker in workers)
    if slots >= 2 * run.rules.cores:  # the spare slots hold the next batches
        return None
    call_secs = expected_secs(cost, run.rules)
    for worker, batch, calls_left in _unpaired(tables, workers):
        if (
            is_due_for_next(calls_left, call_secs, head.lane.size / slots)
            and tables.live.run_of(batch) is run
        ):
            return worker, batch
    return None


def _unpaired(tables: Tables, workers: list[WorkerState]) -> Iterator[tuple[WorkerState, AttemptId, int]]:
    """Yield the batches that have a slot to themselves, each with its worker and its number of unreported calls."""
    paired = {*tables.follows, *tables.follows.values()}
    for worker in workers:
        if worker.takes_batches:  # an engine has its own queue
            for batch, calls_left in worker.batches.items():
                if batch not in paired:
                    yield worker, batch, calls_left
