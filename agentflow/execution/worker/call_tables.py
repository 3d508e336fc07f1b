"""Reads the `CallTable` of an order from the store, and keeps the latest one for a moment.

A table has the functions and arguments of one workflow's tasks. An order's `payload` is its key in the store. Each task
needs the table several times, and in a shared store each read costs at least a system call.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable
from typing import Final, NamedTuple

from agentflow.core.nodes.messages import Order
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.worker.cached_results import Loader
from agentflow.execution.worker.caching import WorkerCache, load_cache
from agentflow.ids import AttemptId, RunId
from agentflow.objects.base import ObjectStore
from agentflow.serialization.sent_classes import reading_calls
from agentflow.task_output import captured_output
from agentflow.task_output.task_warnings import forget_shown

TABLE_CACHE_SECS: Final = 0.01
"""How long a table is used without checking the store. Many tasks start within this time."""


class _ReadTable(NamedTuple):
    """A table, with the payload, the run and the batch of the order that it was read for."""

    payload: str = ""
    run: RunId = ""
    table: CallTable | None = None
    batch: AttemptId = 0
    expires_at: float = 0.0


class CallTables:
    """Looks up the tables of orders.

    The loop and all task threads share it without a lock: each field is replaced in one assignment.

    Parameters
    ----------
    objects : ObjectStore
        The store that has the tables.
    before_other_table : callable
        Called before another table than the latest is read.
    on_read : callable
        Called with each table that has been read from the store.

    Attributes
    ----------
    has_seen_cache : bool
        Whether any table so far had `cache=`. Until then, storing a result need not look up its table.
    loader : Loader
        Loads the inputs that are in the cache. It is cleared when the table changes.
    """

    def __init__(
        self,
        objects: ObjectStore,
        before_other_table: Callable[[], object],
        on_read: Callable[[CallTable], None],
    ) -> None:
        self._objects = objects
        self._before_other_table = before_other_table
        self._on_read = on_read
        self._latest = _ReadTable()
        self.has_seen_cache = False
        self.loader = Loader()

    @functools.cached_property
    def cache(self) -> WorkerCache:
        """The cache, for a table that `uses_cache`."""
        return load_cache(self._objects)

    def get(self, order: Order) -> CallTable:
        """Return the table of the workflow that an order's task belongs to."""
        payload, run, table, read_for_batch, expires_at = self._latest
        is_other_table = payload != order.payload or run != order.run  # a later run may reuse a key
        # A retry replaces the table before its attempts are assigned, so a table is valid only for the batches that
        # existed when it was read. A call outside the run has a negative attempt.
        batch = order.batch or order.attempt
        may_be_revised = batch < 0 or batch > read_for_batch
        if table is None or is_other_table or may_be_revised or time.monotonic() > expires_at:
            if is_other_table:
                self._leave_latest()
            with reading_calls():
                table = self._objects.get(("payload", order.payload))
            self._on_read(table)
            if table.cache is not None:
                self.has_seen_cache = True
            expires_at = time.monotonic() + TABLE_CACHE_SECS
            self._latest = _ReadTable(order.payload, order.run, table, batch, expires_at)
        return table

    def _leave_latest(self) -> None:
        """Reset what belongs to the calls of the latest table."""
        self._before_other_table()
        capture = captured_output.current()
        if capture is not None and capture.is_remote:
            forget_shown()  # a worker process shows each warning again for the next run
        if self.has_seen_cache:
            self.loader.clear()

    def forget(self, payload: str) -> None:
        """Drop the latest table if it is that of a payload that was deleted from the store."""
        if self._latest.payload == payload:
            self._latest = _ReadTable()

    def forget_expired(self) -> None:
        """Drop the latest table if the next task would read it again anyway. Another process may have deleted it."""
        if time.monotonic() > self._latest.expires_at:
            self._latest = _ReadTable()
