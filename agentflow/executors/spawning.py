"""Prepares new processes: their share of the CPU cores, and protection from the program's interrupts."""

from __future__ import annotations

import contextlib
import importlib
import multiprocessing.context
import os
import signal
import sys
from collections.abc import Iterator, Sequence
from types import ModuleType
from typing import Any, Final, cast

from agentflow._util.system import cgroups
from agentflow._util.system.garbage import bulk_imports

THREAD_VARIABLES: Final = (
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
    "NUMBA_NUM_THREADS",
    "NUMEXPR_NUM_THREADS",
)
"""The variables that size the thread pools of numerical libraries. joblib limits the same ones."""


def core_count() -> int:
    """Return the number of cores that this process may use, given its affinity and its CPU quotas."""
    try:
        loky = import_loky()
    except ModuleNotFoundError:  # it is not installed in a browser, where Python has one core
        return 1
    # loky reads only the quota of the root group, which is a container's but not a systemd unit's.
    return min([int(loky.cpu_count()), *cgroups.core_limits()])


def import_loky() -> ModuleType:
    """Import loky without replacing a start method that is already registered.

    joblib has its own copy of loky, and both register the start method "loky" with `multiprocessing` on import.
    If joblib starts its workers with the other copy, they report to the wrong resource tracker, which prints
    tracebacks and keeps joblib's shared arrays until the program ends.
    """
    contexts = getattr(multiprocessing.context, "_concrete_contexts", {})
    before = dict(contexts)
    import loky

    contexts.update(before)
    return cast("ModuleType", loky)


def loky_process() -> Any:
    """Return loky's class of processes."""
    backend = import_loky().backend
    try:
        return backend.process.LokyProcess
    except AttributeError:  # the public way comes second, because that start method may be joblib's
        return backend.get_context("loky").Process


def start_worker(preload: Sequence[str], *args: Any) -> None:
    """Import what a new process needs, and run `worker_process.serve(*args)` in it."""
    with bulk_imports():
        from agentflow.executors.worker_process import serve

        for module in preload:
            importlib.import_module(module)
    serve(*args)


def thread_limits(processes: int) -> dict[str, str]:
    """Return environment variables that limit `processes` processes to one thread per core in total.

    Libraries read them on import, so they also apply to libraries that a task imports later. Variables that
    are already set are not overridden.
    """
    threads = str(max(core_count() // processes, 1))
    return {name: threads for name in THREAD_VARIABLES if name not in os.environ}


@contextlib.contextmanager
def sigint_blocked() -> Iterator[None]:
    """Block SIGINT in this thread, and therefore in the processes that it starts.

    A terminal and Jupyter send interrupts to the whole process group. A new Python process takes a moment to
    start, and until it runs our code only its inherited signal mask can protect it. It calls `unblock_sigint`
    once it has set a handler.
    """
    if sys.platform == "win32":
        yield
        return
    from multiprocessing import resource_tracker

    # Start the tracker first: before Python 3.14, starting it unblocks SIGINT in the calling thread.
    resource_tracker.ensure_running()
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def unblock_sigint() -> None:
    """Unblock SIGINT in a process that was started under `sigint_blocked`."""
    if sys.platform != "win32":
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})


def has_gil() -> bool:
    """Return whether the threads of this process share a GIL."""
    return bool(getattr(sys, "_is_gil_enabled", lambda: True)())
