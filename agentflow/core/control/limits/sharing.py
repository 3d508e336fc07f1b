"""Shared slots: the tasks of a coroutine function with `concurrency=` or `max_running=` run together in one slot.

Invariant: a shared slot holds attempts of one `Share`, at most its count, and is free again when the last one ends.

Invariant: sharing starves no task. A slot that is refilled whenever an attempt ends would never become free, so one
takes no further attempts while a task that is ahead of them waits for a slot there.

Assignments are recomputed when the log is replayed. Changing a constant or a rule here therefore requires a new
protocol version and a new disk format.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from agentflow.core.control.commands import Share
from agentflow.core.control.placement import SharedSlot, WorkerState
from agentflow.core.control.queue.demand import Demand
from agentflow.core.control.runs import RunState, change_options
from agentflow.ids import AttemptId


def _slots(workers: Iterable[WorkerState], demand: Demand) -> Iterator[tuple[WorkerState, SharedSlot]]:
    """Yield the shared slots of the workers on which a task with this demand lacks nothing but a slot."""
    for worker in workers:
        if worker.shared and worker.meets(demand) and worker.has_room(demand) and worker.admits(demand.level):
            yield from ((worker, slot) for slot in worker.shared.values())


def slot_to_join(
    workers: Iterable[WorkerState], demand: Demand, draining: Collection[AttemptId]
) -> tuple[WorkerState, AttemptId] | None:
    """Return the fullest shared slot that has room for a task, with its worker. The others then become free sooner."""
    share = demand.share
    if share is None:
        return None
    found = [
        (worker, slot)
        for worker, slot in _slots(workers, demand)
        if slot.share == share
        and len(slot.attempts) < share.count
        and slot.id not in draining
        and slot.first not in worker.lent
    ]
    if not found:
        return None
    worker, slot = max(found, key=lambda each: (len(each[1].attempts), -each[1].id))
    return worker, slot.id


def slot_to_drain(workers: Iterable[WorkerState], demand: Demand) -> AttemptId | None:
    """Return the emptiest shared slot that a waiting task could use if it became free."""
    found = [
        slot
        for worker, slot in _slots(workers, demand)
        if slot.share != demand.share and slot.first not in worker.lent
    ]
    return min(found, key=lambda slot: (len(slot.attempts), slot.id)).id if found else None


def share_with_fewer(run: RunState, task: int) -> None:
    """Lower the concurrency of a task whose process died, so that the task that kills it ends up alone and fails."""
    share = run.option(task).share
    if share is not None:
        count = share.count // run.rules.share_shrink
        change_options(run, task, share=Share(share.function, count, share.is_implied) if count > 1 else None)
