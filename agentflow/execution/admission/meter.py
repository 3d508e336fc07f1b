"""Measures the CPU time of the threads that run tasks.

Only on Linux can a thread read the clock of another. Elsewhere a running batch is assumed to behave like the previous one
of its function, and the first is judged by the clock of the process.

`read_csv`, Arrow and Polars compute on *helper* threads while the task's own thread waits for them, so their work counts as the
tasks'. Helpers are the threads that tasks have started, and also all native threads unless the user's cell may be using those.
A task that sleeps or waits for a socket has no part in their work: idle BLAS threads spin, and must not hold back downloads.
"""

from __future__ import annotations

import functools
import math
import os
import sys
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import filterfalse
from typing import Final

from agentflow.execution.admission.mixed import Running
from agentflow.execution.admission.widths import Load, Profile, Use
from agentflow.execution.global_state.threads import is_started_by_task
from agentflow.executors.base import THREAD_TIME
from agentflow.executors.thread_stack import TaskThread
from agentflow.executors.threads import cpu_time_of
from agentflow.ids import AttemptId
from agentflow.runtime.watchdog import innermost_frame

__all__ = ["RESOLUTION_SECS", "Meter"]

RESOLUTION_SECS: Final = 0.05 if sys.platform == "win32" else 0.003
"""The shortest interval that can be measured. The CPU clocks of Windows advance 64 times a second."""

HELPER_CORES: Final = 0.05
"""Helpers that seem to use less are an error of measurement, since the clocks are read one after another."""

HELPER_PAUSE_SECS: Final = 0.2
"""Helpers that have used no CPU time for less than this may only be waiting for a core."""

SEARCH_SECS: Final = 0.02
"""How long to search for runnable helpers. There may be hundreds, and each look may have to wait for the GIL."""


@dataclass(slots=True)
class _Batch:
    """A running batch. `began` and `read` are the time and its thread's CPU time at its start and at the last reading.

    `helper_secs` is its part of the helpers' CPU time, of which it gets none while it `is_asleep`.
    """

    profile: Profile
    count: int
    thread: int
    began: tuple[float, float]
    read: tuple[float, float]
    helper_secs: float = 0.0
    is_asleep: bool = False


class Meter:
    """Adds up what each function's threads use between two readings.

    The gate's lock guards it and its batches, except `_scheduled` and `is_asleep`, which the gate's watcher thread owns.
    """

    def __init__(self) -> None:
        self._batches: dict[AttemptId, _Batch] = {}
        self._uses: dict[Profile, Use] = {}
        self._threads: dict[int, float] = {}
        self._read_at = self._process_secs = 0.0
        self._switches = 0
        self._helpers = _Helpers(set(), None)
        self._helped_at = -math.inf
        self._scheduled: dict[int, tuple[int, int]] = {}

    def begin(self, key: AttemptId, profile: Profile, count: int) -> None:
        """Start measuring a batch of `count` calls on the calling thread."""
        times = time.perf_counter(), THREAD_TIME()
        self._batches[key] = _Batch(profile, count, threading.get_native_id(), times, times)

    def end(self, key: AttemptId, *, is_read: bool) -> None:
        """Stop measuring a batch. `is_read` says whether a reading will follow."""
        batch = self._batches.pop(key, None)
        if batch is None or batch.thread != threading.get_native_id():  # it was abandoned
            return
        now, cpu = time.perf_counter(), THREAD_TIME()
        used = cpu - batch.began[1] + batch.helper_secs
        batch.profile.call_secs = used / batch.count
        if now - batch.began[0] >= RESOLUTION_SECS:
            batch.profile.cpu_share = used / (now - batch.began[0])
        if is_read:
            self._add(batch, now, cpu)

    def find_sleepers(self) -> None:
        """Prepare a reading. This reads files if helpers are at work, so the caller should not hold the lock."""
        do_helpers_work = self._read_at - self._helped_at < HELPER_PAUSE_SECS
        for batch in self._batches.copy().values():
            batch.is_asleep = do_helpers_work and _is_asleep(batch.thread)

    def read(self, cores: int) -> Load:
        """Return the load since the previous reading."""
        now, process_secs, switches = time.perf_counter(), time.process_time(), _count_switches()
        threads = _thread_times()
        secs, total = now - self._read_at, process_secs - self._process_secs
        for batch in self._batches.values():
            if (cpu := threads.get(batch.thread)) is None:
                share = batch.profile.cpu_share
                if share is None:
                    share = total / secs / len(self._batches) if _is_main_thread_waiting() else 0.0
                cpu = batch.read[1] + share * (now - batch.read[0])
            self._add(batch, now, cpu)
        uses, self._uses = self._uses, {}
        helpers = self._helpers = _Helpers.among(threads)
        used = {each: cpu - self._threads.get(each, 0.0) for each, cpu in threads.items()}
        helper_secs = helpers.cpu_secs(used, total)
        if helper_secs > HELPER_CORES * secs:
            self._helped_at = now
            self._divide(helper_secs, uses, secs)
        profiles = {each.thread: each.profile for each in self._batches.values()}
        ids = list(profiles)

        def wants_cores(profile: Profile) -> bool:
            own = [each for each in ids if profiles[each] is profile]
            return helpers.count_runnable(own) >= min(max(len(own) / 2, 1), cores)

        load = Load(
            secs,
            uses,
            total / secs,
            switches - self._switches,
            lambda: helpers.count_runnable(ids),
            lambda: self._granted_share(ids),
            wants_cores,
            helper_secs / secs,
        )
        self._read_at, self._process_secs, self._switches = now, process_secs, switches
        self._threads = threads
        return load

    def running(self) -> list[Running]:
        """Return the running batches as of the latest reading."""
        return [
            Running(
                key,
                each.profile,
                secs,
                (each.read[1] - each.began[1] + each.helper_secs) / secs,
                functools.partial(self._helpers.is_runnable, each.thread),
            )
            for key, each in self._batches.items()
            if (secs := each.read[0] - each.began[0]) > 0
        ]

    def _divide(self, helper_secs: float, uses: dict[Profile, Use], secs: float) -> None:
        """Add the helpers' CPU time to the batches and their functions, in proportion to the time that they ran."""
        rate = helper_secs / max(sum(each.thread_secs for each in uses.values()), secs)
        for profile, (cpu, took) in uses.items():
            batches = [each for each in self._batches.values() if each.profile is profile]
            awake = [each for each in batches if not each.is_asleep]
            awake_share = len(awake) / len(batches) if batches else 1.0
            uses[profile] = Use(cpu + rate * took * awake_share, took)
            for batch in awake:
                batch.helper_secs += rate * min(secs, batch.read[0] - batch.began[0])

    def _granted_share(self, threads: list[int]) -> float:
        # Two are a sufficient sample, and each reading waits for the GIL.
        before, self._scheduled = self._scheduled, {each: _scheduler_times(each) for each in threads[:2]}
        ran = waited = 0
        for thread, (ran_now, waited_now) in self._scheduled.items():
            ran_before, waited_before = before.get(thread, (0, 0))
            ran += max(ran_now - ran_before, 0)
            waited += max(waited_now - waited_before, 0)
        return ran / (ran + waited) if ran else 1.0

    def _add(self, batch: _Batch, now: float, cpu: float) -> None:
        used, took = self._uses.get(batch.profile, (0.0, 0.0))
        self._uses[batch.profile] = Use(used + max(cpu - batch.read[1], 0.0), took + now - batch.read[0])
        batch.read = now, cpu


