"""Finds the waiting tasks that start before a given one, if no others arrive."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from agentflow.core.control.placement import WorkerState
from agentflow.core.control.plane import Plane
from agentflow.core.control.queue.assigning import is_unblocked
from agentflow.core.control.queue.heads import Head, first_by_priority, score_key
from agentflow.core.control.runs import RunState
from agentflow.observe.explaining.snapshot import ClusterSnapshot

MAX_NAMED: Final = 3

EARLIER: Final = "earlier in the queue"
HIGHER: Final = "with a higher priority"
TURN: Final = "whose lower priority is due a turn"
ASSIGNED: Final = "already assigned"


@dataclass
class Ahead:
    """The tasks ahead, by their run's id and the reason. After `turn_in_s` its priority passes higher ones."""

    counts: Counter[tuple[str, str]] = field(default_factory=Counter)
    turn_in_s: float | None = None

    def sentences(self, plane: Plane) -> str:
        """Name the runs with the most such tasks. Each sentence follows a space."""
        named = self.counts.most_common(MAX_NAMED)
        parts = [f"{count} of {run} ({plane.runs[run].name}), {why}" for (run, why), count in named]
        if rest := self.counts.total() - sum(count for _, count in named):
            parts.append(f"{rest} more")
        text = f" Ahead: {'; '.join(parts)}." if parts else ""
        if self.turn_in_s is not None:
            text += f" One task of its priority may pass the higher ones in {self.turn_in_s:.0f} s or later."
        elif any(why == EARLIER for _, why in self.counts):
            text += " run.reprioritize() changes the order."
        return text


def queued_task(plane: Plane, run: RunState, task: int) -> Head:
    """Return the position of a task that is in the queue."""
    demand = plane.queue.demand_of(run.option(task), run.level)
    return next(
        Head(each, demand, lane)
        for lane in plane.queue.lanes_of(demand)
        for each in lane.tickets_with_tasks()
        if each.run is run and each.task == task
    )


def tasks_ahead(snapshot: ClusterSnapshot, mine: Head, workers: list[WorkerState]) -> Ahead:
    """Return what is ahead of a task on the worker where that is least. All `workers` could run it."""
    plane = snapshot.plane
    # A task that waits for a lock or a limit is in nobody's way.
    rivals = [
        each
        for each in plane.queue.lane_heads()
        if plane.admitted([each.demand]) and is_unblocked(plane.tables, each)
    ]
    distinct = {(worker.group, *(worker.meets(each.demand) for each in rivals)): worker for worker in workers}
    found = [_ahead_at_worker(snapshot, mine, rivals, worker) for worker in distinct.values()]
    ahead = min(found, key=lambda each: each.counts.total())
    for run, count in _assigned_ahead(snapshot, mine, workers):
        ahead.counts[run.id, ASSIGNED] += count
    return ahead


def ahead_at_limits(snapshot: ClusterSnapshot, mine: Head) -> Ahead:
    """Return what is ahead of a task among those that share one of its locks, its cap or its rate limit."""
    limits = _limits(mine)
    rivals = [each for each in snapshot.plane.queue.lane_heads() if limits & _limits(each)]
    return _ahead_among(snapshot, mine, rivals)


def _limits(head: Head) -> set[object]:
    locks, rate, cap = head.demand.locks, head.demand.rate, head.demand.cap
    return {*locks, *((type(each), each.function) for each in (rate, cap) if each)}


def _ahead_at_worker(snapshot: ClusterSnapshot, mine: Head, rivals: list[Head], worker: WorkerState) -> Ahead:
    rivals = [each for each in rivals if worker.meets(each.demand)]
    preferred = [each for each in rivals if worker.prefers(each.demand.group)]
    if worker.prefers(mine.demand.group):
        return _ahead_among(snapshot, mine, preferred)
    ahead = _ahead_among(snapshot, mine, [each for each in rivals if not worker.prefers(each.demand.group)])
    why = f"in the group {worker.group!r}, which {worker.id} serves first whatever the priority"
    ahead.counts.update((each.run.id, why) for head in preferred for each in head.lane.single_tickets())
    return ahead


def _ahead_among(snapshot: ClusterSnapshot, mine: Head, rivals: list[Head]) -> Ahead:
    ahead, priority = Ahead(), mine.lane.priority
    firsts = first_by_priority([mine, *rivals])
    for rival in sorted(rivals, key=score_key):
        _, demand, lane = rival
        if lane.priority > priority:
            ahead.counts.update((each.run.id, HIGHER) for each in lane.single_tickets())
        elif lane.priority == priority or not rival.ticket.run.rules.takes_turns:
            earlier = (
                each for each in lane.tickets_with_tasks() if _is_earlier(Head(each, demand, lane), mine)
            )
            ahead.counts.update((each.run.id, EARLIER) for each in earlier)
    turns = snapshot.plane.tables.turns.as_of(snapshot.plane.live, snapshot.now)
    for first in firsts.values():
        takes_turns = first.lane.priority < priority and first.ticket.run.rules.takes_turns
        if takes_turns and turns.choose([first, firsts[priority]])[0] is first:
            ahead.counts[first.ticket.run.id, TURN] += 1
    if max(firsts) > priority:
        ahead.turn_in_s = max(0.0, turns.due_at(firsts[priority], firsts[max(firsts)]) - snapshot.now)
    return ahead


def _is_earlier(other: Head, mine: Head) -> bool:
    share_order = other.ticket.run is mine.ticket.run and other.lane.base_score == mine.lane.base_score
    if share_order and other.run_order_key()[0] and mine.run_order_key()[0]:
        return other.run_order_key() < mine.run_order_key()
    return score_key(other) < score_key(mine)


def _assigned_ahead(
    snapshot: ClusterSnapshot, mine: Head, workers: list[WorkerState]
) -> Iterator[tuple[RunState, int]]:
    """Yield the tasks that these workers hold and have not started, unless the leader will ask for them back."""
    names, turns = {each.id for each in workers}, snapshot.plane.tables.turns
    for attempt, (live, count) in snapshot.account().started.waiting.items():
        is_recalled = live.worker.can_return(attempt) and turns.yields_to(attempt, live, mine.lane.priority)
        if live.worker.id in names and not live.run.waiting[live.task] and not is_recalled:
            yield live.run, count
