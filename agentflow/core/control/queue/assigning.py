"""Assigns queued tasks to free slots, after each log entry.

`turns` chooses the priority, `ready_queue` the task, `placement` the worker, `limits` what has to wait,
and `batching` or `joint_batches` what goes along. `contenders` leaves out the tasks that have not fitted.
`next_batches` fills the slots that are about to become free.
"""

from __future__ import annotations

import heapq
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from agentflow.core.control import joint_batches, poison
from agentflow.core.control.limits import handover, reservations
from agentflow.core.control.placement import WorkerState
from agentflow.core.control.queue.batching import BatchPlan, cost_of
from agentflow.core.control.queue.contenders import Contenders
from agentflow.core.control.queue.demand import ANY_LOCKS, Demand
from agentflow.core.control.queue.heads import Head
from agentflow.core.control.queue.next_batches import batch_to_follow
from agentflow.core.control.tables import Tables
from agentflow.ids import AttemptId


def assign_tasks(tables: Tables) -> None:
    """Assign queued tasks to workers until no task fits a free slot."""
    tables.turns.extend(tables.live, tables.at)
    tables.queue.prune()
    classes = tables.queue.demand_classes()
    if tables.lapses.of:
        tables.lapses.renew(tables.at, is_queue_empty=not classes)
    vacant = handover.count_handovers(tables) if tables.caps.waits or tables.caps.handed_over else []
    if not classes and tables.probe is None:
        return
    workers = list(filter(_has_room, tables.workers.values()))
    if tables.probe is not None:
        workers = poison.run_probe(tables, tables.probe, workers)
    if classes and workers:
        if vacant:
            handover.fill_places(tables, vacant, workers, partial(admitted, tables))
        Round(tables, workers).assign(admitted(tables, classes))
    # Tasks with other demands, and a suspect, may be waiting for a slot to become free.
    is_uniform = len(classes) == 1 and _needs_only_a_slot(classes[0]) and tables.probe is None
    if is_uniform and classes[0].function not in tables.pauses.of:
        Round(tables, []).assign_next_batches(classes[0])


def admitted(tables: Tables, demands: list[Demand]) -> list[Demand]:
    """Return the demands or demand classes that no held lock, rate limit, cap, pause or unfilled batch keeps waiting."""
    return [
        demand
        for demand in demands
        if (not demand.locks or demand.locks is ANY_LOCKS or tables.gate.is_open(demand.locks, tables.at))
        and (demand.rate is None or tables.rates.is_open(demand.rate))
        and (demand.cap is None or tables.caps.is_open(demand.cap))
        and (not demand.function or tables.pauses.is_open(demand.function))
        and (demand.joint is None or not joint_batches.waits_for_rows(tables, demand))
    ]


def is_unblocked(tables: Tables, head: Head) -> bool:
    """Return whether a task's locks are free, and neither they nor its permit are reserved for another."""
    is_open = tables.gate.is_open(head.demand.locks, tables.at)
    return is_open and not reservations.reservations_against(tables, head)


class Choice(NamedTuple):
    """The task to assign; the `winner`, whose turn its run uses; and the most urgent task that competed."""

    head: Head
    winner: Head
    top: Head


