"""Keeps free locks for a task that needs several. Otherwise tasks that need one each could take them in turn for ever.

Invariant: a task reserves locks only while a running attempt holds another of its locks, and no such holder is known to be
waiting. So the reservation ends with that attempt, and cannot block the runs that the holder waits for.
"""

from __future__ import annotations

from agentflow.core.control.placement import Head, position_of
from agentflow.core.control.tables import Tables


def reserved_for(tables: Tables, head: Head) -> Head | None:
    """Return a task for which one of this task's locks is kept free, if there is one."""
    for key in head.demand[3]:
        for waiter in tables.queue.first_with_several_locks(key):
            if _goes_first(tables, waiter, head) and _waits_only_for_holders(tables, waiter):
                return waiter
    return None


def _goes_first(tables: Tables, waiter: Head, head: Head) -> bool:
    rules = waiter.waiting.run.rules
    if not rules.turn_secs:
        return False
    if waiter.lane.priority == head.lane.priority:
        has_waited = waiter.waiting.at + rules.reserve_after_secs <= tables.at
        return has_waited and position_of(waiter) < position_of(head)
    if waiter.lane.priority < head.lane.priority:
        return tables.turns.due_at(waiter, head) < tables.at
    # Two tasks must not each reserve locks against the other.
    return len(head.demand[3]) == 1 or not _goes_first(tables, head, waiter)


def _waits_only_for_holders(tables: Tables, waiter: Head) -> bool:
    _, _, _, locks, _, rate, _, cap = waiter.demand
    holders = [tables.gate.wanted[key] for key in locks if key in tables.gate.wanted]
    if not holders or any(each in tables.caps.waits for each in holders):
        return False
    if (rate and not tables.rates.is_open(rate)) or (cap and not tables.caps.is_open(cap)):
        return False
    return any(each.takes_tasks and each.meets(waiter.demand) for each in tables.workers.values())
