"""The entries of a batch, from the end of their calls until they are written in one pack.

A result is *late* if its attempt was abandoned before it was stored: its run was cancelled, or it has timed out. Nobody
waits for it, but it may have cost money, so it goes into the cache. The next attempt at its task takes it from there.

Invariant: an attempt is reported only after `publish`, so a result that a program has seen is found by the next lookup.

Invariant: a late result never displaces a valid one, such as that of its own retry.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from agentflow.core.control.commands import TaskWarning
from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.order_range import packed
from agentflow.errors import InvalidConfig, StorageFailed
from agentflow.execution.cache.keys import RunKeys
from agentflow.execution.cache.lookup import stale_reason
from agentflow.execution.cache.packs import Record
from agentflow.execution.cache.storing import why_unwritten
from agentflow.execution.cache.survey import CodeWatch
from agentflow.execution.cache.unstored import warnings_about
from agentflow.execution.cache.values import Receipt, put_receipt, receipt_of
from agentflow.execution.submission.compile import CallTable
from agentflow.ids import AttemptId, TaskId
from agentflow.objects.base import ObjectStore

_log = logging.getLogger("agentflow")


class Staged(msgspec.Struct, frozen=True, gc=False):
    """A record, and what is needed to take it back: the `Receipt` that promises it, its function and its watches."""

    record: Record
    attempt: AttemptId
    receipt: Receipt
    fn: Any
    watches: list[CodeWatch]
    ended: float


class BatchStart(NamedTuple):
    """What the late results of a batch need. The object store loses it if their run is released meanwhile.

    Attributes
    ----------
    table : CallTable
        The calls of their run.
    receipts : dict
        Those of their inputs from outside the batch.
    at : float
        When the batch started, in seconds since the epoch.
    """

    table: CallTable
    receipts: dict[AttemptId, Receipt]
    at: float


def start_of(objects: ObjectStore, orders: Sequence[Order], table: CallTable) -> BatchStart:
    """Return what late results need. Call this before the calls of a run with a cache."""
    makers = {maker for order in packed(orders) for _, maker in order.inputs}
    found = {maker: receipt_of(objects, maker) for maker in makers if maker >= 0}
    receipts = {maker: receipt for maker, receipt in found.items() if receipt}
    return BatchStart(table, receipts, time.time())


class PendingEntries:
    """Collects the entries of one batch.

    The batch's thread adds to it, and the thread that cuts the batch short also publishes. `_lock` guards the entries and
    the completed tasks; the other fields change in single operations.
    """

    def __init__(self, objects: ObjectStore) -> None:
        self._objects = objects
        self._lock = threading.Lock()
        self._keys: RunKeys | None = None
        self._staged: dict[bytes, Staged] = {}
        self._late: dict[bytes, Staged] = {}
        self._completed: list[TaskId] = []
        self._warnings: dict[AttemptId, tuple[TaskWarning, ...]] = {}

    def add(self, keys: RunKeys, staged: Mapping[bytes, Staged], completed: Iterable[TaskId]) -> None:
        """Add the outcomes of attempts: their entries by key, and the tasks that need no further attempt."""
        with self._lock:
            self._keys = keys
            self._staged.update(staged)
            self._completed += completed

    def add_late(self, keys: RunKeys, staged: Mapping[bytes, Staged]) -> None:
        """Add the entries of late results."""
        with self._lock:
            self._keys = keys
            self._late.update(staged)

    def warn(self, keys: RunKeys, attempt: AttemptId, fn: Any, reason: str) -> None:
        """Add the warning that a function's result was not stored, if one is due."""
        self.add_warnings(attempt, warnings_about(fn, reason, keys.warned))

    def add_warnings(self, attempt: AttemptId, warnings: tuple[TaskWarning, ...]) -> None:
        """Add warnings to the completion of an attempt."""
        if warnings:
            self._warnings[attempt] = self._warnings.get(attempt, ()) + warnings

    def withdraw(self, keys: RunKeys, key: bytes) -> None:
        """Take an entry back, because its attempt has failed after all."""
        with self._lock:
            if (staged := self._staged.pop(key, None)) is not None:
                keys.folder.discard([staged.record])
            else:
                keys.folder.remove(key)

    def publish(self) -> dict[AttemptId, tuple[TaskWarning, ...]]:
        """Write the entries. Return the warnings by attempt, for the caller to remove as it reports them."""
        if self._keys is not None:
            with self._lock:
                staged, self._staged = self._staged, {}
                completed, self._completed = self._completed, []
                if staged:
                    self._write(self._keys, staged)
                if self._late:
                    self._write_late(self._keys)
                # This comes last, since a watch checks its entries when its last task has completed.
                self._keys.note_completed(completed)
        return self._warnings

    def _write(self, keys: RunKeys, staged: dict[bytes, Staged]) -> None:
        if keys.late_keys:
            keys.late_keys.difference_update(staged)
        try:
            keys.folder.publish({key: entry.record for key, entry in staged.items()}, keys.max_bytes)
        except (OSError, InvalidConfig) as error:
            self._report_failure(keys, list(staged.values()), why_unwritten(error, keys.path))
        _guard(staged)

    def _write_late(self, keys: RunKeys) -> None:
        staged = self._late
        self._late = {}
        for key, found in keys.folder.find_all(staged, is_used=False).items():
            if not stale_reason(keys, found.entry):
                keys.folder.discard([staged.pop(key).record])
        if not staged:
            return
        try:
            # A retry may publish at this very moment. Its entry is then the newer one; see `Serving.record_late`.
            records = {key: entry.record for key, entry in staged.items()}
            keys.folder.publish(records, keys.max_bytes, erases=False)
        except (OSError, InvalidConfig) as error:  # there is no completion to carry a warning
            _log.warning("a late result is not stored in the cache: %s", why_unwritten(error, keys.path))
        for watch in _guard(staged):
            watch.finish()  # no later task may check the globals, and the user may be editing them
        keys.late_keys.update(staged)

    def _report_failure(self, keys: RunKeys, entries: list[Staged], reason: str) -> None:
        for entry in entries:
            if entry.fn is not None:
                self.warn(keys, entry.attempt, entry.fn, reason)
            receipt = msgspec.structs.replace(entry.receipt, token=b"", unstored_reason=reason)
            try:
                put_receipt(self._objects, entry.attempt, receipt)
            except StorageFailed:  # the same disk may be full; only `explain` is then too hopeful
                continue


def _guard(staged: Mapping[bytes, Staged]) -> Iterable[CodeWatch]:
    """Pass published entries to the watches that may take them back, and return those."""
    guarded: dict[CodeWatch, list[tuple[bytes, float]]] = {}
    for key, entry in staged.items():
        for watch in entry.watches:
            guarded.setdefault(watch, []).append((key, entry.ended))
    for watch, entries in guarded.items():
        watch.guard(entries)
    return guarded
