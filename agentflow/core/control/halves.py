"""The steps of `halving`: it takes a failed batch from those aside, and queues it as two halves or fails it."""

from __future__ import annotations

from agentflow.core.control import task_life
from agentflow.core.control.runs import FailedRow, Halving, RunState, StateCode
from agentflow.core.control.tables import Tables
from agentflow.ids import AttemptId


def take_batch(run: RunState, halving: Halving, batch: AttemptId) -> list[FailedRow]:
    """Remove a batch's rows from those aside, and return the ones that were not reset meanwhile to wait for a lost input."""
    return [row for row in halving.aside.pop(batch) if run.state[row.task] == StateCode.RETRYING]


def queue_halves(tables: Tables, run: RunState, rows: list[FailedRow]) -> list[int]:
    """Queue rows as two halves, and return the first task of each.

    A single row is called again too, since its call may have had others.
    """
    middle = len(rows) // 2
    halves = [half for half in (rows[:middle], rows[middle:]) if half]
    for half in halves:
        for row in half:
            run.half_of[row.task] = half[0].task
            run.failures.pop(row.task, None)
            task_life.requeue_in_place(tables, run, row.task, row.ticket_number)
    return [half[0].task for half in halves]


def fail_rows(tables: Tables, run: RunState, rows: list[FailedRow]) -> None:
    """Fail rows with the error of their batch."""
    for row in rows:
        task_life.fail(tables, run, row.task, row.error)


def fail_all(tables: Tables, run: RunState, halving: Halving) -> None:
    """Fail all rows that are aside."""
    for batch in list(halving.aside):
        fail_rows(tables, run, take_batch(run, halving, batch))
