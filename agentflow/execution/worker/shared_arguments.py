"""Finds out whether many tasks copy the same large argument.

A worker asks this when a call's arguments were slow to copy. It reports the lost time only for a shared argument, such as
the same table in each call of a map, because only then can the user avoid the copies. The answer affects no result.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any

from agentflow.core.control.commands import TaskKind
from agentflow.core.nodes.messages import Order
from agentflow.core.scheduling import Call, Workflow
from agentflow.errors import AgentflowError
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.worker.call_tables import CallTables
from agentflow.objects.copying import NEVER_COPIED
from agentflow.objects.shared_memory import MANY_READERS
from agentflow.objects.sizes import size_bytes


class SharedArguments:
    """Compares the arguments of a call with those of other calls. Any thread may use it: a race only changes advice."""

    def __init__(self, tables: CallTables) -> None:
        self._tables = tables
        self._previous_flow: Callable[[], Workflow | None] = lambda: None
        """A weak reference to the latest workflow of one call that was asked about."""

    def is_shared(self, order: Order) -> bool:
        """Return whether the bulk of what an order receives also goes to other tasks."""
        from agentflow.execution.submission.dask_tasks import DaskCall

        try:
            table = self._tables.get(order)
        except AgentflowError:  # the run was released meanwhile
            return False
        if DaskCall in map(type, _parts_of(table.calls[order.call])):
            return False  # Dask chose the arguments, so advice would not help the user
        is_item = order.kind is not TaskKind.CALL
        inputs = table.taken_by(order.call, is_item=is_item)
        if inputs:
            return all(table.count_readers(source) > MANY_READERS for source in inputs.values())
        if is_item:  # all items of a dynamic map have the same call, and so any mutable argument
            return order.call in table.lent
        return self._shares_largest_part(table, order.call)

    def _shares_largest_part(self, table: CallTable, position: int) -> bool:
        """Return whether the largest mutable part of a call also belongs to a call that was submitted next to it."""
        parts = _parts_of(table.calls[position])
        mutable = [index for index, part in enumerate(parts) if type(part) not in NEVER_COPIED]
        if not mutable:
            return False
        largest = mutable[0]
        if len(mutable) > 1:
            largest = max(mutable, key=lambda index: size_bytes(parts[index]))
        adjacent = (position - 1, position + 1)
        neighbors = [table.calls[other] for other in adjacent if 0 <= other < len(table.calls)]
        if not neighbors and isinstance(table.about, tuple):
            # In a loop of submissions each run has its own snapshot. Only the workflows have the user's objects.
            flow = table.about[0]
            previous = self._previous_flow()
            self._previous_flow = weakref.ref(flow)
            if previous is None or previous is flow:
                return False
            submitted = list(flow.calls.values())
            if len(submitted) != 1:
                return False
            parts = _parts_of(submitted[0])
            neighbors = list(previous.calls.values())
        if largest >= len(parts):
            return False
        return any(parts[largest] is part for neighbor in neighbors for part in _parts_of(neighbor))


def _parts_of(call: Call | None) -> list[Any]:
    """Return the function and the arguments of a call."""
    return [] if call is None else [call.fn, *call.args, *call.kwargs.values()]
