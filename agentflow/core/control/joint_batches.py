"""Chooses the tasks of a map with `batch_size=` that share a call.

A *joint* batch is a batch whose tasks are not called one after another: its function gets all their items at once. Each
task is a *row* of that call, and still has an attempt, a result and an error of its own. The first attempt *carries* the
others. Only it holds the resources, locks, permits and shared slot, so that all limits apply to calls.

The rows of a map have lanes of their own, so a batch is the next tasks of one run in a lane. Rows that become ready one by
one, as other tasks produce their items, wait there until they fill a batch. For the batches that fail, see `halving`.
"""

from __future__ import annotations

from typing import Final

from agentflow.core.control.added_tasks import origin_of
from agentflow.core.control.commands import Joint
from agentflow.core.control.queue.demand import Demand
from agentflow.core.control.queue.filling import queued_rows
from agentflow.core.control.queue.heads import Head
from agentflow.core.control.queue.lanes import Ticket
from agentflow.core.control.runs import RunState, StateCode, change_options
from agentflow.core.control.tables import Tables

MAX_FILLING: Final = 8
"""Rows stop waiting when they would fill so many batches, although of different runs. That bounds the cost of the check."""


def serve_rows(tables: Tables, head: Head) -> list[Ticket]:
    """Remove the tasks that share the call of one that has just left its lane, and return their tickets."""
    first, demand, lane = head
    assert demand.joint is not None, "only such a map has rows"
    run = first.run
    tickets: list[Ticket] = []
    while 1 + len(tickets) < demand.joint.size:
        ticket, serve = lane.first(), tables.queue.serve
        # Only rows that have become ready one by one can lie between those of other runs.
        if ticket is not None and ticket.run is not run and demand.joint.waits_to_fill:
            ticket, serve = lane.first_of_run(run), tables.queue.serve_of_run
        if ticket is None or ticket.run is not run or not _may_share_call(run, first.task, ticket.task):
            break
        serve(Head(ticket, demand, lane))
        tickets.append(ticket)
    return tickets


def _may_share_call(run: RunState, first: int, task: int) -> bool:
    return are_of_one_map(run, first, task) and run.half_of.get(first) == run.half_of.get(task)


def are_of_one_map(run: RunState, first: int, task: int) -> bool:
    """Return whether two tasks have the same function, options and constant arguments."""
    if run.option_of[first] != run.option_of[task] and run.option(first) != run.option(task):
        return False
    # The workflows that tasks return may each have a map of this name.
    return not run.within or origin_of(run, first) == origin_of(run, task)


def waits_for_rows(tables: Tables, demand: Demand) -> bool:
    """Return whether the queued rows of a demand or demand class are too few for a call, and more are to come."""
    joint = demand.joint
    if joint is None or not joint.waits_to_fill:
        return False
    lanes = tables.queue.lanes_of_map(joint)
    if sum(lane.size for lane in lanes) >= joint.size * MAX_FILLING:
        return False
    by_map = queued_rows(lanes)
    # Other rows never join a half, and those that are aside may wait for it.
    if any(rows.count >= joint.size or rows.has_half for rows in by_map.values()):
        return False
    # Several runs may use these lanes, and the missing rows of one may wait for the last rows of another. The lowest row
    # stands for a map, since the order of the lanes differs between masters that have loaded a snapshot and others.
    return all(
        pending_row(tables.runs[run_id], rows.lowest) is not None for (run_id, _), rows in by_map.items()
    )


def pending_row(run: RunState, task: int) -> int | None:
    """Return a row of the same map that waits for its dependencies, if there is one."""
    return row_in_state(run, task, StateCode.PENDING)


def row_in_state(run: RunState, task: int, state: StateCode) -> int | None:
    """Return a row of the same map that has a state, if there is one."""
    # The rows of a map are adjacent, so only the nearest such task on each side can tell.
    nearest = run.state.find(state, task), run.state.rfind(state, 0, task)
    return next((other for other in nearest if other >= 0 and are_of_one_map(run, task, other)), None)


def keep_alone(run: RunState, task: int) -> None:
    """Give a row that has failed by itself a call of its own from now on, so that it does not fail the others."""
    joint = run.option(task).joint
    if joint is not None and joint.size > 1:
        change_options(run, task, joint=Joint(joint.map, size=1))
