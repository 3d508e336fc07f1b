"""Limits the thread pools of BLAS and OpenMP while several tasks run in one process.

A worker process gets its limits from environment variables; see `spawning`. Threads share libraries that are already
loaded, which only threadpoolctl can limit. Without that package nothing is limited.

Invariant: a limit is only ever lowered, and is restored when the last task that needs it has finished.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import os
import sys
import threading
from collections.abc import Iterator
from typing import Any, Final

from agentflow._util.system.forks import free_in_children
from agentflow.executors.spawning import THREAD_VARIABLES, core_count

_cores: Final = functools.cache(core_count)


@contextlib.contextmanager
def sharing_cores(tasks: int) -> Iterator[None]:
    """Limit the libraries to this task's share of the cores, given the number of tasks that run at once."""
    # The count of modules changes whenever another library may have been loaded.
    per_thread, per_process = _libraries(len(sys.modules))
    if not (per_thread or per_process):
        yield
        return
    threads = max(_cores() // tasks, 1)
    replaced = _lower(per_thread, threads)
    _process_limits.enter(per_process, threads)
    try:
        yield
    finally:
        _process_limits.leave()
        for library, count in replaced:
            _set(library, count)


class _ProcessLimits:
    """The limits of the libraries that have one pool for the whole process."""

    def __init__(self) -> None:
        self._lock = free_in_children(threading.Lock())
        self._tasks = 0
        self._replaced: list[tuple[Any, int]] = []
        self._applied: object = None

    def enter(self, libraries: list[Any], threads: int) -> None:
        with self._lock:
            self._tasks += 1
            # Each call into a library releases the GIL, which takes long to get back from busy tasks.
            if self._applied == (libraries, threads):
                return
            self._applied = libraries, threads
            for library, count in _lower(libraries, threads):
                if all(library.filepath != each.filepath for each, _ in self._replaced):
                    self._replaced.append((library, count))

    def leave(self) -> None:
        with self._lock:
            self._tasks -= 1
            if not self._tasks:
                self._applied = None
                while self._replaced:
                    _set(*self._replaced.pop())


_process_limits: Final = _ProcessLimits()


@functools.lru_cache(1)
def _libraries(modules: int) -> tuple[list[Any], list[Any]]:
    """Return the controllers of the loaded libraries whose limit holds for one thread, and those of the others."""
    if any(name in os.environ for name in THREAD_VARIABLES) or not importlib.util.find_spec("threadpoolctl"):
        return [], []
    import threadpoolctl

    found = threadpoolctl.ThreadpoolController().lib_controllers
    per_thread = [each for each in found if "openmp" in (each.user_api, getattr(each, "threading_layer", ""))]
    return per_thread, [each for each in found if each not in per_thread]


def _lower(libraries: list[Any], threads: int) -> list[tuple[Any, int]]:
    """Limit the libraries that use more threads, and return them with their previous limits."""
    replaced = [(each, count) for each in libraries if (count := each.get_num_threads() or 0) > threads]
    for library, _ in replaced:
        _set(library, threads)
    return replaced


def _set(library: Any, threads: int) -> None:
    library.set_num_threads(threads)
    # Recent versions of threadpoolctl would otherwise ignore every other thread's limits for OpenBLAS from here on.
    if hasattr(library, "clear_controlling_thread"):
        library.clear_controlling_thread()
