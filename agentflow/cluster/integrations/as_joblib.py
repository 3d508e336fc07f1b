"""Adapts a cluster to joblib's interface for backends. Only this module knows joblib's `Parallel` class.

A call that returns a list and has no timeout runs in the caller's thread, so it can be interrupted and, in a simulation,
is deterministic. Any other call runs in a thread of its own, because joblib needs the caller's.
"""

from __future__ import annotations

import contextlib
import warnings
from collections.abc import Callable
from typing import Any, Final

from agentflow._util.numeric import whole
from agentflow._util.system.forks import ForkGuard
from agentflow.cluster.integrations.joblib_runs import RUN_TASKS, BatchResult, ParallelCall, Plan
from agentflow.cluster.runs.run_manager import RunManager
from agentflow.cluster.streams.feeder import common_settings, retried_after_a_crash
from agentflow.cluster.submitting.slot_shortage import count_slots
from agentflow.errors import InvalidConfig, MissingExtra

try:
    from joblib.parallel import FallbackToBackend, ParallelBackendBase, parallel_config
except ImportError as error:
    raise MissingExtra.of("joblib", "joblib", "as_joblib()") from error


_OF_BATCHES: Final = frozenset({"cache", "executor", "group", "priority", "requires", "resources"})
"""The settings that mean the same for a batch as for each of its calls."""

_READER_STATE: Final = frozenset({"_aborting", "_lock", "_original_iterator"})


def joblib_config(
    runs: RunManager, n_jobs: int | None, options: dict[str, Any]
) -> contextlib.AbstractContextManager[Any]:
    """Make a cluster joblib's backend, and return the context manager that undoes this."""
    if n_jobs is not None and not whole(n_jobs):
        raise InvalidConfig(
            f"n_jobs must be a number of calls, or -1 for all slots of the cluster, not {n_jobs!r}",
            field="n_jobs",
        )
    runs.backend.check_open()
    guard = ForkGuard("joblib's backend", "open a cluster there")
    backend = ClusterBackend(runs, common_settings(options), guard)
    config: contextlib.AbstractContextManager[Any] = parallel_config(backend, n_jobs=n_jobs)
    return config


