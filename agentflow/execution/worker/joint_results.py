"""Divides the outcome of a joint call into one for each of its rows; see `core.nodes.joint_orders`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from agentflow.core.nodes.joint_orders import time_shares
from agentflow.core.nodes.messages import Order
from agentflow.execution.worker.caching import Observed
from agentflow.execution.worker.small_outcomes import SmallOutcomes
from agentflow.executors.base import CallOutcome
from agentflow.objects.small_pickles import ResultPickler


def outcomes_of_rows(outcome: CallOutcome, values: list[Any]) -> list[CallOutcome]:
    """Return an outcome for each of the values that a call has returned, with an equal share of its time."""
    count = len(values)
    shares = time_shares(outcome.started, outcome.finished, count)
    return [
        CallOutcome(value, None, started, finished, outcome.cpu_s / count)
        for value, (started, finished) in zip(values, shares, strict=True)
    ]


def as_small(
    rows: Sequence[Order], outcomes: list[CallOutcome], result_pickler: ResultPickler
) -> SmallOutcomes | None:
    """Return the outcomes as one table, or None unless all their results are small."""
    cells: list[Any] = []
    for row, outcome in zip(rows, outcomes, strict=True):
        value, findings = outcome.value if type(outcome.value) is Observed else (outcome.value, None)
        snapshot, size = result_pickler.take(value)
        if not size:
            return None
        cells += row.attempt, snapshot, size, findings, outcome.started, outcome.finished, outcome.cpu_s, 0
    return SmallOutcomes.of_rows(cells)
