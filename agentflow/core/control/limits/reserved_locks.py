"""Keeps locks free for a task that needs further locks, resources or a cap.

Otherwise others could take each thing in turn for ever.

Invariant: a task reserves locks only while running attempts hold the rest of what it needs, and none of them is known to be
waiting. So the reservation ends with those attempts, and cannot block the runs that they wait for.
"""

from __future__ import annotations

from agentflow.core.control.attempts import Live
from agentflow.core.control.demand import reserves_locks
from agentflow.core.control.ready_queue import Head, position_of
from agentflow.core.control.tables import Tables
from agentflow.ids import AttemptId


def reserved_for(tables: Tables, head: Head) -> Head | None:
    """Return a task for which one of this task's locks is kept free, if there is one."""
    earlier = (waiter for waiter in _waiters(tables, head) if _goes_first(tables, waiter, head))
    return next((waiter for waiter in earlier if _is_next_in_line(tables, waiter)), None)


def most_urgent_rival(tables: Tables, head: Head, top: Head) -> Head:
    """Return `top`, or a more urgent task whose reservation this one overrides because its turn is due."""
    for waiter in _waiters(tables, head):
        if waiter.lane.priority > top.lane.priority and _is_next_in_line(tables, waiter):
            top = waiter
    return top


def _waiters(tables: Tables, head: Head) -> list[Head]:
    # Sorted, because the order of the index's rows differs after a snapshot.
    return sorted(
        (waiter for key in head.demand.locks for waiter in tables.queue.first_to_reserve(key)),
        key=position_of,
    )


def _goes_first(tables: Tables, waiter: Head, head: Head) -> bool:
    rules = waiter.waiting.run.rules
    if not rules.takes_turns:
        return False
    if waiter.lane.priority == head.lane.priority:
        has_waited = waiter.waiting.at + rules.reserve_after_secs <= tables.at
        return has_waited and position_of(waiter) < position_of(head)
    if waiter.lane.priority < head.lane.priority:
        return tables.turns.due_at(waiter, head) < tables.at
    # Two tasks must not each reserve locks against the other.
    has_turn = reserves_locks(head.demand) and _goes_first(tables, head, waiter)
    return not has_turn


def _is_next_in_line(tables: Tables, waiter: Head) -> bool:
    """Return whether a task could start once some running attempts have ended."""
    rate, holders = waiter.demand.rate, _holders(tables, waiter)
    if not holders or (rate and not tables.rates.is_open(rate)):  # a rate limit may stay used up for hours
        return False
    # More earlier tasks may follow such a holder, and the locks would be idle for all that time.
    is_behind_backlog = any(_is_earlier(tables, tables.live[holder], waiter) for holder in holders)
    return not is_behind_backlog and tables.caps.waits.keys().isdisjoint(holders)


def _holders(tables: Tables, waiter: Head) -> list[AttemptId]:
    """Return the attempts that have what a task lacks, provided that some worker could run it."""
    demand, cap = waiter.demand, waiter.demand.cap
    eligible = [worker for worker in tables.workers.values() if worker.takes_tasks and worker.meets(demand)]
    if not eligible:
        return []
    holders = [tables.gate.wanted[key] for key in demand.locks if key in tables.gate.wanted]
    capped = cap.function if cap and not tables.caps.is_open(cap) else None
    has_room = any(worker.has_room(demand) for worker in eligible)
    lacking = set() if has_room else {name for name, _ in demand.resources}
    if capped or lacking:
        for attempt, live in tables.live.singles.items():
            options = live.run.option(live.task)
            has_resource = not lacking.isdisjoint(dict(options.resources)) and live.worker.meets(demand)
            if has_resource or (options.cap and options.cap.function == capped):
                holders.append(attempt)
    return holders


def _is_earlier(tables: Tables, holder: Live, waiter: Head) -> bool:
    """Return whether an attempt was ahead of a task in the order of their priority."""
    run, task = holder.run, holder.task
    if run.priority(task) != waiter.lane.priority:
        return False
    if run is waiter.waiting.run and run.place(task):
        return (run.place(task), task) < waiter.place_in_run()
    return (tables.entered_at(run, task), -run.rank(task), holder.order) < waiter.waiting.place()