class Round:
    """One pass over the queue, for the workers that have room."""

    def __init__(self, tables: Tables, workers: list[WorkerState]) -> None:
        self._tables = tables
        self._workers = workers
        self._contenders = Contenders(tables, workers)

    def assign(self, classes: list[Demand]) -> None:
        """Assign the tasks of these demand classes, which no rate limit or cap keeps waiting."""
        classes = [demand for demand in classes if not demand.locks or self._contenders.heads([demand])]
        if len(classes) == 1 and _needs_only_a_slot(classes[0]):
            self._assign_uniform(classes[0])
        else:
            self._assign_mixed(classes)
            self._contenders.schedule_resource_lapses(classes, partial(admitted, self._tables))

    def assign_next_batches(self, demand: Demand) -> None:
        """Assign batches behind those that end soon."""
        while (choice := self._choose([demand])) and choice.winner is choice.top:
            found = batch_to_follow(self._tables, choice.head)
            if found is None:
                return
            worker, batch = found
            self._serve(choice, worker, behind=batch)

    def _assign_uniform(self, demand: Demand) -> None:
        """Assign tasks that all have the same demand and use no resources. This is the fast path for the usual case."""
        heap = [
            (worker.load, worker.busy, worker.id, worker)
            for worker in self._workers
            if worker.meets(demand)
            and worker.admits(demand.level)
            and (not worker.shared or worker.open_slots > 0)
        ]
        heapq.heapify(heap)
        while heap and (choice := self._choose([demand])):
            _, _, _, worker = heap[0]
            self._serve(choice, worker)
            running = worker.busy
            if running < worker.limit:
                heapq.heapreplace(heap, (worker.load, running, worker.id, worker))
            else:
                heapq.heappop(heap)

    def _assign_mixed(self, classes: list[Demand]) -> None:
        preferred: Choice | None = None
        while any(map(_has_room, self._workers)) and (choice := preferred or self._choose(classes)):
            demand, preferred = choice.head.demand, None
            found = self._contenders.find_slot(demand)
            if found is None:
                classes = self._contenders.pass_over(choice.head, classes)
                continue
            worker, slot = found
            if worker.prefers_group and demand.group is None:
                preferred = self._choose([other for other in classes if other.group == worker.group])
                if preferred is not None:
                    continue  # the next iteration assigns that task, or drops its class
            self._serve(choice, worker, slot)
            if demand.rate or demand.cap or demand.joint:
                classes = admitted(self._tables, classes)  # this task may have used up the limit

    def _choose(self, classes: list[Demand]) -> Choice | None:
        """Return the task that goes first among those with one of these demand classes."""
        heads = self._contenders.heads(classes)
        if not heads:
            return None
        if len(heads) == 1 and not (heads[0].demand.locks or heads[0].demand.resources):
            return Choice(heads[0], heads[0], heads[0])
        winner, top = self._tables.turns.choose(heads)
        run = winner.ticket.run
        if not run.ordinal(winner.ticket.task):
            return Choice(winner, winner, top)
        # The run's order also decides between its tasks that ask for different resources, locks or workers.
        score = winner.lane.base_score
        heads_of_run = [
            head for head in self._contenders.heads(classes, run) if head.lane.base_score == score
        ]
        return Choice(min(heads_of_run, key=Head.run_order_key, default=winner), winner, top)

    def _serve(self, choice: Choice, worker: WorkerState, slot: AttemptId = 0, behind: AttemptId = 0) -> None:
        """Assign the head of a lane to a shared `slot`, `behind` a batch, or to a free slot. Further tasks may go along."""
        tables = self._tables
        ticket, demand, lane = choice.head
        top = reservations.most_urgent_rival(tables, choice.head, choice.top) if demand.locks else choice.top
        tables.queue.serve(choice.head)
        passes_higher = ticket.run.rules.takes_turns and choice.winner is not choice.top
        batch: Sequence[int] = ()
        if worker.is_given_batches and not passes_higher and cost_of(ticket.run, ticket.task) is not None:
            eligible = [peer for peer in tables.workers.values() if peer.alive and peer.meets(demand)]
            if ticket.run.rules.takes_turns:  # older logs also divide the work among drained workers
                eligible = [peer for peer in eligible if peer.takes_tasks]
            slots = sum(peer.parallelism for peer in eligible)
            until = tables.queue.overtaken_after(choice.head, worker)
            batch = BatchPlan(
                ticket, lane, slots=slots, now=tables.at, overtaken_after=until, paused=tables.pauses.of
            ).choose()
        if demand.joint is not None and (carried := joint_batches.serve_rows(tables, choice.head)):
            tables.assign_joint(ticket, carried, worker, slot)
        elif len(batch) > 1 or behind:
            tables.assign_batch(ticket, batch, lane, worker, behind)
        else:
            tables.assign(ticket, worker, slot)
        tables.turns.begin(choice.winner, top, tables.attempts_made, tables.at)


def _needs_only_a_slot(demand: Demand) -> bool:
    return not (demand.resources or demand.locks or demand.rate or demand.share or demand.cap or demand.joint)


def _has_room(worker: WorkerState) -> bool:
    return worker.open_slots > 0 or (bool(worker.shared) and not worker.draining)
