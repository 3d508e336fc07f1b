"""Divides the outcome of a joint call into one for each of its rows; see `core.nodes.joint_orders`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from msgspec.structs import replace

from agentflow.core.nodes.joint_orders import time_shares
from agentflow.core.nodes.messages import Order
from agentflow.execution.cache.observing.observation import Findings
from agentflow.execution.worker.caching import Observed
from agentflow.execution.worker.small_outcomes import SmallOutcomes
from agentflow.executors.base import CallOutcome
from agentflow.objects.small_pickles import ResultPickler


def outcomes_of_rows(outcome: CallOutcome, values: list[Any], findings: Findings | None) -> list[CallOutcome]:
    """Return an outcome for each of the values that a call has returned, with an equal share of its time."""
    count = len(values)
    if findings is not None:
        values = list(map(Observed, values, _findings_of_rows(findings, values)))
    shares = time_shares(outcome.started, outcome.finished, count)
    return [
        CallOutcome(value, None, started, finished, outcome.cpu_s / count)
        for value, (started, finished) in zip(values, shares, strict=True)
    ]


def _findings_of_rows(findings: Findings, values: list[Any]) -> list[Findings]:
    common = replace(
        findings,
        facts=tuple(findings.facts),
        facts_of_rows=(),
        is_among_values=any(value is not None for value in values),
    )
    if not findings.facts_of_rows:
        return [common] * len(values)
    return [replace(common, facts=(*common.facts, *own)) for own in findings.facts_of_rows]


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
