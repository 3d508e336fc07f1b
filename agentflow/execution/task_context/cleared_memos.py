"""Repeats in a worker's process the calls of `release()` and `cache_clear()` that the program made before it submitted a run."""

from __future__ import annotations

import threading
from collections.abc import Iterable
from typing import Final

from agentflow._util.system.forks import free_in_children
from agentflow.execution.reach.remembered import memos_named
from agentflow.execution.task_context.once_per_process import drop_values
from agentflow.introspection.memoized import MEMOIZED
from agentflow.serialization.memo_tokens import Cleared, cleared_here

_repeated: Final[set[bytes]] = set()
"""The tokens of those that this process has repeated. `_lock` guards it, so that no call begins before that is done."""

_lock: Final = free_in_children(threading.RLock())


def repeat_clearing(calls: Iterable[Cleared]) -> None:
    """Repeat those that are new to this process."""
    with _lock:
        for each in calls:
            # A worker of Dask may be a thread of the program itself.
            if each.token in _repeated or each in cleared_here():
                continue
            _repeated.add(each.token)
            if each.is_loader:
                drop_values(each.name)
            else:
                for memo in memos_named(*each.name):
                    MEMOIZED.cache_clear(memo)
