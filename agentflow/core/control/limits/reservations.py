"""Keeps locks, and the last permit of a rate limit, free for a task that needs a lock and something else.

Otherwise other tasks could take each of them in turn for ever. A task reserves while running attempts hold the rest of
what it needs. Those may run for hours, or wait for a task that the reservation holds back; `lapses` bounds the harm.

A task whose rate limit is used up, or whose function is paused, reserves nothing, since that may last for hours too. When a
permit becomes free, the task reserves that until its locks are free. Nor does a task reserve while another program
holds what it lacks, or an earlier task of its own priority; see `_is_next_in_line`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from agentflow.core.control.attempts import Live
from agentflow.core.control.limits.lapses import Asset, Lapse, delay_for
from agentflow.core.control.queue.demand import Demand
from agentflow.core.control.queue.heads import Head, score_key
from agentflow.core.control.tables import Tables
from agentflow.ids import AttemptId


class Reservation(NamedTuple):
    """An asset, and the queued task for which it is kept free."""

    asset: Asset
    owner: Head


def reservations_against(tables: Tables, head: Head) -> list[Reservation]:
    """Return the reservations that hold a task back."""
    return [*reserved_locks(tables, head), *reserved_permit(tables, head)]


def reserved_locks(tables: Tables, head: Head) -> Iterator[Reservation]:
    """Yield a reservation for each of a task's locks that is kept free for another task."""
    for key in head.demand.locks:
        asset = Asset("lock", key)
        waiters = (waiter for waiter in _waiters(tables, asset) if not _is_being_passed(tables, waiter))
        yield from _reservation(tables, head, asset, waiters)


def reserved_permit(tables: Tables, head: Head) -> Iterator[Reservation]:
    """Yield the reservation of the permit that a task would use, if it is the last one that another task may use."""
    rate = head.demand.rate
    if rate is None:
        return
    asset = Asset("permit", rate.function)
    waiters = _waiters(tables, asset)
    rivals = (waiter for waiter in waiters if tables.rates.would_use_up(rate, waiter.demand.rate))
    yield from _reservation(tables, head, asset, rivals)


def schedule_lapses(tables: Tables, head: Head, reservations: Iterable[Reservation]) -> None:
    """Record that these reservations hold a task back."""
    for asset, owner in reservations:
        rules = owner.ticket.run.rules
        holders = _holders_of(tables, owner.demand) if rules.grows_all_delays else []
        delay = delay_for(owner.ticket, (tables.live[holder] for holder in holders))
        lapse = Lapse(delay=delay, secs=rules.lapse_secs, held_back=head.ticket.number)
        tables.lapses.schedule(asset, lapse, tables.at)


def most_urgent_rival(tables: Tables, head: Head, top: Head) -> Head:
    """Return `top`, or a more urgent task whose reservation of a lock this one overrides."""
    assets = [Asset("lock", key) for key in head.demand.locks]
    waiters = [waiter for asset in assets for waiter in _waiters(tables, asset)]
    for waiter in _in_order(waiters):
        if waiter.lane.priority > top.lane.priority and _is_next_in_line(tables, waiter):
            top = waiter
    return top


def _reservation(tables: Tables, head: Head, asset: Asset, waiters: Iterable[Head]) -> Iterator[Reservation]:
    """Yield the first reservation that one of the `waiters` has against a task, if any."""
    if tables.lapses.has_lapsed(asset, tables.at):
        return
    for waiter in _in_order(waiters):
        if _goes_first(tables, waiter, head) and _is_next_in_line(tables, waiter):
            yield Reservation(asset, waiter)
            return


def _waiters(tables: Tables, asset: Asset) -> Iterator[Head]:
    return tables.queue.first_to_reserve(asset, tables.workers.values())


def _is_being_passed(tables: Tables, waiter: Head) -> bool:
    """Return whether the reservation of one of a task's locks has lapsed.

    It then reserves none of them. Otherwise each could stay idle until it lapses while another is in use, in turn for ever.
    """
    return any(tables.lapses.is_in_use(Asset("lock", key)) for key in waiter.demand.locks)


def _in_order(waiters: Iterable[Head]) -> list[Head]:
    # The order of the index's rows differs after a snapshot.
    return sorted(waiters, key=score_key)


def _goes_first(tables: Tables, waiter: Head, head: Head) -> bool:
    """Return whether the reservations of `waiter` hold back the task `head`.

    They hold back a lower priority at once, a later task of the same priority after `Rules.reserve_after_secs`, and a higher
    priority once `waiter` is due its turn.
    """
    rules = waiter.ticket.run.rules
    if not rules.takes_turns:
        return False
    if waiter.lane.priority == head.lane.priority:
        has_waited = waiter.ticket.at + rules.reserve_after_secs <= tables.at
        return has_waited and score_key(waiter) < score_key(head)
    if waiter.lane.priority < head.lane.priority:
        return tables.turns.due_at(waiter, head) < tables.at
    # Two tasks must not each reserve against the other.
    has_turn = bool(head.reservable()) and _goes_first(tables, head, waiter)
    return not has_turn


def _is_next_in_line(tables: Tables, waiter: Head) -> bool:
    """Return whether a task could start once some running attempts have ended."""
    holders = _holders_of(tables, waiter.demand)
    if not holders or not tables.rates.is_open(waiter.demand.rate):
        return False
    if not tables.pauses.is_open(waiter.demand.function):
        return False
    if not waiter.ticket.run.rules.has_lapses and not tables.caps.waits.keys().isdisjoint(holders):
        return False  # only for replaying logs of disk format 8
    # More earlier tasks may follow such a holder, and the assets would be idle for all that time.
    return not any(_is_earlier(tables, tables.live[holder], waiter) for holder in holders)


def _holders_of(tables: Tables, demand: Demand) -> list[AttemptId]:
    """Return the attempts that have what a task lacks."""
    cap = demand.cap
    eligible = [worker for worker in tables.workers.values() if worker.takes_tasks and worker.meets(demand)]
    holders = [tables.gate.wanted[key] for key in demand.locks if key in tables.gate.wanted]
    capped = cap.function if cap and not tables.caps.is_open(cap) else None
    has_room = any(worker.has_room(demand) for worker in eligible)
    lacking = set() if has_room else {name for name, _ in demand.resources}
    if capped or lacking:
        for attempt, live in tables.live.singles.items():
            options = live.limits
            has_resource = not lacking.isdisjoint(dict(options.resources)) and live.worker.meets(demand)
            if has_resource or (options.cap and options.cap.function == capped):
                holders.append(attempt)
    return holders


def _is_earlier(tables: Tables, holder: Live, waiter: Head) -> bool:
    """Return whether an attempt was ahead of a task in the order of their priority."""
    run, task = holder.run, holder.task
    if run.priority(task) != waiter.lane.priority:
        return False
    if run is waiter.ticket.run and run.ordinal(task):
        return (run.ordinal(task), task) < waiter.run_order_key()
    return (tables.entered_at(run, task), -run.rank(task), holder.ticket_number) < waiter.ticket.sort_key()