@dataclass(frozen=True, slots=True)
class _Helpers:
    """The helpers at one reading, by native id: those that tasks `started`, and all but the `others` if that is not None."""

    started: set[int]
    others: set[int] | None

    @classmethod
    def among(cls, python_threads: dict[int, float]) -> _Helpers:
        """Find them, given the threads whose clocks can be read."""
        # A task that waits for other tasks starts threads for them.
        started = python_threads.keys() & {
            each.native_id or 0
            for each in threading.enumerate()
            if is_started_by_task(each) and not isinstance(each, TaskThread)
        }
        includes_native = bool(python_threads) and _is_main_thread_waiting()
        return cls(started, python_threads.keys() - started if includes_native else None)

    def cpu_secs(self, used: dict[int, float], total: float) -> float:
        """Return their CPU time, given that of each Python thread and of the process."""
        if self.others is None:
            return sum(used[each] for each in self.started)
        return total - sum(used[each] for each in self.others)

    def count_runnable(self, tasks: list[int]) -> int:
        """Count the tasks' threads that have a core or wait for one, or may be waiting for a helper that does."""
        blocked = [each for each in tasks if not _is_runnable(each)]
        may_wait = filterfalse(_is_asleep, blocked) if self.started or self.others is not None else ()
        helped = list(zip(may_wait, self._runnable(), strict=False))
        return len(tasks) - len(blocked) + len(helped)

    def is_runnable(self, task: int) -> bool:
        """Return the same for one thread."""
        return self.count_runnable([task]) > 0

    def _runnable(self) -> Iterator[int]:
        """Yield the helpers that have a core or wait for one, newest first."""
        helpers = self.started if self.others is None else _all_threads() - self.others
        deadline = time.perf_counter() + SEARCH_SECS
        for each in sorted(helpers, reverse=True):
            if _is_runnable(each):
                yield each
            elif time.perf_counter() > deadline:
                return


def _all_threads() -> set[int]:
    try:
        return set(map(int, os.listdir("/proc/self/task")))
    except OSError:  # /proc is not mounted, or the process is out of descriptors
        return set()


def _thread_times() -> dict[int, float]:
    """Return the CPU time of each Python thread by its native id, or nothing if this system cannot tell."""
    return {
        each.native_id or 0: secs for each in threading.enumerate() if (secs := cpu_time_of(each)) is not None
    }


def _count_switches() -> int:
    if sys.platform == "win32":
        return 0
    import resource

    return resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw


def _is_runnable(thread: int) -> bool:
    return _read_about(thread, "stat").rpartition(b") ")[2].startswith(b"R")


def _is_asleep(thread: int) -> bool:
    """Return whether a thread is known to wait for something other than a thread, such as a timer or a socket."""
    kernel_function = _read_about(thread, "wchan")
    return kernel_function not in (b"", b"0") and b"futex" not in kernel_function


def _scheduler_times(thread: int) -> tuple[int, int]:
    """Return for how many nanoseconds a thread has had a core, and has waited for one."""
    fields = _read_about(thread, "schedstat").split()
    return (int(fields[0]), int(fields[1])) if fields else (0, 0)


def _read_about(thread: int, name: str) -> bytes:
    try:
        with open(f"/proc/self/task/{thread}/{name}", "rb", buffering=0) as file:
            return file.read(128)
    except OSError:  # the thread has exited, or this is not Linux
        return b""


def _is_main_thread_waiting() -> bool:
    """Return whether the main thread waits for another thread, as in `Run.wait`, or is an idle event loop."""
    frame = innermost_frame(threading.main_thread().ident or 0)
    return frame is None or frame.f_globals.get("__name__") in ("threading", "selectors")
