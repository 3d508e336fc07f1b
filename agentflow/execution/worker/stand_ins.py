"""Makes what a task receives in place of a result that does not exist.

That is an exception if the dependency has `return_exceptions=True`, the list of its items' outcomes if it is a dynamic map
that has items, and otherwise a `Missing`. A result that was lost has no stand-in; see `call_arguments`.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import TypeAlias

from agentflow.core.control.commands import ErrorReport
from agentflow.core.nodes.messages import Order
from agentflow.core.task_ids import item_id
from agentflow.errors import ObjectLost, TaskFailed, TaskSkipped
from agentflow.execution.worker.failures import Raised, error_from_report
from agentflow.ids import AttemptId, TaskId
from agentflow.objects.base import Key
from agentflow.objects.lending import StoredValue
from agentflow.serialization.exceptions import copy_exception

MakeMissing: TypeAlias = Callable[[TaskId, int | None], object]
"""Returns the `Missing` for the dependency with this id and state. One that has not settled may have no state."""


class StandIns:
    """The stand-ins of one order, whose thread owns it. `read` returns an object of the store."""

    def __init__(self, order: Order, read: Callable[[Key], StoredValue], make_missing: MakeMissing) -> None:
        self._order = order
        self._read = read
        self._make_missing = make_missing

    @functools.cached_property
    def _states(self) -> dict[int, int]:
        return dict(self._order.missing)

    @functools.cached_property
    def _errors(self) -> dict[int, tuple[AttemptId, ErrorReport]]:
        return {position: (attempt, report) for position, attempt, report in self._order.errors}

    def items_of(self, name: TaskId, position: int) -> list[tuple[TaskId, int]]:
        """Return the id and position of each item that stands in for a map's list; none for any other dependency."""
        items = dict(self._order.partial_maps).get(position, ())
        return [(item_id(name, index), item) for index, item in enumerate(items)]

    def of(self, name: TaskId, position: int) -> object:
        """Return a `Missing` or an exception."""
        if position not in self._errors:
            return self._make_missing(name, self._states.get(position))
        attempt, report = self._errors[position]
        try:
            raised: Raised = self._read(("error", attempt)).value
        except ObjectLost:  # the function has raised nothing, as after a timeout, or the file is damaged
            return _error_from(name, report)
        # A task that raises it would otherwise change the stored one.
        return copy_exception(raised.error).with_traceback(raised.trace)


def _error_from(name: TaskId, report: ErrorReport) -> BaseException:
    if report.type == TaskSkipped.__name__:
        why = f": {report.message}" if report.message else ""
        return TaskSkipped(f"{name!r} was skipped{why}", task=name, root=None)
    return error_from_report(report) or TaskFailed(
        f"{name!r} failed: {report.type}: {report.message}", task=name
    )
