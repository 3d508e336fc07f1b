"""A call with `max_running=` that waits for calls of its own function hands its place over to them.

Invariant: a waiting call and one call that it waits for count as one. So recursion cannot deadlock on the cap, and a call
whose run is done resumes in a place that nobody else has taken. A call that waits for anything else keeps its place. One
whose wait ends earlier asks for its place back; see `may_resume`.

A call waits for the tasks of the run that it names, of that run's sources, and of the runs for which those tasks wait.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from typing import TypeAlias

import msgspec

from agentflow.core.control.limits import sharing
from agentflow.core.control.placement import WorkerState, least_loaded
from agentflow.core.control.queue.demand import Demand
from agentflow.core.control.runs import RunState
from agentflow.core.control.tables import READY, Tables
from agentflow.ids import AttemptId, RunId

Vacancy: TypeAlias = tuple[str, list[RunState]]
"""A place whose holder waits and in which no call runs: the function, and the runs that the holder waits for."""


def fill_places(
    tables: Tables,
    vacant: list[Vacancy],
    workers: list[WorkerState],
    admitted: Callable[[list[Demand]], list[Demand]],
) -> None:
    """Start a call in each vacant place, if a worker has room. `admitted` applies the locks and rate limits."""
    caps = tables.caps
    waiting = Counter(_function_of(tables, each) for each in caps.waits)
    for function, runs in vacant:
        for run, demand in _queued_calls(tables, runs, function):
            cap = demand.cap
            assert cap is not None
            # The calls may have a lower cap than their holder, and a call that was given up may still fill the place.
            has_room = caps.counts[function] - waiting[function] < cap.count
            without_cap = msgspec.structs.replace(demand, cap=None)
            if has_room and admitted([without_cap]) and _start(tables, run, demand, workers):
                caps.handed_over[function] += 1
                break


def count_handovers(tables: Tables) -> list[Vacancy]:
    """Update `Caps.handed_over`, and return the places that are vacant."""
    caps = tables.caps
    caps.waits = {attempt: run for attempt, run in caps.waits.items() if attempt in tables.live}
    caps.handed_over = Counter()
    if not caps.counts:
        return []
    vacant, borrowers, calls = [], set[AttemptId](), _WaitGraph(tables)
    for holder, awaited in sorted(caps.waits.items(), reverse=True):
        function = _function_of(tables, holder)
        if function is None or not tables.live[holder].run.rules.hands_over_places:
            continue
        runs = calls.awaited_runs(holder, awaited)
        borrower = next((each for each in calls.borrowers(holder, runs) if each not in borrowers), None)
        if borrower is not None:
            borrowers.add(borrower)
            caps.handed_over[function] += 1
        elif any(_queued_calls(tables, runs, function)):
            vacant.append((function, runs))
    return vacant


def may_resume(tables: Tables, holder: AttemptId, awaited: RunId, request: str) -> bool:
    """Return whether a call that has stopped waiting for an unfinished run has its place back.

    It must be waiting for `request` meanwhile, which is no run. Once the plane knows that, it hands the place over no more.
    """
    if holder not in tables.live:
        return True
    if tables.caps.waits.get(holder) != request:
        return False
    live, calls = tables.live[holder], _WaitGraph(tables)
    cap = live.run.option(live.task).cap
    if cap is None or tables.caps.taken(cap.function) <= cap.count:
        return True
    return not any(calls.borrowers(holder, calls.awaited_runs(holder, awaited)))


class _WaitGraph:
    """The waiting attempts of each run, and its calls with a cap. It is valid until the tables change."""

    def __init__(self, tables: Tables) -> None:
        self._tables = tables
        self._waiting: dict[RunId, list[AttemptId]] = {}
        for attempt in sorted(filter(tables.live.__contains__, tables.caps.waits)):
            self._waiting.setdefault(tables.live[attempt].run.id, []).append(attempt)
        self._capped: dict[tuple[RunId, str | None], list[AttemptId]] = {}
        for attempt, live in tables.live.singles.items():
            if cap := live.limits.cap:
                self._capped.setdefault((live.run.id, cap.function), []).append(attempt)

    def awaited_runs(self, holder: AttemptId, awaited: RunId) -> list[RunState]:
        """Return the unfinished runs, other than its own, for which a call waits without another such call between."""
        tables, found = self._tables, []
        function, seen, pending = _function_of(tables, holder), {tables.live[holder].run.id}, [awaited]
        while pending:
            run = tables.runs.get(pending.pop())
            if run is None or run.done or run.id in seen:
                continue
            seen.add(run.id)
            found.append(run)
            pending += [source for source, _ in run.borrowed.values()]
            others = [
                each for each in self._waiting.get(run.id, ()) if _function_of(tables, each) != function
            ]
            pending += [tables.caps.waits[each] for each in others]
        return found

    def borrowers(self, holder: AttemptId, runs: list[RunState]) -> Iterator[AttemptId]:
        """Yield the attempts of these runs that can be in a holder's place: later calls of its function."""
        function = _function_of(self._tables, holder)
        for run in runs:
            yield from (each for each in sorted(self._capped.get((run.id, function), ())) if each > holder)


def _function_of(tables: Tables, attempt: AttemptId) -> str | None:
    """Return the function that an attempt's cap counts, if it has one."""
    live = tables.live[attempt]
    cap = live.run.option(live.task).cap
    return None if cap is None else cap.function


def _queued_calls(tables: Tables, runs: list[RunState], function: str) -> Iterator[tuple[RunState, Demand]]:
    """Yield each demand with which a run may have queued a call of a function."""
    for run in runs:
        for options in run.options if run.counts[READY] else ():
            if options.cap is not None and options.cap.function == function:
                yield run, tables.queue.demand_of(options, run.level)


def _start(tables: Tables, run: RunState, demand: Demand, workers: list[WorkerState]) -> bool:
    """Assign a run's first queued task with this demand. Return False if it has none, or no worker has room."""
    joined = sharing.slot_to_join(workers, demand, ())
    worker, slot = joined or (least_loaded(workers, demand), 0)
    if worker is None or (ticket := tables.queue.take(run, demand)) is None:
        return False
    tables.assign(ticket, worker, slot)
    return True
