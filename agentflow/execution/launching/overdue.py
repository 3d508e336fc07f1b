"""Describes the attempts that were abandoned but are still running. Workers send clients only these descriptions."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from agentflow._util.templates import fields_in
from agentflow.core.nodes.messages import Order
from agentflow.ids import NodeId, RunId

_OVERDUE: Final = "{task!r} of {run} (try {number} on {worker})"


def describe_overdue(order: Order, worker: NodeId) -> str:
    """Return the description of an attempt."""
    return _OVERDUE.format(task=order.id, run=order.run, number=order.number, worker=worker)


def overdue_of_run(descriptions: Iterable[str], run: RunId) -> list[str]:
    """Return the descriptions of one run's attempts.

    Examples
    --------
    >>> overdue_of_run(["'a' of run-1 (try 1 on worker-1)", "'b' of run-12 (try 2 on worker-1)"], "run-1")
    ["'a' of run-1 (try 1 on worker-1)"]
    """
    return [text for text in descriptions if (fields := fields_in(_OVERDUE, text)) and fields["run"] == run]
