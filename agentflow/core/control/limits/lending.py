"""Slot lending: a task that waits for another run frees its slot and resources in the meantime.

Invariant: a waiting task cannot block the run that it waits for. A run submitted by a task is one level
deeper than the task's own run. A worker accepts a task only if fewer of its attempts than it has slots are
waiting for deeper runs. The deepest tasks therefore always find a slot, and a worker's attempts are bounded
by its slots times `MAX_NESTING`.

A task resumes as soon as its wait ends, so a worker may exceed its slots and resources until another task
finishes. Locks are never lent. A shared slot is lent only while all its attempts wait.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable

from agentflow.core.control.commands import Waits
from agentflow.core.control.placement import WorkerState
from agentflow.core.control.tables import Tables
from agentflow.ids import AttemptId, RunId


def has_new_waits(tables: Tables, worker: WorkerState, waits: Collection[tuple[AttemptId, RunId]]) -> bool:
    """Return whether a worker's list of waiting attempts differs from what the plane knows."""
    if not (waits or tables.caps.waits or worker.lent):
        return False
    known = {each for each in tables.caps.waits.items() if each[0] in worker.running}
    reported = {each for each in waits if each[0] in worker.running}
    return known != reported or lent_levels(tables, worker, waits) != worker.lent


def lent_levels(
    tables: Tables, worker: WorkerState, waits: Iterable[tuple[AttemptId, RunId]]
) -> dict[AttemptId, int]:
    """Return, for each waiting attempt on a worker, the lowest level of task that may borrow its slot."""
    found = {}
    for attempt, run_id in waits:
        if attempt in worker.running:
            run = tables.runs.get(run_id)
            # The attempt waits for something other than a run, such as a lock. The lock's holder may be
            # waiting for any nested run.
            found[attempt] = 1 if run is None else min(tables.live[attempt].run.level + 1, run.level)
    for slot in worker.shared.values() if found else ():
        levels = [found.pop(each) for each in slot.attempts if each in found]
        if len(levels) == len(slot.attempts):
            found[slot.first] = max(levels)
    return found


def lend_slots(tables: Tables, waits: Waits) -> None:
    """Free the slots and resources of the attempts in `waits`, and reclaim those of attempts that have resumed."""
    worker = tables.workers.get(waits.worker)
    if worker is None or worker.epoch != waits.epoch or not worker.alive:
        return
    others = {attempt: run for attempt, run in tables.caps.waits.items() if attempt not in worker.running}
    tables.caps.waits = others | {attempt: run for attempt, run in waits.runs if attempt in worker.running}
    levels = lent_levels(tables, worker, waits.runs)
    reclaim_slots(tables, worker, [attempt for attempt in worker.lent if attempt not in levels])
    for attempt in [each for each in levels if each not in worker.lent]:
        live = tables.live[attempt]
        for name, amount in live.run.option(live.task).resources:
            worker.free[name] += amount
    worker.lent = levels


def reclaim_slots(tables: Tables, worker: WorkerState, attempts: Iterable[AttemptId]) -> None:
    """Charge the worker again for those of these attempts whose slots and resources were lent."""
    for attempt in attempts:
        if worker.lent.pop(attempt, None) is not None:
            live = tables.live[attempt]
            for name, amount in live.run.option(live.task).resources:
                worker.free[name] -= amount
