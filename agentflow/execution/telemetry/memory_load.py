"""Measures the memory load of workers that run their tasks in processes of their own.

Invariant: a load is reported only after it has moved by a whole `STEP`, because each report becomes a log entry.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from agentflow._util.system import cgroups
from agentflow.core.nodes.worker import MemoryMeasured
from agentflow.execution.telemetry.usage import sample_processes
from agentflow.ids import NodeId

POLL_SECS: Final = 2.0
STEP: Final = 0.01


@dataclass
class _Watched:
    pids: Callable[[], Iterable[int]]
    load: float = 0.0


class MemoryReporter:
    """Tells workers their memory load. It measures in a thread, since system calls are slow while tasks hold the GIL.

    The loop adds and removes workers, and the thread owns their loads.

    Parameters
    ----------
    tell : callable
        Passes a measurement to a worker.
    """

    def __init__(self, tell: Callable[[NodeId, MemoryMeasured], None]) -> None:
        self._tell = tell
        self._workers: dict[NodeId, _Watched] = {}
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._poll, name="agentflow-memory", daemon=True)

    def watch(self, worker: NodeId, pids: Callable[[], Iterable[int]]) -> None:
        """Follow the processes of a worker that has just started, and their descendants."""
        self._workers[worker] = _Watched(pids)
        if self._thread.ident is None and not self._closed.is_set():
            self._thread.start()

    def forget(self, worker: NodeId) -> None:
        """Stop following a worker, if it is followed."""
        self._workers.pop(worker, None)

    def close(self) -> None:
        """Stop measuring."""
        self._closed.set()
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join()

    def _poll(self) -> None:
        while not self._closed.wait(POLL_SECS):
            available = _available_bytes()
            for worker, watched in self._workers.copy().items():
                load = next_load(watched.load, sample_processes(watched.pids()).memory_bytes, available)
                if load != watched.load:
                    watched.load = load
                    self._tell(worker, MemoryMeasured(load))


def next_load(reported: float, used_bytes: int, available_bytes: int) -> float:
    """Return the load to report: the share that a worker uses of all the memory that it could have.

    Examples
    --------
    >>> next_load(0.0, 254, 746), next_load(0.25, 258, 742), next_load(0.25, 254, 0)
    (0.25, 0.25, 1.0)
    """
    load = used_bytes / max(used_bytes + available_bytes, 1)
    return round(load, 2) if abs(load - reported) >= STEP else reported


def _available_bytes() -> int:
    import psutil

    in_groups = [limit - cgroups.used_bytes(group) for group, limit in cgroups.memory_limits().items()]
    return max(0, min([psutil.virtual_memory().available, *in_groups]))
