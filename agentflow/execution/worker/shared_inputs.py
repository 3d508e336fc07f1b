"""Finds the random generators in a result that several calls receive; see `task_context.call_streams`.

Only the worker has the result, so it does for inputs what `submission.shared_generators` does for arguments.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Hashable, Mapping
from typing import Final

from agentflow._util.system.forks import free_in_children
from agentflow.core.nodes.messages import Order
from agentflow.core.task_ids import ParsedId
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.submission.shared_generators import Readers, heir_among, takers_of
from agentflow.execution.task_context.call_streams import DrawShare, Place, fresh_use
from agentflow.ids import AttemptId
from agentflow.introspection.own_generators import generators_in, state_digest
from agentflow.objects.bulk_copies import CopyLayout
from agentflow.objects.lending import StoredValue

REMEMBERED_INPUTS: Final = 1024

_counting: Final = free_in_children(threading.Lock())
"""All threads of a worker need the readers of a new run at once."""

_shares_in_process: Final[dict[Hashable, Mapping[bytes, DrawShare]]] = {}
"""Takes the place of `CallTable.input_shares` in a process, which gets a new table with each batch."""


def shared_results(table: CallTable) -> Mapping[int, Readers]:
    """Return the readers of the results that several calls receive, by the positions of their tasks."""
    if table.readers is None:
        with _counting:
            if table.readers is None:
                table.readers = _find_readers(table)
    return table.readers


def _find_readers(table: CallTable) -> dict[int, Readers]:
    draws = table.settings.shared_draws
    if draws is not None and draws.is_off:
        return {}
    first: dict[int, int] = {}
    counts: Counter[int] = Counter()
    for task, position in table.position.items():
        call = table.calls[position]
        if call is not None and call.has_handles:
            takers = takers_of(call, position, task)
            for source in table.taken_by(position, is_item=ParsedId(task).is_expander).values():
                first.setdefault(source, position)
                counts[source] += 2 if takers[0].is_open else len(takers)
    earlier = {} if draws is None else draws.sources
    found = {}
    for source, count in counts.items():
        if count > 1 or source in earlier:
            call = table.calls[first[source]]
            assert call is not None, "it has handles"
            taker = (
                None if source in earlier else takers_of(call, first[source], table.name_at(first[source]))[0]
            )
            found[source] = Readers(taker, count, earlier.get(source, 0) + _salt_of(table))
    return found


def _salt_of(table: CallTable) -> int:
    return fresh_use() if table.cache is not None and table.settings.seeds is None else 0


def shares_in_input(
    table: CallTable, order: Order, source: int, attempt: AttemptId, kept: StoredValue, *, is_item: bool
) -> Mapping[bytes, DrawShare]:
    """Return the generators that an order has in common with others, in a result or in the list that it has an item of."""
    readers = None if is_item else shared_results(table).get(source)
    if readers is None and not is_item:
        return {}
    known = _shares_in_process if table.is_copy else table.input_shares
    key = order.submission, attempt, source, is_item
    if (shares := known.get(key)) is None:
        if len(known) >= REMEMBERED_INPUTS:
            known.clear()
        shares = known[key] = _find_shares(kept, readers, _salt_of(table))
    return shares


def _find_shares(kept: StoredValue, readers: Readers | None, salt: int) -> dict[bytes, DrawShare]:
    # Plain data has no generator. A pinned object is not copied, so the calls share its generator already.
    skip = {at for at, (_, copier) in (kept.hints or {}).items() if isinstance(copier, CopyLayout)}
    skip.update(kept.pinned or ())
    generators = generators_in(kept.value, skip)
    if readers is not None:
        return {
            state_digest(each): _share(readers, at, len(generators)) for at, each in enumerate(generators)
        }
    items = kept.value if generators else ()
    counts = Counter(id(each) for item in items for each in generators_in(item, skip))
    return {state_digest(each): DrawShare(salt) for each in generators if counts[id(each)] > 1}


def _share(readers: Readers, index: int, count: int) -> DrawShare:
    first = readers.first
    if first is None:
        return DrawShare(readers.use)
    # The items of a map are consecutive. If they are not, another call is the heir, which does no harm.
    heir = heir_among(first, readers.count, index, count, lambda: Place(first.place.call + index))
    return DrawShare(readers.use, heir)
