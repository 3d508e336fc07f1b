"""The interface through which workers use `cache=` and `reuse=`. The package `cache` lies above them, and implements it.

Invariant: it is used only for a `CallTable` that `uses_cache`, so the other runs neither import nor enter that package.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import time
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from agentflow.core.control.commands import TaskWarning
from agentflow.core.nodes.messages import Order
from agentflow.core.scheduling import Workflow
from agentflow.execution.global_state.calls import RunningCall
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.task_context.caller_settings import CallerSettings
from agentflow.execution.task_context.copy_writes import CopyWatch
from agentflow.ids import AttemptId
from agentflow.objects.base import ObjectStore
from agentflow.serialization.sent_classes import Classes

NOT_FOUND: Final = object()
"""Stands for a result that has to be computed. None would not do, since a task may have returned it."""

Findings: TypeAlias = Any
"""What the cache has observed during a call, such as the files that it read. Workers only pass it on."""


class Observed(NamedTuple):
    """A result with the findings of its call."""

    value: Any
    findings: Findings


def load_cache(objects: ObjectStore) -> WorkerCache:
    """Import the cache, like a plugin, and return it for the workers of a store."""
    cache: WorkerCache = importlib.import_module("agentflow.execution.cache.worker_side").CacheOfWorker(
        objects
    )
    return cache


class WorkerCache(Protocol):
    """What a worker asks of the cache. The loop and all task threads share it."""

    def finder(self, orders: Sequence[Order], table: CallTable) -> Callable[[Order], Any] | None:
        """Look a batch up. Return a function that gives each order's result or `NOT_FOUND`, or None if all must run."""

    def checks(self, orders: Sequence[Order], table: CallTable) -> Checks | None:
        """Return what has to be observed where the calls of a batch are made, if anything."""

    def hooks(self, order: Order, table: CallTable) -> contextlib.AbstractContextManager[None]:
        """Return a block after which the hooks for observing a call are removed at once, as a simulation needs."""

    def note_start(self, orders: Sequence[Order], table: CallTable, pending: PendingWrites) -> None:
        """Prepare for storing the results of a batch even if it is abandoned."""

    def code_check(self, orders: Sequence[Order], table: CallTable) -> Callable[[int, float], None]:
        """Return the function to call after each call in this process, with its index and its duration."""

    def far_folder(self, table: CallTable) -> FarFolder | None:
        """Return a run's cache for one job of Dask or Ray, without keys, or None if it cannot be sent."""

    def with_keys(self, folder: Any, orders: Sequence[Order], table: CallTable) -> FarFolder:
        """Return that with the keys of the job's orders."""

    def keep_findings(self, attempt: AttemptId, findings: Findings) -> None:
        """Store the findings of an attempt for a later `reuse=`, before its value is stored."""

    def findings_of_rows(self, findings: Findings, values: list[Any]) -> list[Findings]:
        """Divide the findings of a joint call among the values that it has returned."""

    def record(
        self,
        orders: Sequence[Order],
        table: CallTable,
        values: Sequence[Any],
        secs: Iterable[float],
        findings: Iterable[Findings | None],
        pending: PendingWrites,
    ) -> Callable[[], None]:
        """Add those results that may be cached to `pending`. Return a function that takes them back."""

    def record_late(
        self, order: Order, value: Any, secs: float, findings: Findings | None, pending: PendingWrites
    ) -> None:
        """Do the same for the result of an abandoned attempt."""

    def note_lost_write(self, order: Order, table: CallTable) -> None:
        """Note that a failed call has changed its copies of the program's variables."""

    def note_failed_row(self, order: Order, table: CallTable) -> None:
        """Note that a row of a map with `batch_size=` has failed in a call of its own."""

    def failed_rows(self, rows: Sequence[Order], table: CallTable) -> list[AttemptId]:
        """Return the attempts of the rows that have such a note."""

    def extend(self, order: Order, parent: CallTable, flow: Workflow, table: CallTable) -> None:
        """Give the table of a workflow that an order has returned the cache of its run."""


class Checks(Protocol):
    """What has to be observed of the calls of one batch. It is pickled for the process that makes them."""

    def for_copies(self) -> Checks:
        """Adapt it to calls on a snapshot in this process, whose memoized helpers have caches of their own."""

    def observer(self, settings: CallerSettings, batch: contextlib.ExitStack | None) -> Observer:
        """Return the observer of those calls. `batch` closes it; without that there is only one call."""


class Observer(Protocol):
    """Observes the calls of one batch, on its thread."""

    def prepare(self, attempt: AttemptId, call: functools.partial[Any]) -> None:
        """Check this process before a call changes anything."""

    def begin(self, attempt: AttemptId, call: functools.partial[Any]) -> Observation | None:
        """Start observing a call, if it needs that."""

    def with_findings(
        self, value: Any, findings: Findings, observation: Any, running: RunningCall, copies: CopyWatch | None
    ) -> Any:
        """Return the result of a call whose observation is closed, as `Observed` if its findings are needed."""


class Observation(Protocol):
    """Observes one call."""

    def resume(self) -> None:
        """Observe the current context too, in which the call's coroutine runs."""

    def close(self, value: Any) -> Findings:
        """Stop observing, and return the findings, given the call's result."""


class FarFolder(Protocol):
    """A run's cache, as a job of Dask or Ray receives it."""

    @property
    def is_seen(self) -> bool:
        """Whether this process may use it."""

    def write(self, attempt: AttemptId, value: Any, in_use: Classes) -> Any:
        """Write a result, and return what the program needs to publish it; None if that must fetch it."""

    def close(self) -> None:
        """Let no process use it any more."""


class PendingWrites:
    """Holds the entries of one batch for the cache. It stays empty in a run without one.

    The batch's thread adds to it, and the thread that cuts the batch short also publishes. Its fields change in single
    operations.
    """

    entries: Any = None
    """The `cache.pending.PendingEntries`, which the cache sets when it first needs them."""
    start: Any = None
    """The `cache.pending.BatchStart`, while the results of the batch are cached even after it was abandoned."""
    ended: float | None = None
    """A time on the monotonic clock at which all calls that are being recorded had ended, if one is known."""

    def refuse_late_results(self) -> None:
        """Store nothing more of an abandoned batch."""
        self.start = None

    def note_ended(self) -> None:
        """Note that calls have ended, so that one check of their code serves them all."""
        self.ended = time.monotonic()

    def publish(self) -> dict[AttemptId, tuple[TaskWarning, ...]]:
        """Write the entries. Return the warnings by attempt, for the caller to remove as it reports them."""
        return {} if self.entries is None else self.entries.publish()
