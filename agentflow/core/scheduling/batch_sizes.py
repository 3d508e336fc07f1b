"""Reads and checks `batch_size=`, the option of a map whose function takes a list of items.

Such a map has one task for each item, like any other. Its workflow records only the size, and the masters choose the tasks
that share a call; see `core.control.joint_batches`.

Programs passed this keyword to their functions before it was an option. So it is not among the `OPTIONS` of every task,
and a function that can take it gets it without a warning.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from agentflow._util.numeric import whole
from agentflow.core.scheduling.check_settings import refuse
from agentflow.core.scheduling.handles import WorkflowLike, item_ids
from agentflow.core.scheduling.tasks import Option, goes_to_function
from agentflow.errors import InvalidConfig
from agentflow.ids import TaskId

BATCH_SIZE: Final = "batch_size"

MAX_BATCH_SIZE: Final = 100_000


def is_option(fn: Any, words: Mapping[str, Any]) -> bool:
    """Return whether the keywords of a map have a `batch_size=` that is not an argument of its function.

    Examples
    --------
    >>> def encode(texts, batch_size=8): ...
    >>> [is_option(encode, {"batch_size": size}) for size in (32, Option(32))], is_option(len, {"batch_size": 32})
    ([False, True], True)
    """
    if BATCH_SIZE not in words:
        return False
    return type(words[BATCH_SIZE]) is Option or not goes_to_function(fn, BATCH_SIZE, words.get("kwargs"))


def batch_size_of(fn: Any, words: Mapping[str, Any]) -> int | None:
    """Return the valid size that the keywords of a map ask for, or None if its function takes single items."""
    if not is_option(fn, words):
        return None
    given = words[BATCH_SIZE]
    size = given.value if type(given) is Option else given
    return None if size is None else checked_size(size)


def checked_size(size: Any) -> int:
    """Validate the value of `batch_size=`."""
    count = whole(size)
    if count is None or not 1 <= count <= MAX_BATCH_SIZE:
        refuse(
            BATCH_SIZE,
            size,
            f"must be a whole number from 1 to {MAX_BATCH_SIZE:,}: the most items in one call",
        )
    return count


def seed_refusal() -> InvalidConfig:
    """Return the error for a map that has `task_seed=` too."""
    return InvalidConfig(
        "task_seed= gives each item its own random numbers, but with batch_size= several items share a call; leave one "
        "of them out, or pass a seed with each item",
        field=BATCH_SIZE,
    )


def batch_sizes_in(flow: WorkflowLike) -> Mapping[TaskId, int]:
    """Return the `batch_size=` of each map that has one."""
    return flow._batch_sizes


def tasks_with_batch_size(flow: WorkflowLike) -> set[TaskId]:
    """Return the ids under which `flow.calls` has the calls of those maps."""
    tasks = set[TaskId]()
    for stem in flow._batch_sizes:
        handle = flow.maps[stem]
        tasks.update(item_ids(handle) if handle.static else [stem])
    return tasks
