"""Finds the calls of a map with `batch_size=` in a run's tables, which have an attempt for each row.

The rows of one call have equal, consecutive shares of its time; see `core.nodes.joint_orders`.
"""

from __future__ import annotations

from agentflow.core.control.runs import AttemptRow, RunState
from agentflow.ids import AttemptId


def has_joint_batches(run: RunState) -> bool:
    """Return whether a run has a map with `batch_size=`."""
    return any(options.joint for options in run.options)


def joint_batch_of(run: RunState, row: AttemptRow) -> AttemptId:
    """Return the joint batch of a finished attempt, or 0 if it had a call of its own."""
    return row.batch if run.option(row.task).joint else 0


def call_of(run: RunState, row: AttemptRow) -> AttemptId:
    """Return the attempt that made the call of a finished one."""
    return joint_batch_of(run, row) or row.attempt


def rows_of_call(run: RunState, row: AttemptRow) -> list[AttemptRow]:
    """Return the finished attempts that shared the call of this one, including itself."""
    batch = joint_batch_of(run, row)
    return [each for each in run.history if each.batch == batch] if batch else [row]
