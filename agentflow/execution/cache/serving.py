"""A worker's use of the cache: it looks a task up before calling it, and stores the result afterwards.

Both happen in the worker itself, whatever runs its calls, so an executor needs no access to the folder; see also
`far_writes`. A result that cannot be stored does not fail its task; the receipt says why.
"""

from __future__ import annotations

import functools
import math
import os
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import repeat
from typing import Any, Final, NamedTuple

import msgspec

from agentflow._util.text import a_kind, shorten
from agentflow.core.control.commands import CALLS, TaskKind
from agentflow.core.nodes.messages import Order, sendable
from agentflow.core.scheduling.handles import item_position
from agentflow.errors import InvalidConfig, ObjectLost
from agentflow.execution.cache.ambient import doubt_here
from agentflow.execution.cache.far_writes import Written
from agentflow.execution.cache.fingerprints.cache_key import ignored_by_task
from agentflow.execution.cache.folder import Entry, record_of_written
from agentflow.execution.cache.keys import CallKey, Checks, RunKeys, Surveyor, combined, digest_of, gathered
from agentflow.execution.cache.observing.facts import ABSENT, Aspect, Fact
from agentflow.execution.cache.observing.file_log import is_within
from agentflow.execution.cache.observing.observation import Findings
from agentflow.execution.cache.packs import Record
from agentflow.execution.cache.pending import PendingEntries, Staged, why_unwritten
from agentflow.execution.cache.values import CachedValue, Receipt, new_token, pack, put_receipt, receipt_of
from agentflow.execution.submission.batches import InBatches
from agentflow.execution.submission.compile import ITEMS_SUFFIX, CallTable
from agentflow.ids import AttemptId, TaskId
from agentflow.objects.base import ObjectStore
from agentflow.objects.engine_values import ON_ENGINE, EngineValue
from agentflow.objects.temporary_values import TemporaryValue, plain_value
from agentflow.serialization.sent_classes import reading_inputs

__all__ = ["NO_VALUE", "Checks", "Serving", "checks_of", "record_all"]

NO_VALUE: Final = digest_of("a task without a function")

_GATHERS: Final = (TaskKind.GATHER, TaskKind.OPTIONAL_GATHER)
_UNKNOWN: Final = Receipt()
_UNOBSERVED: Final = Findings(doubt="what it did was not observed")


def checks_of(objects: ObjectStore, orders: Sequence[Order], table: CallTable) -> dict[AttemptId, Checks]:
    """Return the checks of those attempts whose results may be stored in a cache, or reused."""
    found = {}
    uncached: dict[int, Checks] = {}  # shared, so that a batch sends them to its process once
    for order in orders if table.cache or table.hints else ():
        checks = Serving(objects, order, table).checks if table.cache else None
        if checks is None and table.hints and order.kind in CALLS:
            hints = table.hints_at(order.call)
            checks = uncached.get(id(hints)) or uncached.setdefault(
                id(hints), Checks([], hints, is_cached=False)
            )
        if checks is not None:
            found[order.attempt] = checks
    return found


class _Storable(NamedTuple):
    entry: Entry
    value: Any


def record_all(
    servings: Sequence[Serving],
    values: Sequence[Any],
    secs: Iterable[float],
    findings: Iterable[Findings | None],
    pending: PendingEntries,
) -> None:
    """Add results to the entries of their batch if they may be stored, and leave their receipts in the object store.

    Their calls took `secs` each, and had these findings. Each step is done for all of them before the next, which is
    faster than the other way round because its code stays in the processor's cache.
    """
    ended, found = pending.ended or time.monotonic(), [each or _UNOBSERVED for each in findings]
    examined = list(map(Serving.examine, servings, values, secs, repeat(ended), found))
    receipts = [
        serving.stage(*each) if isinstance(each, _Storable) else each
        for serving, each in zip(servings, examined, strict=True)
    ]
    for serving, receipt, value in zip(servings, receipts, values, strict=True):
        serving.leave(receipt, value, ended, pending)


