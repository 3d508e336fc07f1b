"""The executors that `Cluster.as_executor` has returned, for which the end of a cluster or of the program waits."""

from __future__ import annotations

import threading
import weakref
from typing import TYPE_CHECKING, Final

from agentflow._util.system.forks import free_in_children, in_children

if TYPE_CHECKING:
    from agentflow.cluster.integrations.as_executor import ClusterExecutor
    from agentflow.cluster.runs.run_manager import RunManager
    from agentflow.cluster.runs.run_progress import RunProgress

_executors: weakref.WeakSet[ClusterExecutor] = weakref.WeakSet()
_executors_lock: Final = free_in_children(threading.RLock())
"""Other threads may create executors while the main thread lists them at exit."""
exiting: Final = threading.Event()
"""Set when the program ends."""

in_children(_executors.clear)


def register(executor: ClusterExecutor) -> None:
    """Add an executor, until it is deleted."""
    with _executors_lock:
        _executors.add(executor)


def count_unfinished(runs: RunManager) -> int:
    """Return the number of unfinished calls in all executors of a cluster."""
    return sum(each._count_unfinished() for each in _executors_of(runs))


def has_calls(runs: RunManager) -> bool:
    """Return whether an executor of a cluster is still at work, if only on the callbacks of its last future."""
    threads = [each._wake() for each in _executors_of(runs)]
    return any(thread is not None and thread is not threading.current_thread() for thread in threads)


def unfinished_runs(runs: RunManager) -> list[RunProgress]:
    """Return the runs that the executors of a cluster are waiting for."""
    return [run for each in _executors_of(runs) for run in each._feeder.unfinished_runs()]


def _executors_of(runs: RunManager) -> list[ClusterExecutor]:
    return [each for each in _all_executors() if each._runs is runs]


def _all_executors() -> list[ClusterExecutor]:
    with _executors_lock:
        return list(_executors)


def finish_executors() -> None:
    """Wait for the calls of all executors, because the program ends. As with the standard ones, an exception does not prevent that."""
    exiting.set()
    # A call or a callback may submit more work to another executor.
    while threads := [thread for each in _all_executors() if (thread := each._wake()) and thread.is_alive()]:
        for thread in threads:
            thread.join()
