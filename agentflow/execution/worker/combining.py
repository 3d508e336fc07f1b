"""Executes the orders that call no function of the user's, but rearrange stored results.

- `EXPAND` lists the items of a dynamic map, which is a map over the result of another task.
- `GATHER` collects the results of a map's items into a list.
- `JOIN` gives a task that has returned a workflow the result of that workflow.

Their results are `Part`s: stored values, which are stored again without a copy, or values that stay on Dask or Ray.
`CallRunner.prepare` has them executed as attempts, like any call.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Iterator
from operator import itemgetter
from typing import Any

from agentflow.core.control.commands import TaskKind
from agentflow.core.nodes.messages import Order
from agentflow.core.scheduling.map_items import is_stored, items_of
from agentflow.errors import ObjectLost
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.worker.cached_results import is_cached
from agentflow.execution.worker.call_arguments import ArgumentBinder, InputsLost, inputs_lost
from agentflow.execution.worker.completions import Unstored
from agentflow.ids import AttemptId, TaskId
from agentflow.objects.engine_values import Part, joined
from agentflow.objects.lending import StoredValue, combine
from agentflow.serialization.sent_classes import reading_inputs


def combine_results(binder: ArgumentBinder, order: Order, table: CallTable) -> Any:
    """Execute such an order on the results in the binder's store, and return its result."""
    with reading_inputs(table.classes):
        match order.kind:
            case TaskKind.EXPAND:
                return _expand(binder, order, table)
            case TaskKind.GATHER:
                return _gather(binder, order)
            case TaskKind.JOIN:
                return _join(binder, order, table)
            case TaskKind.OPTIONAL_GATHER:
                try:
                    return _gather(binder, order)
                except InputsLost:
                    return Unstored(0)  # no task reads this list, so its items are not recomputed
    assert order.kind is TaskKind.STREAMED_EXPAND, "no worker sees other kinds"
    return None


def _expand(binder: ArgumentBinder, order: Order, table: CallTable) -> Part:
    """Return the items of the result that a dynamic map goes over."""
    call = table.calls[order.call]
    assert call is not None, "an expander has the call of its map"
    name = call.args[0].id
    position = table.position[name]
    attempt = dict(order.inputs).get(position)
    if attempt is None:
        source = _Outcomes(binder, order, table, _value).of(name, position)
        assert isinstance(source, StoredValue), "`_value` has fetched every part"
    else:
        part = _part(binder, order, position, attempt)
        if isinstance(part, StoredValue):
            source = part
        elif part.length is not None:  # each item can be read from the engine
            return part
        else:
            source = _value(binder, order, position, attempt)
    # Iterating exhausts an iterator and may modify another object, which other tasks may also read. Use a
    # copy then.
    is_unaffected = is_stored(source.value) and not isinstance(source.value, Iterator)
    return combine([source], lambda _: items_of(source.value if is_unaffected else source.lend()))


def _gather(binder: ArgumentBinder, order: Order) -> Part:
    """Return the list of the results of a map's items, in their order."""
    made_by = dict(order.inputs[1:])  # the first input is the list of the items
    return joined([_part(binder, order, task, made_by[task]) for task in sorted(made_by)], list)


def _join(binder: ArgumentBinder, order: Order, table: CallTable) -> Part:
    """Return the result of a workflow that a task returned: that of its only final task, or a dict by name."""
    outcomes = _Outcomes(binder, order, table, _part)

    def value_of(name: TaskId) -> Part:
        return outcomes.of(name, table.position[name])

    # A final map has a list of tasks.
    ends = [
        joined(map(value_of, end), list) if isinstance(end, list) else value_of(end)
        for end in table.ends.values()
    ]
    if len(ends) == 1:
        (end,) = ends
        # A value that was read from a file or the cache is for one reader. `combine` gives each reader a copy.
        return combine([end], itemgetter(0)) if isinstance(end, StoredValue) else end
    names = list(table.ends)
    return joined(ends, lambda values: dict(zip(names, values, strict=True)) or None)


class _Outcomes:
    """Reads the results of an order's dependencies with `read`, or else their stand-ins. The order's thread owns it."""

    def __init__(
        self,
        binder: ArgumentBinder,
        order: Order,
        table: CallTable,
        read: Callable[[ArgumentBinder, Order, int, AttemptId], Part],
    ) -> None:
        self._made_by = dict(order.inputs)
        self._read = functools.partial(read, binder, order)
        self._stand_ins = binder.stand_ins(order, table)

    def of(self, name: TaskId, position: int) -> Part:
        if position in self._made_by:
            return self._read(position, self._made_by[position])
        if items := self._stand_ins.items_of(name, position):
            return joined([self.of(*item) for item in items], list)
        return StoredValue(self._stand_ins.of(name, position))


def _part(binder: ArgumentBinder, order: Order, task: int, attempt: AttemptId) -> Part:
    """Return a result that will be stored again under another key. One that is on an engine stays there."""
    on_engine = binder.objects.on_engine(("value", attempt))
    if on_engine is None or on_engine.is_lost:
        return _value(binder, order, task, attempt)
    return on_engine


def _value(binder: ArgumentBinder, order: Order, task: int, attempt: AttemptId) -> StoredValue:
    try:
        kept = binder.objects.kept(("value", attempt))
        return binder.loader.load(kept.value, attempt) if is_cached(kept.value) else kept
    except ObjectLost:
        raise inputs_lost(binder.objects, order, task) from None
