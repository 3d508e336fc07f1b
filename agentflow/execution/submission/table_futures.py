"""Replaces the futures in a run's table of calls by `FutureArgument`, and finds those of a call."""

from __future__ import annotations

import functools
import pickle
import sys
from collections.abc import Sequence
from typing import Any

import msgspec

from agentflow._util.live_handles import future_types
from agentflow.core.nodes.messages import Order
from agentflow.core.scheduling import Call, substitute
from agentflow.core.scheduling.argument_search import ArgumentSearch
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.handles import arguments_of
from agentflow.core.values.value_copies import library_of
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.submission.future_arguments import FutureArgument
from agentflow.serialization.pickling import REDUCERS_BY_TYPE


def mark_futures(table: CallTable) -> None:
    """Replace the futures in the arguments of a table that has not been stored yet."""
    kinds, calls = future_types(), table.calls
    search, table.with_futures = ArgumentSearch(kinds), set()
    REDUCERS_BY_TYPE.update({kind: _reduce_reference for kind in kinds if library_of(kind) == "ray"})
    if type(calls) is CallColumns:
        arguments = [*arguments_of([calls.shared]), *calls.columns]
    else:
        arguments = arguments_of(filter(None, calls))
    if not search.find(arguments):
        return
    mark = functools.cache(FutureArgument)
    marked: dict[int, Any] = {}  # by `id`, since many calls may share one list of futures

    def replace(value: Any) -> Any:
        if id(value) not in marked:
            marked[id(value)] = substitute(value, mark, kinds) if search.find(value) else value
        return marked[id(value)]

    new, lent = list(calls), dict(table.lent)
    for at, call in enumerate(new):
        if call is not None and any(replace(each) is not each for each in arguments_of([call])):
            args, kwargs = map(replace, call.args), map(replace, call.kwargs.values())
            new[at] = msgspec.structs.replace(
                call, args=tuple(args), kwargs=dict(zip(call.kwargs, kwargs, strict=True))
            )
            table.with_futures.add(at)
            lent.setdefault(at, {})  # the value may be mutable, so each call needs a copy
    table.calls, table.lent = new, lent


def _reduce_reference(reference: Any) -> tuple[Any, ...]:
    """Reduce an `ObjectRef` that stays one. Only Ray's pickler records its owner, without which `ray.get` hangs."""
    return pickle.loads, (sys.modules["ray"].cloudpickle.dumps(reference),)


def checked_futures(table: CallTable, at: int) -> list[FutureArgument]:
    """Return the futures among the arguments of a call. Raise if one is known to have no value."""
    futures = _futures_of(table, at)
    for each in futures:
        each.check()
    return futures


def count_sharing(table: CallTable, futures: list[FutureArgument], orders: Sequence[Order]) -> int:
    """Return the number of leading orders whose calls have no futures but these."""
    known = set(futures)
    others = (at for at, each in enumerate(orders) if not known.issuperset(_futures_of(table, each.call)))
    return next(others, len(orders)) if table.with_futures else len(orders)


def _futures_of(table: CallTable, at: int) -> list[FutureArgument]:
    if at not in (table.with_futures or ()) or (call := table.calls[at]) is None:
        return []
    found = ArgumentSearch((FutureArgument,)).find(arguments_of([call]))
    return list(dict.fromkeys(future for future, _ in found))


def with_values(call: Call) -> Call:
    """Return a call with the fetched values of its futures. The caller must not modify them."""
    args, kwargs = substitute((call.args, call.kwargs), FutureArgument.fetch, (FutureArgument,))
    return msgspec.structs.replace(call, args=args, kwargs=kwargs)