class ClusterBackend(ParallelBackendBase):  # type: ignore[misc]
    """Runs the calls of `joblib.Parallel` on a cluster.

    All `Parallel` objects in a `with` block get the same backend, and several of them can be active at once. So
    `configure` hands each a backend of its own.

    joblib calls it from several threads; only `_call` changes, in one assignment.

    Parameters
    ----------
    runs : RunManager
        Submits the calls.
    settings : dict
        The fields of each task's `TaskNode`.
    fork_guard : ForkGuard
        Knows the cluster's process.
    parallel : Parallel, optional
        The object that this backend belongs to.
    """

    supports_retrieve_callback = True

    def __init__(
        self, runs: RunManager, settings: dict[str, Any], fork_guard: ForkGuard, parallel: Any = None
    ) -> None:
        super().__init__()
        self.parallel = parallel
        self._runs = runs
        self._settings = settings
        self._fork_guard = fork_guard
        self._call: ParallelCall | None = None

    def configure(self, n_jobs: int = 1, parallel: Any = None, **ignored: Any) -> int:
        """Return the number of jobs. joblib's settings for memory maps do not apply."""
        if parallel is not self.parallel:
            own = ClusterBackend(self._runs, self._settings, self._fork_guard, parallel)
            own.nesting_level = self.nesting_level or 0
            raise FallbackToBackend(own)
        return self.effective_n_jobs(n_jobs)

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        """Return the number of jobs. With 1, joblib makes the calls itself."""
        if n_jobs == 0:
            raise ValueError("n_jobs == 0 in Parallel has no meaning")
        if n_jobs is None or n_jobs == 1:
            return 1
        if not self._fork_guard.is_here:
            warnings.warn("a forked process cannot use its parent's cluster, setting n_jobs=1", stacklevel=3)
            return 1
        self._runs.backend.check_open()
        return n_jobs if n_jobs > 0 else max(self._slots() + 1 + n_jobs, 2)

    def _slots(self, *, with_drained: bool = False) -> int:
        return count_slots(self._runs.backend, self._settings.get("group"), with_drained=with_drained)

    # --- One call of the Parallel object --------------------------------------------------------------------

    def start_call(self) -> None:
        """Prepare for the batches of a call."""
        self._runs.backend.check_can_wait()
        self._call = ParallelCall(self._runs, _Source(self.parallel), self._plan())
        if not self._is_in_callers_thread():
            self._call.start()

    def _plan(self) -> Plan:
        # A positive `n_jobs` must still limit the calls if a worker is resumed meanwhile.
        parallel, slots = self.parallel, self._slots(with_drained=self.parallel.n_jobs > 0)
        jobs = min(parallel.n_jobs, slots) if parallel.n_jobs > 0 else max(slots + 1 + parallel.n_jobs, 1)
        if str(parallel.pre_dispatch).replace(" ", "") != "2*n_jobs":
            ahead = 0
        elif parallel.return_generator:
            # The input may be endless, or wait for results. Programs of the second kind have to fix the batch size.
            ahead = 2 * jobs if parallel.batch_size == "auto" else 0
        else:
            ahead = RUN_TASKS
        # Batches depend on timing, so a later program would not find them in a cache.
        is_cached = self._runs.cache is not None and self._settings.get("cache", True)
        may_batch = not is_cached and self._settings.keys() <= _OF_BATCHES
        return Plan(
            settings=retried_after_a_crash(self._settings),
            jobs=jobs,
            is_capped=jobs < slots,
            ahead=ahead,
            may_batch=may_batch,
            may_resize=may_batch and parallel.batch_size == "auto",
            level=self.nesting_level,
        )

    def _is_in_callers_thread(self) -> bool:
        return not self.parallel.return_generator and self.parallel.timeout is None

    def compute_batch_size(self) -> int:
        """Return the number of calls for the next batch."""
        return 1 if self._call is None else self._call.batch_size

    def submit(self, func: Any, callback: Callable[[BatchResult], None]) -> None:
        """Queue a batch."""
        if self._call is not None:  # else the call was aborted while another thread read its input
            self._call.add(func.items, callback)

    apply_async = submit  # its name in joblib 1.4

    def retrieval_context(self) -> contextlib.ExitStack:
        """Run the batches, unless a thread does. joblib enters this context after it has queued the first ones."""
        context, call = contextlib.ExitStack(), self._call
        if call is not None and self._is_in_callers_thread():
            call.run()
        elif call is not None:
            context.push(lambda kind, error, trace: call.restore_traceback(error))
        return context

    def retrieve_result_callback(self, out: BatchResult) -> list[Any]:
        """Return the results of a batch, or raise its exception."""
        if isinstance(out, BaseException):
            raise out
        return out

    def stop_call(self) -> None:
        """End the call, and cancel what is left of it."""
        call, self._call = self._call, None
        if call is not None:
            call.stop()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """End the call, and cancel what is left of it. The cluster stays ready."""
        self.stop_call()


class _Source:
    """Reads batches from a `Parallel` object as joblib's own callback does, which has no public equivalent.

    If a version lacks these private names, only joblib reads, which gives smaller runs.
    """

    def __init__(self, parallel: Any) -> None:
        self._parallel = parallel

    @property
    def has_failed(self) -> bool:
        return bool(getattr(self._parallel, "_aborting", False))

    @property
    def is_exhausted(self) -> bool:
        return getattr(self._parallel, "_original_iterator", ()) is None

    def read(self) -> None:
        parallel = self._parallel
        if not vars(parallel).keys() >= _READER_STATE:
            return
        with parallel._lock:
            if parallel._original_iterator is not None and not parallel._aborting:
                parallel.dispatch_next()