class Serving:
    """The cache as one attempt sees it. It belongs to that attempt's thread.

    Parameters
    ----------
    objects : ObjectStore
        The store that has the receipts of its inputs.
    order : Order
        The attempt.
    table : CallTable
        The calls of its run, which has a cache.
    """

    def __init__(self, objects: ObjectStore, order: Order, table: CallTable) -> None:
        assert table.cache is not None, "the caller has checked"
        self._objects = objects
        self._order = order
        self._table = table
        self._keys: RunKeys = table.cache
        self._made_by = dict(order.inputs)
        # The positions of a join refer to the workflow that its task returned, which has no call for it.
        name = "" if order.kind is TaskKind.JOIN else table.name_at(order.call)
        self._task = name if order.kind is TaskKind.CALL else name.removesuffix(ITEMS_SUFFIX)
        self._key = b""
        self._record_of_entry: Record | None = None

    # --- Before the call ------------------------------------------------------------------------------------

    @property
    def checks(self) -> Checks | None:
        """What is checked in the process that runs the task; None if its result is never stored."""
        call = self._keys.calls.get(self._task)
        if call is None or not call.digest or self._order.kind not in CALLS:
            return None
        # The calls of a map have the same reaches, so a batch sends their checks to its process once.
        known = self._keys.checks.get(id(call.reaches))
        if known is None:
            known = self._keys.checks[id(call.reaches)] = Checks(
                call.ambient, [each.hints for each in call.reaches]
            )
        return known

    @property
    def key(self) -> bytes:
        """The key of a call's result; empty if it has none."""
        call = self._keys.calls.get(self._task)
        if call is None:
            return b""
        return self._keys.key_to_find(call, call.inputs(self._receipt), self._item(), self._item_position())

    def find(self) -> CachedValue | None:
        """Return the result if the cache has it. Only the first attempt at a task looks: a retry is meant to run."""
        order, keys = self._order, self._keys
        if order.number != 1 or order.attempt < 0 or order.missing:
            return None
        if order.kind in _GATHERS:
            return self._find_gathered()
        call = keys.calls.get(self._task)
        if call is None or self._task in keys.served:
            return None
        keys.refresh_for(order.batch or order.attempt)
        if order.kind is TaskKind.EXPAND:
            return self._find_items(call)
        doubt_here(call.ambient)
        return keys.find(self.key) if order.kind in CALLS else None

    def find_result_of(self, attempt: AttemptId) -> CachedValue | None:
        """Return the value that an earlier attempt at the task had, if the cache has that very value."""
        call = self._keys.calls.get(self._task)
        if call is None or self._order.kind not in CALLS:
            return None
        return self._keys.find_again(self.key, self._receipt_of(attempt).digest)

    def _find_gathered(self) -> CachedValue | None:
        parts: list[CachedValue] = []
        for attempt in self._results_of_items():
            if (part := self._reference(attempt)) is None:
                return None
            parts.append(part)
        receipt = gathered([part.receipt for part in parts], is_hit=True)
        return CachedValue(receipt, size=sum(part.size for part in parts), parts=tuple(parts))

    def _find_items(self, call: CallKey) -> CachedValue | None:
        """Return the items of a map if no task will read them, since the results for all of them are in the cache."""
        keys, (attempt, source) = self._keys, self._source()
        found = self._reference(attempt) if source.items is not None else keys.find(keys.items_key(source))
        if found is None:
            return None
        inputs = call.inputs(self._receipt)
        wanted = {
            keys.key_to_find(call, inputs, item, at) for at, item in enumerate(found.receipt.items or ())
        }
        return found if len(keys.find_all(wanted)) == len(wanted) else None

    def _reference(self, attempt: AttemptId) -> CachedValue | None:
        """Return the value of an attempt if it came from the cache, without reading any other."""
        if not self._receipt_of(attempt).is_hit:
            return None
        try:
            value: CachedValue = self._objects.kept(("value", attempt)).value
        except ObjectLost:  # the attempt reports it
            return None
        return value

    # --- After the call -------------------------------------------------------------------------------------

    def check_code(self, secs: float) -> None:
        """Look for changes of the code now, although the result is recorded later. The next call may undo one."""
        if (call := self._keys.calls.get(self._task)) is not None:
            for watch in call.watches:
                watch.glance(secs)

    def leave(self, receipt: Receipt, value: Any, ended: float, pending: PendingEntries) -> None:
        """Leave the receipt of a result in the object store, and its entry, if it has one, with those of its batch."""
        order, keys = self._order, self._keys
        if flaw := keys.take_flaw(self._key):
            receipt = msgspec.structs.replace(receipt, flaw=flaw)
        call = self._table.calls[order.call] if order.kind in CALLS else None
        # A call that returns nothing is made for its effects, and needs no warning.
        fn = None if call is None or value is None else call.fn
        if receipt.note and fn is not None:
            pending.warn(keys, order.attempt, fn, receipt.note)
        put_receipt(self._objects, order.attempt, receipt)
        staged = None
        if self._record_of_entry is None and order.kind in CALLS and (written := _written(value)):
            keys.folder.discard([record_of_written(written.entry, written.size)])
        if self._record_of_entry is not None:
            staged = Staged(
                self._record_of_entry, order.attempt, receipt, fn, keys.calls[self._task].watches, ended
            )
            if type(value) is EngineValue:
                cached = CachedValue(receipt, keys.path, self._key, classes=keys.classes)
                value.load_cached = functools.partial(cached.load, order.attempt)
        is_last = order.kind is TaskKind.CALL or order.kind in _GATHERS
        pending.add(keys, self._key, staged, self._task if is_last else None)

    def examine(self, value: Any, secs: float, ended: float, findings: Findings) -> Receipt | _Storable:
        """Return what to `stage` if a result may be stored, and otherwise its receipt."""
        order = self._order
        if type(value) is CachedValue:
            return value.receipt
        if order.kind in _GATHERS:
            return gathered([self._receipt_of(attempt) for attempt in self._results_of_items()])
        if order.kind is TaskKind.STREAMED_EXPAND:
            return _UNKNOWN
        call = self._keys.calls.get(self._task)
        if call is None and order.kind is TaskKind.CALL:
            tokens = [self._receipt_of(attempt).token for _, attempt in order.inputs]
            return Receipt(NO_VALUE, b"" if order.missing else combined(tokens))
        if call is not None and order.kind is TaskKind.EXPAND:
            items = self._source()[1].items
            if items is not None or not call.digest:
                return Receipt(items=items)
        try:
            value = self._plain(value)
        except ObjectLost:  # its first reader has it recomputed
            return _UNKNOWN
        if call is not None and order.kind is TaskKind.EXPAND:
            return self._examine_items(value, call)
        digest, files = self._digest(value, Surveyor(self._keys.folder))
        if call is None:
            return Receipt(digest, note="it returned a workflow, whose tasks are cached instead")
        inputs = call.inputs(self._receipt)
        key = self._key = call.key(inputs, self._item(), self._item_position())
        if why := self._why_not(call, inputs, key, secs, ended) or self._why_not_value(value, findings):
            return Receipt(digest, note=why)
        makeup = msgspec.msgpack.encode(call.makeup(inputs))
        return _Storable(
            Entry(
                key,
                digest,
                function=call.function,
                secs=secs,
                files=files,
                makeup=makeup,
                call=call.digest,
                versions=(self._keys.chart_version,) if findings.has_chart else (),
                facts=findings.facts and _undeclared(findings.facts, files, call),
            ),
            value,
        )

    def _plain(self, value: Any) -> Any:
        """Return the user's value, or the `Written` that makes it unnecessary to fetch that."""
        if self._order.kind is not TaskKind.EXPAND and (written := _written(value)):
            return written
        if type(value) is not TemporaryValue and type(value) not in ON_ENGINE:  # nothing is unpickled
            return plain_value(value)
        with reading_inputs(self._table.classes):
            return plain_value(value)

    def withdraw(self, pending: PendingEntries) -> None:
        """Take back the entry of `record_all`, because the attempt failed after all."""
        if self._record_of_entry is not None:
            pending.withdraw(self._keys, self._key)

    def _examine_items(self, items: list[Any], call: CallKey) -> Receipt | _Storable:
        source = self._source()[1]
        surveyor, counts = Surveyor(self._keys.folder), Counter[bytes]()
        digests: list[bytes] = []
        files: dict[bytes, bytes] = {}
        for at, item in enumerate(items):
            digest, inside = self._digest(item, surveyor)
            digest = digest or (source.token and digest_of(source.token, at))
            counts[digest] += 1
            digests.append(digest and digest_of(digest, counts[digest]))
            files.update(inside)
        if not (key := self._keys.items_key(source)):
            return Receipt(items=tuple(digests))
        entry = Entry(
            key, combined(digests), items=tuple(digests), function=call.function, files=tuple(files.items())
        )
        return _Storable(entry, items)

    def _why_not(self, call: CallKey, inputs: Sequence[bytes], key: bytes, secs: float, ended: float) -> str:
        if call.doubt:
            return call.doubt
        if self._order.missing:
            return "it ran without the results of some dependencies"
        for at, task in enumerate((*call.takes, *call.after)):
            if not inputs[at] and at < len(call.takes):
                return f"the result of {task!r}, which it takes, cannot be compared"
            if not inputs[at]:
                return f"it waits for {task!r}, which is not cached"
        if not key:
            return "its item cannot be compared"
        for reach in call.reaches:
            if part := self._keys.changed_file(reach.files) or (
                reach.watch and reach.watch.change(secs, ended)
            ):
                return f"{part} changed after the task was submitted"
            if part := reach.effect or (reach.watch and reach.watch.effect):
                return f"{part} is changed by the call, and would not be by a cached result"
        return doubt_here(call.ambient)

    def _why_not_value(self, value: Any, findings: Findings) -> str:
        call = self._table.calls[self._order.call]
        assert call is not None, "it has a key"
        if findings.doubt:
            return findings.doubt
        is_chunk = isinstance(call.fn, InBatches) and type(value) is not Written
        is_none = all(each is None for each in value) if is_chunk else value is None
        if is_none and not any(
            each.aspect is Aspect.OUTPUT and each.state != ABSENT for each in findings.facts
        ):
            return "it returned None and wrote no file, so it is called for its effect"
        is_random = findings.randomness and "random" not in ignored_by_task(call.fn)
        return findings.randomness if is_random else ""

    def _digest(self, value: Any, surveyor: Surveyor) -> tuple[bytes, tuple[tuple[bytes, bytes], ...]]:
        """Return the digest of a value, empty if it is incomparable, and its files."""
        if type(value) is Written:
            return value.entry.digest, ()
        known = self._keys.class_digests
        data, code = surveyor.of_value(value)
        if not code:
            return combined([data]), ()
        digests = [known.get(id(each)) or surveyor.code_mark(each)[1] for each in code]
        files = [file for each in code if id(each) not in known for file in surveyor.reach(each).files]
        return combined([data, *digests]), tuple(files)

    def stage(self, entry: Entry, value: Any) -> Receipt:
        """Pickle a result for the cache, and return its receipt."""
        keys, written = self._keys, value if type(value) is Written else None
        token = written.entry.token if written else new_token()
        try:
            packed = written.packed if written else pack(value, keys.class_digests)
        except Exception as error:
            note = f"its result, {a_kind(value)}, cannot be pickled ({shorten(str(error), 200)})"
            return Receipt(entry.digest, items=entry.items, note=note)
        whole = msgspec.structs.replace(
            entry,
            digest=entry.digest or token,  # an incomparable value equals only itself
            token=token,
            run=keys.run,
            workflow=sendable(keys.workflow),
            task=self._order.id,
            created=time.time(),
            versions=(*entry.versions, *packed.versions),
            classes=packed.classes,
        )
        try:
            self._key = whole.key
            if written is None:
                self._record_of_entry = keys.folder.stage(whole, packed.parts, keys.max_bytes)
            elif (record := record_of_written(whole, written.size)).size <= (keys.max_bytes or math.inf):
                self._record_of_entry = record
            if self._record_of_entry is not None:
                return Receipt(whole.digest, token, whole.items)
            note = f"its result is larger than the cache's limit of {keys.max_bytes:,} bytes"
        except (OSError, InvalidConfig) as error:
            note = why_unwritten(error, keys.path)
        return Receipt(entry.digest, items=entry.items, note=note)

    # --- Inputs ---------------------------------------------------------------------------------------------

    def _receipt(self, task: TaskId) -> Receipt:
        return self._receipt_of(self._made_by.get(self._table.position[task], -1))

    def _receipt_of(self, attempt: AttemptId) -> Receipt:
        return (receipt_of(self._objects, attempt) if attempt >= 0 else None) or _UNKNOWN

    def _source(self) -> tuple[AttemptId, Receipt]:
        """Return the attempt and the receipt of the value that a map goes over."""
        call = self._table.calls[self._order.call]
        assert call is not None, "an expander has the call of its map"
        attempt = self._made_by.get(self._table.position[call.args[0].id], -1)
        return attempt, self._receipt_of(attempt)

    def _item_position(self) -> int:
        return 0 if self._order.kind is TaskKind.CALL else item_position(self._order.id)

    def _item(self) -> bytes | None:
        """Return the digest of a map's item; None for a task of its own."""
        order = self._order
        if order.kind is TaskKind.CALL:
            return None
        receipt = self._receipt_of(order.inputs[0][1])
        if order.kind is TaskKind.STREAMED_ITEM:
            return receipt.digest
        return b"" if receipt.items is None else receipt.items[order.item]

    def _results_of_items(self) -> list[AttemptId]:
        return [attempt for _, attempt in sorted(self._order.inputs[1:])]


def _written(value: Any) -> Written | None:
    return value.written if type(value) is EngineValue and type(value.written) is Written else None


def _undeclared(
    facts: Sequence[Fact], files: Sequence[tuple[bytes, bytes]], call: CallKey
) -> tuple[Fact, ...]:
    """Drop the facts about the `files` of a result and of its call. They count by their contents, and not by their stamps."""
    declared = {
        os.fsdecode(path) for each in (files, *(reach.files for reach in call.reaches)) for path, _ in each
    }
    return tuple(
        each
        for each in facts
        if each.aspect is Aspect.METADATA or not is_within(os.fsdecode(each.path), declared)
    )
