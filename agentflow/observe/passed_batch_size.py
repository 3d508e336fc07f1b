"""Finds a map that passed `batch_size=` on to its function, where the user may have meant the option of the map.

That is correct for a function that trains a model, so it gets no warning, and `explain()` and the map's errors word it as a
condition.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

from msgspec.structs import replace

from agentflow._util.numeric import whole
from agentflow.core.scheduling import Call, Workflow
from agentflow.core.scheduling.batch_sizes import BATCH_SIZE, batch_sizes_in
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.scheduling.workflow import calls_in
from agentflow.core.task_ids import ParsedId, item_id
from agentflow.execution.reach.wrappers import Wrapper
from agentflow.ids import TaskId
from agentflow.introspection.lookup import is_a


def passed_batch_size(flow: Workflow, ids: Sequence[TaskId], stems: Iterable[TaskId]) -> str:
    """Return two sentences on the first such map among the `stems` of a run with these tasks, or an empty string."""
    for stem, call in _first_calls(flow, stems):
        size = whole(call.kwargs.get(BATCH_SIZE))
        # Without a positional item it is the row of a table or a grid, and the size may be one of its columns.
        if size is None or size < 2 or not call.args or stem in batch_sizes_in(flow):
            continue
        rows = (task for task in ids if ParsedId(task).is_in_map(stem))
        if _may_be_rows(call, len(list(islice(rows, size + 1))), size):
            return (
                f"batch_size={size} was passed on to {name_of(call.fn)}, and each call had one item. If it can take "
                f"a list of items, batch_size=af.Option({size}) calls it with {size} at once."
            )
    return ""


def _first_calls(flow: Workflow, stems: Iterable[TaskId]) -> Iterator[tuple[TaskId, Call]]:
    """Yield the id and the first call of each map. The only column of a table is given as a positional item."""
    calls = calls_in(flow)
    for stem in filter(flow.maps.__contains__, stems):
        handle = flow.maps[stem]
        if type(calls) is not CallColumns:
            if call := flow.calls.get(item_id(stem, 0) if handle.static else stem):
                yield stem, call
        elif len(calls) and len(handle) and len(calls.columns) == 1:
            yield stem, replace(calls.shared, args=(calls.columns[0][0],))


def _may_be_rows(call: Call, count: int, size: int) -> bool:
    """Return whether the items of a map look like rows, and not like batches or the settings of a few experiments."""
    item = call.args[0]
    # `apply` packs the cells of a row, or a group and its key, into a tuple.
    parts = item if isinstance(call.fn, Wrapper) and isinstance(item, tuple) else (item,)
    is_batch = any(isinstance(each, list | tuple) or is_a(each, "pandas", "DataFrame") for each in parts)
    return not is_batch and count > (1 if isinstance(item, str) else size)
