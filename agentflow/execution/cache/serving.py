"""A worker's use of the cache: it looks the tasks of a batch up before calling them, and stores the results afterwards.

Both happen in the worker itself, whatever runs its calls, so an executor needs no access to the folder; see also
`far_writes`. A result that cannot be stored does not fail its task; the receipt says why.
"""

from __future__ import annotations

import functools
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Any, Final

import msgspec

from agentflow.core.control.commands import CALLS, TaskKind
from agentflow.core.nodes.messages import Order, sendable
from agentflow.core.nodes.order_range import columns_of
from agentflow.core.scheduling.handles import Call
from agentflow.core.task_ids import ParsedId, item_position
from agentflow.errors import ObjectLost
from agentflow.execution.cache import lookup, reasons
from agentflow.execution.cache.ambient import ambient_mismatch, is_untouched
from agentflow.execution.cache.entry_files import Entry
from agentflow.execution.cache.failed_rows import failed_among, has_failed_rows, note_failed_row
from agentflow.execution.cache.far_writes import Written
from agentflow.execution.cache.folder import record_of_written
from agentflow.execution.cache.key_forms import counted_item, is_counted
from agentflow.execution.cache.keys import (
    CallKey,
    RunKeys,
    items_key,
    map_receipt,
)
from agentflow.execution.cache.lost_writes import notes_of_lost_write
from agentflow.execution.cache.observing.observation import Findings
from agentflow.execution.cache.pending import BatchStart, PendingEntries, Staged
from agentflow.execution.cache.storing import (
    ResultDigest,
    Unstorable,
    digest_of_result,
    entry_of_call,
    stage,
    why_not_code,
    why_not_value,
    write_notes,
)
from agentflow.execution.cache.survey import CodeWatch
from agentflow.execution.cache.surveyor import Surveyor
from agentflow.execution.cache.unstored import NoneTally
from agentflow.execution.cache.values import CachedValue, Receipt, put_receipt, receipt_of
from agentflow.execution.fingerprints.value_hash import combine_digests, digest_of
from agentflow.execution.module_variables.digests import ENVIRONMENT
from agentflow.execution.placement.function_placement import FunctionPlacement, Variables
from agentflow.execution.reach.wrappers import unwrapped
from agentflow.execution.submission.batches import InBatches
from agentflow.execution.submission.compile import CallTable
from agentflow.ids import AttemptId, TaskId
from agentflow.objects.base import ObjectStore
from agentflow.objects.engine_values import ON_ENGINE, EngineValue
from agentflow.objects.temporary_values import TemporaryValue, plain_value
from agentflow.serialization.sent_classes import reading_inputs

NO_VALUE: Final = digest_of("a task without a function")

_CALL: Final = TaskKind.CALL
_GATHERS: Final = (TaskKind.GATHER, TaskKind.OPTIONAL_GATHER)
_UNKNOWN: Final = Receipt()
_UNOBSERVED: Final = Findings(uncacheable_reason="what it did was not observed")
NO_KEY: Final = CallKey()
"""Stands for the key of a task without a function."""

_HITS_SEARCHED: Final = 32
"""How many cached rows of a map are read to find one with a value."""


class _CheckedCode(msgspec.Struct, frozen=True):
    """What calls with the same `reaches` share once they have ended. `uncacheable_reason` is the reason to store none of them.

    `guards` are the watches that may take their entries back later.
    """

    fn: Any
    is_chunk: bool
    uncacheable_reason: str
    parts: dict[str, int]
    guards: list[CodeWatch]


class _Storable(msgspec.Struct, frozen=True, gc=False):
    """A result's entry so far and its plain value. `fn` is named in a warning if they cannot be written."""

    entry: Entry
    value: Any
    guards: list[CodeWatch]
    fn: Any = None
    is_built_in: bool = False


