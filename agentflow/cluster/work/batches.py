"""A function called with many items in one task: `cluster.map(f, items, chunksize=100)`.

Law: the results are those of one call an item, in the order of the items.
"""

from __future__ import annotations

import contextlib
import inspect
import itertools
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.map_items import items_of
from agentflow.core.scheduling.task_options import name_of
from agentflow.errors import InvalidConfig
from agentflow.late_annotations import signature_of
from agentflow.numeric import whole

__all__ = ["InBatches", "joined", "map_in_batches"]

SHOWN_CHARS = 200


class InBatches:
    """Calls a function with each item of a list."""

    def __init__(self, fn: Callable[..., Any]) -> None:
        if inspect.iscoroutinefunction(getattr(fn, "fn", fn)):  # `Spread` has the function as `fn`
            raise InvalidConfig(
                f"{name_of(fn)} is a coroutine function, and chunksize= calls functions", field="chunksize"
            )
        self.fn = fn
        self.__name__ = name_of(fn)
        with contextlib.suppress(TypeError, ValueError):
            self.__signature__ = signature_of(fn)  # so that its parameters are not taken for options

    def __call__(self, items: Sequence[Any], **kwargs: Any) -> list[Any]:
        """Call the function; an exception says with which item."""
        found = []
        for item in items:
            try:
                found.append(self.fn(item, **kwargs))
            except Exception as error:
                error.add_note(
                    f"It was called with {repr(item)[:SHOWN_CHARS]}, item {len(found)} of its batch."
                )
                raise
        return found


def joined(batches: Iterable[Iterable[Any]]) -> list[Any]:
    """Put the results of batches into one list."""
    return list(itertools.chain.from_iterable(batches))


def map_in_batches(
    flow: Workflow, fn: Callable[..., Any], items: Any, size: Any, options: dict[str, Any]
) -> None:
    """Add a task for each so many items, and one that puts their results together."""
    count = whole(size)
    if count is None or count < 1:
        raise InvalidConfig(
            f"chunksize must be a number of items, 1 or more, not {size!r}", field="chunksize"
        )
    if isinstance(items, str | bytes) or not isinstance(items, Iterable):
        raise InvalidConfig(f"chunksize= divides a list or a range, not {items!r}", field="chunksize")
    items = items_of(items, count)
    parts = flow.map(InBatches(fn), [items[at : at + count] for at in range(0, len(items), count)], **options)
    flow.add(joined, parts, id=f"{parts.id}/all")
