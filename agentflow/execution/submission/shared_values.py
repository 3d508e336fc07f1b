"""Opens the store of a cluster whose nodes are separate processes, where everything is pickled.

A value that cannot be pickled is rejected when it is stored, with an error that names it. For a workflow,
this happens before it is submitted.
"""

from __future__ import annotations

import functools
import os
from collections.abc import Callable
from typing import Any, Final

from agentflow.core.task_ids import ParsedId
from agentflow.execution.submission.compile import CallTable
from agentflow.objects.files import RemoteFiles
from agentflow.objects.shared_files import SharedFiles
from agentflow.serialization.exceptions import reduce_stored
from agentflow.serialization.packing import CREATE_IN_TASK, pack
from agentflow.serialization.pickling import (
    BufferCallback,
    is_picklable,
    with_class_versions,
    with_exception_reducer,
)

_ADVICE: Final = f"{CREATE_IN_TASK}, or use a Cluster without home=, whose tasks run in your own process"


def shared_values(
    folder: str | os.PathLike[str], *, is_replaced: Callable[[], bool] = lambda: False, is_known: bool = False
) -> SharedFiles:
    """Open the folder in which a cluster's processes store functions, arguments, results and errors."""
    return SharedFiles(folder, dumps=_dumps, is_replaced=is_replaced, is_known=is_known)


def remote_values(url: str, *, waits: bool = False) -> RemoteFiles:
    """Open the store that a cluster's machines share, under an fsspec URL."""
    return RemoteFiles(url, dumps=_dumps, waits=waits)


def _dumps(value: Any, /, *, buffer_callback: BufferCallback) -> bytes:
    """Pickle a value, or raise `Unpicklable` with the path to the part that fails."""
    pickled = functools.partial(pack, value, "the result", advice=_ADVICE, buffer_callback=buffer_callback)
    with with_exception_reducer(reduce_stored):
        if not isinstance(value, CallTable):
            return pickled()
        try:
            with with_class_versions():
                return pickled()
        except Exception:
            _check_tasks(value)
            raise


def _check_tasks(table: CallTable) -> None:
    """Raise `Unpicklable` for the first task, or column of `Cluster.apply`, that cannot be pickled."""
    for name, at in table.position.items():
        task, call, wanted = ParsedId(name).without_expander, table.calls[at], table.retry_on.get(at)
        if call is not None:
            alone = CallTable([call], {task: 0}, {}, {}, {})
            if not is_picklable(alone):
                pack(functools.partial(call.fn, *call.args, **call.kwargs), f"task {task!r}", advice=_ADVICE)
        if wanted is not None:
            pack(wanted, f"retry_on= of task {task!r}", advice=_ADVICE)
    for rows in table.about[0].rows.values() if isinstance(table.about, tuple) else ():
        for column, values in rows.items():
            pack(
                values.tolist(),
                f"the column {column!r}",
                advice="drop it from the rows, which are stored with the run",
            )