class Serving:
    """The cache as a batch sees it at one time, before or after its calls. It belongs to the thread that made it.

    What the attempts share is read or checked once. `at` is the position of an attempt in the batch.

    Parameters
    ----------
    objects : ObjectStore
        The store that has the receipts of their inputs.
    orders : sequence of Order
        The attempts. A single task is a batch of one.
    table : CallTable
        The calls of their run, which has a cache.
    ended : float, optional
        As in `PendingWrites`; by default the present time.
    """

    def __init__(
        self, objects: ObjectStore, orders: Sequence[Order], table: CallTable, ended: float | None = None
    ) -> None:
        assert table.cache is not None, "the caller has checked"
        self._objects = objects
        self._orders = orders
        self._table = table
        self._keys: RunKeys = table.cache
        self._attempts, self._ids, self._kinds, self._missing, positions = columns_of(
            orders, "attempt", "id", "kind", "missing", "call"
        )
        self._tasks = list(map(functools.partial(task_at, table), self._kinds, positions))
        self._calls: list[CallKey] = [self._keys.calls.get(task, NO_KEY) for task in self._tasks]
        self._surveyor: Surveyor | None = None
        self._workflow = sendable(table.cache.workflow)
        self._ended = ended or time.monotonic()
        self._receipts: dict[AttemptId, Receipt] = {}
        self._codes: dict[int, _CheckedCode] = {}
        self._lost_writes: set[int] = set()
        """The `id` of the `reaches` of each call whose lost write has been noted."""
        self._staged: dict[bytes, Staged] = {}

    # --- Before the calls -----------------------------------------------------------------------------------

    def keys(self) -> dict[AttemptId, bytes]:
        """Return the key of each call's result; empty if it has none."""
        return {attempt: self._key(at) for at, attempt in enumerate(self._attempts)}

    def watches(self) -> list[list[CodeWatch]]:
        """Return the watches to check after each call in this process, since its result is recorded only later."""
        shared = {id(call.reaches): call.watches for call in self._one_call_per_code()}
        return [shared[id(call.reaches)] for call in self._calls]

    def find(self) -> dict[AttemptId, CachedValue | None]:
        """Return the results that the cache has. A retry is meant to run, so it takes only a late result of its run.

        An attempt whose input is computed in the batch has no key yet. It gets None, and has to look again later.
        """
        keys, first, own = self._keys, self._orders[0], set(self._attempts)
        keys.refresh_for(first.batch or first.attempt)
        for call in self._one_call_per_code():
            ambient_mismatch(call.ambient)
        found: dict[AttemptId, CachedValue | None] = {}
        wanted = {}
        rows = zip(self._attempts, self._kinds, *columns_of(self._orders, "number", "inputs"), strict=True)
        for at, (attempt, kind, number, inputs) in enumerate(rows):
            is_first_attempt = number == 1 and attempt >= 0
            if inputs and not own.isdisjoint(dict(inputs).values()):
                found[attempt] = None
            elif self._missing[at] or self._tasks[at] in keys.served:
                continue
            elif not is_first_attempt:
                if keys.late_keys and attempt >= 0 and (key := self._key(at)) in keys.late_keys:
                    wanted[attempt] = key
            elif kind in CALLS:
                wanted[attempt] = self._key(at)
            elif kind in _GATHERS or kind is TaskKind.EXPAND:
                find = self._find_gathered if kind in _GATHERS else self._find_items
                if hit := find(at):
                    found[attempt] = hit
        has_copies = next(
            (self._has_copies(at) for at, kind in enumerate(self._kinds) if kind in CALLS), False
        )
        hits = lookup.find_all(keys, set(wanted.values()) - {b""}, has_copies=has_copies)
        keys.late_keys.difference_update(hits)  # the user may yet retry a task that has completed
        return found | {attempt: hits[key] for attempt, key in wanted.items() if key in hits}

    def failed_rows(self) -> list[AttemptId]:
        """Return the rows of a joint batch that have failed by themselves in an earlier run."""
        if not has_failed_rows(self._keys, self._calls[0].function):
            return []
        return failed_among(self._keys, self.keys())

    def find_result_of(self, attempt: AttemptId) -> CachedValue | None:
        """Return the value that an earlier attempt at the first task had, if the cache has that very value."""
        if self._kinds[0] not in CALLS:
            return None
        return lookup.find_again(self._keys, self._key(0), self._receipt_of(attempt).digest)

    def _has_copies(self, at: int) -> bool:
        """Return whether a call has copies of the program's variables. That is the same for all calls of a batch."""
        placement = self._table.placement_at(self._orders[at].call)
        return placement.variables is Variables.COPIED if placement else self._table.is_copy

    def _one_call_per_code(self) -> Iterable[CallKey]:
        return {id(call.reaches): call for call in self._calls}.values()

    def _key(self, at: int) -> bytes:
        return lookup.key_to_find(self._keys, self._calls[at], self._inputs(at), *self._item(at))

    def _find_gathered(self, at: int) -> CachedValue | None:
        parts: list[CachedValue] = []
        for attempt in self._results_of_items(at):
            if (part := self._reference(attempt)) is None:
                return None
            parts.append(part)
        receipt = map_receipt([part.receipt for part in parts], is_hit=True)
        return CachedValue(receipt, size=sum(part.size for part in parts), parts=tuple(parts))

    def _find_items(self, at: int) -> CachedValue | None:
        """Return the items of a map if no task will read them, since the results for all of them are in the cache."""
        keys = self._keys
        attempt, source = self._source(at)
        if source.items is not None:  # the results of another map, whose receipt has the digest of each
            found = self._reference(attempt)
        else:
            found = lookup.find(keys, items_key(source))
            # The digests that release 0.9 has stored lead only to former keys, so the items are listed once more.
            if found and not all(map(is_counted, filter(None, found.receipt.items or ()))):
                return None
        if found is None:
            return None
        call, inputs, items = self._calls[at], self._inputs(at), found.receipt.items or ()
        wanted = {lookup.key_to_find(keys, call, inputs, item, index) for index, item in enumerate(items)}
        return found if len(lookup.find_all(keys, wanted)) == len(wanted) else None

    def _reference(self, attempt: AttemptId) -> CachedValue | None:
        """Return the value of an attempt if it came from the cache, without reading any other."""
        if not self._receipt_of(attempt).is_hit:
            return None
        try:
            value: CachedValue = self._objects.kept(("value", attempt)).value
        except ObjectLost:  # the attempt reports it
            return None
        return value

    # --- After the calls ------------------------------------------------------------------------------------

    def record_all(
        self,
        values: Sequence[Any],
        secs: Iterable[float],
        findings: Iterable[Findings | None],
        pending: PendingEntries,
    ) -> None:
        """Add results to the entries of their batch if they may be stored, and leave their receipts in the object store.

        Their calls took `secs` each, and had these findings. Each step is done for all of them before the next, which is
        faster than the other way round because its code stays in the processor's cache.
        """
        keys = self._keys
        secs = list(secs)
        examined = list(map(self._examine, range(len(values)), values, secs, findings))
        self._surveyor = None  # a result to which it still referred would be copied for the store
        receipts = [
            self._stage(at, item, values[at], time.time()) if isinstance(item, _Storable) else item
            for at, item in enumerate(examined)
        ]
        for at, receipt in enumerate(receipts):
            if receipt.unstored_reason and self._kinds[at] in CALLS:
                if values[at] is not None:  # otherwise it is called for its effects, and needs no warning
                    pending.warn(keys, self._attempts[at], self._call_at(at).fn, receipt.unstored_reason)
                if written := _written(values[at]):
                    keys.folder.discard([record_of_written(written.entry, written.size)])
            put_receipt(self._objects, self._attempts[at], receipt)
        self._warn_of_nones(values, secs, receipts, pending)
        tasks = zip(self._tasks, self._kinds, strict=True)
        pending.add(keys, self._staged, [task for task, kind in tasks if kind is _CALL or kind in _GATHERS])

    def _warn_of_nones(
        self, values: Sequence[Any], secs: list[float], receipts: list[Receipt], pending: PendingEntries
    ) -> None:
        """Count the results of maps, and warn of a slow one that has both values and rows that return None."""
        tallies = self._keys.tallies
        last_rows: dict[str, int] = {}
        for at, receipt in enumerate(receipts):
            name = ParsedId(self._ids[at]).stem or ""
            is_none = receipt.unstored_reason == reasons.RETURNED_NONE
            is_cacheable_row = name and self._kinds[at] in CALLS and (is_none or receipt.token)
            if not is_cacheable_row:
                continue
            tally = tallies.get(name) or tallies.setdefault(name, NoneTally())
            tally.add(secs[at], is_unstored_none=is_none, is_carried=is_none and self._orders[at].is_carried)
            if not (is_none or tally.has_value):
                tally.has_value = self._is_value(at, receipt.digest, values[at])
            last_rows[name] = at
        for name, at in last_rows.items():
            tally = tallies[name]
            if not tally.is_costly:
                continue
            if not (tally.has_value or tally.has_searched_hits):
                tally.has_searched_hits = True
                tally.has_value |= self._has_hit_with_value(at, name)
            if tally.has_value:
                pending.add_warnings(self._attempts[at], tally.warnings(self._call_at(at).fn))

    def _is_value(self, at: int, digest: bytes, result: Any) -> bool:
        """Return whether a stored result is known to be more than None. A call that writes a file may be stored with that."""
        if isinstance(self._call_at(at).fn, InBatches):
            return type(result) is list and any(item is not None for item in result)
        return digest != self._digest_of_none

    @functools.cached_property
    def _digest_of_none(self) -> bytes:
        return self._digest(None)[0]

    def _has_hit_with_value(self, at: int, name: str) -> bool:
        """Return whether a row of a map that was found at submission has a value. No worker sees those rows."""
        keys = self._keys
        hits = islice((task for task in keys.served if ParsedId(task).stem == name), _HITS_SEARCHED)
        wanted = [keys.calls[task].key(self._inputs(at)) for task in hits if task in keys.calls]
        found = keys.folder.find_all(set(wanted) - {b""}, is_used=False, refreshes=False)
        return any(self._is_value(at, each.entry.digest, None) for each in found.values())

    def record_late(
        self, value: Any, secs: float, findings: Findings | None, start: BatchStart, pending: PendingEntries
    ) -> None:
        """Add the late result of the only order to the entries of its batch, if it may be stored; see `pending`.

        It leaves no receipt, which nobody would delete, and no warning, which nobody would receive.
        """
        self._receipts = dict(start.receipts)
        examined = self._examine(0, value, secs, findings)
        if isinstance(examined, _Storable):
            self._stage(0, examined, value, created=start.at)  # so that it is older than that of any retry
            pending.add_late(self._keys, self._staged)

    def note_lost_write(self, at: int) -> None:
        """Note in the cache that the function of a call has changed its copies of the program's variables."""
        call = self._calls[at]
        if call.digest and id(call.reaches) not in self._lost_writes:
            self._lost_writes.add(id(call.reaches))
            write_notes(self._keys, notes_of_lost_write(call.function, call.checksums(()).parts))

    def note_failed_row(self) -> None:
        """Note in the cache that the only order, a row of a map with `batch_size=`, has failed."""
        if key := self._key(0):
            note_failed_row(self._keys, self._calls[0].function, key)

    def withdraw(self, pending: PendingEntries) -> None:
        """Take back the entries of `record_all`, because the attempts failed after all."""
        for key in self._staged:
            pending.withdraw(self._keys, key)

    def _examine(self, at: int, value: Any, secs: float, findings: Findings | None) -> Receipt | _Storable:
        """Return what to stage if a result may be stored, and otherwise its receipt."""
        kind = self._kinds[at]
        if type(value) is CachedValue:
            return value.receipt
        try:
            if kind in CALLS and self._calls[at] is not NO_KEY:
                return self._examine_call(at, value, secs, findings or _UNOBSERVED)
            if kind is TaskKind.EXPAND:
                return self._examine_items(at, value)
            if kind is TaskKind.JOIN:
                digest, _, _ = self._digest(_written(value) or self._plain(value))
                return Receipt(digest, unstored_reason=reasons.RETURNED_WORKFLOW)
        except ObjectLost:  # its first reader has it recomputed
            return _UNKNOWN
        if kind in _GATHERS:
            return map_receipt([self._receipt_of(attempt) for attempt in self._results_of_items(at)])
        if kind is _CALL:
            # A task without a function only passes on which executions it has waited for.
            tokens = [self._receipt_of(attempt).token for _, attempt in self._orders[at].inputs]
            return Receipt(NO_VALUE, b"" if self._missing[at] else combine_digests(tokens))
        return _UNKNOWN

    def _examine_call(self, at: int, result: Any, secs: float, findings: Findings) -> Receipt | _Storable:
        if findings.has_lost_write:
            self.note_lost_write(at)
        call, inputs = self._calls[at], self._inputs(at)
        value = _written(result) or self._plain(result)  # what was written need not be fetched
        hashed = self._digest(value)
        key = call.key(inputs, *self._item(at))
        if not key or self._missing[at]:
            return Receipt(hashed.digest, unstored_reason=self._why_no_key(at, inputs))
        code = self._codes.get(id(call.reaches)) or self._check(at, secs)
        is_chunk = code.is_chunk and type(value) is not Written
        is_none = all(item is None for item in value) if is_chunk else value is None
        reason = code.uncacheable_reason or findings.uncacheable_reason
        if reason := reason or why_not_value(code.fn, findings, is_none=is_none):
            stale_reason = lookup.pop_stale_reason(self._keys, key)
            return Receipt(hashed.digest, unstored_reason=reason, stale_reason=stale_reason)
        entry = entry_of_call(self._keys, call, key, inputs, code.parts, hashed, secs, findings)
        fn_to_warn_of = None if value is None else code.fn
        return _Storable(entry, value, code.guards, fn_to_warn_of, hashed.is_built_in)

    def _examine_items(self, at: int, result: Any) -> Receipt | _Storable:
        call, (_, source) = self._calls[at], self._source(at)
        if source.items is not None or not call.digest:
            return Receipt(items=source.items)
        items, counts = self._plain(result), Counter[bytes]()
        digests: list[bytes] = []
        files: dict[bytes, bytes] = {}
        for position, item in enumerate(items):
            digest, inside, _ = self._digest(item)
            if not digest and source.token:  # an incomparable item is known by its place in a cached list
                digest = digest_of(source.token, position)
            counts[digest] += 1
            digests.append(digest and counted_item(digest, counts[digest]))
            files.update(inside)
        if not (key := items_key(source)):
            return Receipt(items=tuple(digests))
        entry = Entry(key, combine_digests(digests), items=tuple(digests), files=tuple(files.items()))
        return _Storable(entry, items, call.watches)

    def _plain(self, value: Any) -> Any:
        if type(value) is not TemporaryValue and type(value) not in ON_ENGINE:  # nothing is unpickled
            return plain_value(value)
        with reading_inputs(self._table.classes):
            return plain_value(value)

    def _why_no_key(self, at: int, inputs: Sequence[bytes]) -> str:
        call = self._calls[at]
        if call.uncacheable_reason or self._missing[at]:
            return call.uncacheable_reason or reasons.LACKED_INPUTS
        for task, digest in zip((*call.takes, *call.after), inputs, strict=True):
            if not digest and task in call.takes:
                return f"the result of {task!r}, which it takes, cannot be compared"
            if not digest:
                return reasons.WAITS_FOR_UNCACHED.format(task=task)
        return "its item cannot be compared"

    def _check(self, at: int, secs: float) -> _CheckedCode:
        """Check the code of a call, for all that share it."""
        call, fn = self._calls[at], self._call_at(at).fn
        placement, watches = self._table.placement_at(self._orders[at].call), call.watches
        if placement and _has_submitted_modules(placement):
            # The process has compared its modules with the key. It follows the program's environment, though.
            changes = {watch: watch.change(secs, self._ended) for watch in watches}
            environment = [ambient for ambient in call.ambient if ambient.module == ENVIRONMENT]
            if any(changes.values()) and is_untouched(environment, changes.values()):
                watches = [watch for watch in watches if not changes[watch]]
        elif placement and placement.is_as_submitted and (snapshot := placement.snapshot):
            # The call has had copies of the program's variables, but not of its modules or its environment.
            changes = {watch: watch.change(secs, self._ended) for watch in watches}
            if any(changes.values()) and is_untouched(call.ambient, changes.values()):
                watches = [
                    watch for watch in watches if not (changes[watch] and unwrapped(watch.code) in snapshot)
                ]
        reason = why_not_code(self._keys, call, watches, secs, self._ended, has_copies=self._has_copies(at))
        code = _CheckedCode(
            fn=fn,
            is_chunk=isinstance(fn, InBatches),
            uncacheable_reason=reason,
            parts=call.checksums(()).parts,
            guards=[watch for watch in watches if not watch.is_frozen],
        )
        return self._codes.setdefault(id(call.reaches), code)

    def _digest(self, value: Any) -> ResultDigest:
        self._surveyor = self._surveyor or Surveyor(self._keys.folder)
        return digest_of_result(self._keys, self._surveyor, value)

    def _stage(self, at: int, storable: _Storable, result: Any, created: float) -> Receipt:
        """Pickle the plain value of a result for the cache, and return its receipt."""
        entry, value, guards, fn, is_built_in = msgspec.structs.astuple(storable)
        keys = self._keys
        stale_reason = lookup.pop_stale_reason(keys, entry.key)
        try:
            whole, record = stage(
                keys,
                entry,
                value,
                is_built_in=is_built_in,
                workflow=self._workflow,
                task=self._ids[at],
                function=self._calls[at].function,
                created=created,
            )
        except Unstorable as error:
            return Receipt(
                entry.digest, items=entry.items, unstored_reason=str(error), stale_reason=stale_reason
            )
        attempt = self._attempts[at]
        receipt = Receipt(whole.digest, whole.token, entry.items, stale_reason=stale_reason)
        self._staged[entry.key] = Staged(record, attempt, receipt, fn, guards, self._ended)
        if type(result) is EngineValue:
            cached = CachedValue(receipt, keys.path, entry.key, classes=keys.classes)
            result.load_cached = functools.partial(cached.load, attempt)
        return receipt

    # --- Inputs ---------------------------------------------------------------------------------------------

    def _call_at(self, at: int) -> Call:
        call = self._table.calls[self._orders[at].call]
        assert call is not None, "it has a `CallKey`"
        return call

    def _inputs(self, at: int) -> Sequence[bytes]:
        call = self._calls[at]
        if not (call.takes or call.after):
            return ()
        made_by, position = dict(self._orders[at].inputs), self._table.position
        return call.inputs(lambda task: self._receipt_of(made_by.get(position[task], -1)))

    def _receipt_of(self, attempt: AttemptId) -> Receipt:
        if attempt >= 0 and attempt not in self._receipts:
            self._receipts[attempt] = receipt_of(self._objects, attempt) or _UNKNOWN
        return self._receipts.get(attempt, _UNKNOWN)

    def _source(self, at: int) -> tuple[AttemptId, Receipt]:
        """Return the attempt and the receipt of the value that a map goes over."""
        attempt = dict(self._orders[at].inputs).get(self._table.position[self._call_at(at).args[0].id], -1)
        return attempt, self._receipt_of(attempt)

    def _item(self, at: int) -> tuple[bytes | None, int]:
        """Return the digest and the position of a dynamic map's item. The digest is None for a task of its own."""
        if self._kinds[at] is _CALL:
            return None, 0
        order = self._orders[at]
        if order.missing_item >= 0:
            return b"", 0
        receipt, position = self._receipt_of(order.inputs[0][1]), item_position(order.id)
        if order.kind is TaskKind.STREAMED_ITEM:
            return receipt.digest, position
        return b"" if receipt.items is None else receipt.items[order.item], position

    def _results_of_items(self, at: int) -> list[AttemptId]:
        return [attempt for _, attempt in sorted(self._orders[at].inputs[1:])]


def task_at(table: CallTable, kind: TaskKind, position: int) -> TaskId:
    """Return the id under which an order has its `CallKey`."""
    if kind is _CALL:
        return table.name_at(position)
    # The positions of a join refer to the workflow that its task returned, which has no call for it.
    return "" if kind is TaskKind.JOIN else ParsedId(table.name_at(position)).without_expander


def _has_submitted_modules(placement: FunctionPlacement) -> bool:
    """Return whether all calls of a function see the variables of imported modules as they were at submission."""
    return placement.is_as_submitted and placement.offered is not None and placement.asked != "auto"


def _written(value: Any) -> Written | None:
    return value.written if type(value) is EngineValue and type(value.written) is Written else None
