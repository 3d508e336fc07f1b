"""Measures the CPU and memory that workers use, on request."""

from __future__ import annotations

import contextlib
import glob
import os
import threading
import time
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from typing import Annotated, Final, NamedTuple

import msgspec

from agentflow._util.system.forks import free_in_children
from agentflow.executors import ProcessRunner, Runner, ThreadRunner
from agentflow.ids import NodeId

SAMPLE_SECS: Final = 0.25
"""The shortest interval over which CPU use is averaged. The system counts it in steps of 10 ms."""

STALE_SECS: Final = 3.0
"""The longest such interval. An older sample says little about the present."""


class Usage(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What a worker is using.

    Attributes
    ----------
    cpu_percent : float or None
        Its CPU use since the previous sample; 100 is one core.
    memory_bytes : int
        The resident memory of its processes.
    shares_memory : bool
        Whether that is the memory of the program's own process, which holds other workers too.
    is_first : bool
        Whether `cpu_percent` is missing only because there was no recent sample.
    """

    cpu_percent: Annotated[float, msgspec.Meta(ge=0, le=1e9)] | None
    memory_bytes: Annotated[int, msgspec.Meta(ge=0, le=1 << 62)]
    shares_memory: bool = False
    is_first: bool = False


class Sample(NamedTuple):
    """The CPU seconds so far of each of a worker's threads or processes, if known, and its memory."""

    cpu_secs: Mapping[Hashable, float] | None
    memory_bytes: int
    shares_memory: bool = False


class UsageMeter:
    """Turns successive samples into rates. It is thread-safe.

    Parameters
    ----------
    sample : callable
        Returns a sample of each worker that can be measured.
    clock : callable
        Returns the real time in seconds.

    Attributes
    ----------
    latest : dict
        The usage of each worker as of the last refresh.
    """

    def __init__(
        self, sample: Callable[[], Mapping[NodeId, Sample]], clock: Callable[[], float] = time.monotonic
    ) -> None:
        self.latest: dict[NodeId, Usage] = {}
        self._sample = sample
        self._clock = clock
        self._samples: Mapping[NodeId, Sample] = {}
        self._sampled_at = -STALE_SECS
        self._lock = free_in_children(threading.Lock())

    def refresh(self) -> None:
        """Take new samples, unless the last ones are recent. Do not call it on the event loop."""
        with self._lock:
            if self._clock() - self._sampled_at < SAMPLE_SECS:
                return
            samples, now = self._sample(), self._clock()
            span = now - self._sampled_at
            before = self._samples if span < STALE_SECS else {}
            # A process of the pool may have served another worker then.
            known = {key: secs for each in before.values() for key, secs in (each.cpu_secs or {}).items()}
            self.latest = {
                worker: _usage(before.get(worker), known, each, span) for worker, each in samples.items()
            }
            self._samples, self._sampled_at = samples, now


def _usage(before: Sample | None, known: Mapping[Hashable, float], now: Sample, span_secs: float) -> Usage:
    if now.cpu_secs is None or before is None or before.cpu_secs is None:
        return Usage(None, now.memory_bytes, now.shares_memory, is_first=now.cpu_secs is not None)
    # A thread or process that is new has used all its time since the previous sample.
    used = sum(
        max(0.0, secs - before.cpu_secs.get(key, known.get(key, 0.0))) for key, secs in now.cpu_secs.items()
    )
    return Usage(round(100 * used / span_secs, 1), now.memory_bytes, now.shares_memory)


def sample_runner(runner: Runner, pool_pids: Iterable[int] = ()) -> Sample | None:
    """Sample a worker in this process. Return None for the user's executors, whose resources are unknown."""
    if isinstance(runner, ProcessRunner):
        return sample_processes(runner.pids())
    if not isinstance(runner, ThreadRunner):
        return None
    own, pool = sample_threads(runner.cpu_times()), sample_processes(pool_pids)
    return own._replace(cpu_secs=own.cpu_secs and {**own.cpu_secs, **(pool.cpu_secs or {})})


def sample_threads(cpu_secs: Mapping[str, float] | None) -> Sample:
    """Return the sample of a worker whose threads, in this process, have used these CPU times."""
    import psutil

    times: dict[Hashable, float] | None = None if cpu_secs is None else dict(cpu_secs.items())
    return Sample(times, psutil.Process().memory_info().rss, shares_memory=True)


def sample_processes(pids: Iterable[int]) -> Sample:
    """Sample some processes together with their descendants."""
    import psutil

    cpu_secs: dict[Hashable, float] = {}
    memory_bytes = 0
    for pid in _with_descendants(pids):
        with contextlib.suppress(psutil.Error):  # it has exited, or belongs to another user
            process = psutil.Process(pid)
            times = process.cpu_times()
            cpu_secs[pid] = times.user + times.system
            memory_bytes += process.memory_info().rss
    return Sample(cpu_secs, memory_bytes)


def _with_descendants(pids: Iterable[int]) -> Iterator[int]:
    waiting = list(pids)
    while waiting:
        pid = waiting.pop()
        yield pid
        waiting += _children(pid)


def _children(pid: int) -> list[int]:
    import psutil

    found: list[int] = []
    if not os.path.exists("/proc/thread-self/children"):
        with contextlib.suppress(psutil.Error):  # it has exited
            found = [each.pid for each in psutil.Process(pid).children()]
        return found
    # Linux lists them by thread. psutil would read every process of the machine.
    for path in glob.glob(f"/proc/{pid}/task/*/children"):
        with contextlib.suppress(OSError), open(path, "rb") as file:  # the thread has exited
            found += map(int, file.read().split())
    return found
