"""Implements `worker.caching.WorkerCache`, the only way from a worker into this package."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from msgspec.structs import replace

from agentflow.core.nodes.joint_orders import rows_in
from agentflow.core.nodes.messages import Order
from agentflow.core.scheduling import Workflow
from agentflow.errors import AgentflowError, Unpicklable
from agentflow.execution.cache.checks import BatchChecks, checks_of, hints_at
from agentflow.execution.cache.far_writes import FarFolder
from agentflow.execution.cache.key_maker import maker_of
from agentflow.execution.cache.observing.observation import PATCHES, Findings
from agentflow.execution.cache.pending import PendingEntries, start_of
from agentflow.execution.cache.run_facts import RunHints, findings_of, keep_findings
from agentflow.execution.cache.serving import Serving
from agentflow.execution.cache.values import CachedValue
from agentflow.execution.file_facts.facts import describe_change
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.worker.caching import NOT_FOUND, PendingWrites, WorkerCache
from agentflow.ids import AttemptId
from agentflow.objects.base import ObjectStore
from agentflow.serialization.packing import pack
from agentflow.serialization.sent_classes import reading_inputs

# ruff: noqa: D102


class CacheOfWorker(WorkerCache):
    """The caches and the reused runs, as the workers of one store see them. It has no state of its own."""

    def __init__(self, objects: ObjectStore) -> None:
        self._objects = objects

    def finder(self, orders: Sequence[Order], table: CallTable) -> Callable[[Order], Any] | None:
        # The results of an earlier run go before the cache.
        if table.reused is not None:
            return functools.partial(self._reused_result, table)
        hits = self._look_up(orders, table)
        return functools.partial(self._cached_result, table, hits) if hits else None

    def _look_up(self, orders: Sequence[Order], table: CallTable) -> dict[AttemptId, CachedValue | None]:
        try:
            return Serving(self._objects, orders, table).find() if table.cache else {}
        except AgentflowError:  # the tasks run, and report a failed store when they read their inputs
            return {}

    def _cached_result(
        self, table: CallTable, hits: dict[AttemptId, CachedValue | None], order: Order
    ) -> Any:
        if order.attempt not in hits:
            return NOT_FOUND
        # None means that its key depends on a task of its batch, which has run by now.
        hit = hits[order.attempt] or self._look_up([order], table).get(order.attempt)
        return NOT_FOUND if hit is None else hit

    def _reused_result(self, table: CallTable, order: Order) -> Any:
        try:
            with reading_inputs(table.classes):
                attempt = table.reused.find(self._objects, order)
                if attempt is None:
                    return NOT_FOUND
                keep_findings(self._objects, order.attempt, findings_of(self._objects, attempt))
                return self._objects.get(("value", attempt))
        except AgentflowError:  # the task runs, and reports a failed store when it reads its inputs
            return NOT_FOUND

    def checks(self, orders: Sequence[Order], table: CallTable) -> BatchChecks | None:
        by_attempt = checks_of(orders, table)
        return BatchChecks(by_attempt) if by_attempt else None

    def hooks(self, order: Order, table: CallTable) -> contextlib.AbstractContextManager[None]:
        return PATCHES.held() if checks_of([order], table) else contextlib.nullcontext()

    def note_start(self, orders: Sequence[Order], table: CallTable, pending: PendingWrites) -> None:
        pending.start = start_of(self._objects, orders, table)

    def _entries(self, pending: PendingWrites) -> PendingEntries:
        # `setdefault` is atomic, and two threads may complete attempts of one batch.
        entries: PendingEntries = pending.entries or vars(pending).setdefault(
            "entries", PendingEntries(self._objects)
        )
        return entries

    def code_check(self, orders: Sequence[Order], table: CallTable) -> Callable[[int, float], None]:
        watches = Serving(self._objects, orders, table).watches()

        def check(index: int, secs: float) -> None:
            for watch in watches[index]:
                watch.check_between_calls(secs)

        return check

    def far_folder(self, table: CallTable) -> FarFolder | None:
        keys = table.cache
        try:
            classes = pack(keys.classes, "a class")
            return FarFolder(keys.path, keys.folder.new_probe(), classes, {})
        except (OSError, Unpicklable):  # this process then uses the cache, and reports its errors
            return None

    def with_keys(self, folder: FarFolder, orders: Sequence[Order], table: CallTable) -> FarFolder:
        return replace(folder, keys=Serving(self._objects, orders, table).keys())

    def keep_findings(self, attempt: AttemptId, findings: Findings) -> None:
        keep_findings(self._objects, attempt, findings)

    def findings_of_rows(self, findings: Findings, values: list[Any]) -> list[Findings]:
        common = replace(
            findings,
            facts=tuple(findings.facts),
            facts_of_rows=(),
            is_among_values=any(value is not None for value in values),
        )
        own_facts = findings.facts_of_rows or [()] * len(values)
        own_arguments = findings.arguments or [b""] * len(values)
        return [
            replace(common, facts=(*common.facts, *facts), arguments=(arguments,))
            for facts, arguments in zip(own_facts, own_arguments, strict=True)
        ]

    def record(
        self,
        orders: Sequence[Order],
        table: CallTable,
        values: Sequence[Any],
        secs: Iterable[float],
        findings: Iterable[Findings | None],
        pending: PendingWrites,
    ) -> Callable[[], None]:
        serving = Serving(self._objects, orders, table, pending.ended)
        entries = self._entries(pending)
        serving.record_all(values, secs, findings, entries)
        return functools.partial(serving.withdraw, entries)

    def record_late(
        self, order: Order, value: Any, secs: float, findings: Findings | None, pending: PendingWrites
    ) -> None:
        start = pending.start  # read once, because closing the worker clears it
        # A program that cancels a call may also create a file that tells it to stop, and remove that before the next run.
        if start is None or (findings is not None and describe_change(findings.facts)):
            return
        serving = Serving(self._objects, [order], start.table, pending.ended)
        serving.record_late(value, secs, findings, start, self._entries(pending))

    def note_lost_write(self, order: Order, table: CallTable) -> None:
        Serving(self._objects, rows_in([order]), table).note_lost_write(0)

    def note_failed_row(self, order: Order, table: CallTable) -> None:
        # If the store has failed, the row's own error must still be reported.
        with contextlib.suppress(AgentflowError):
            Serving(self._objects, [order], table).note_failed_row()

    def failed_rows(self, rows: Sequence[Order], table: CallTable) -> list[AttemptId]:
        try:
            return Serving(self._objects, rows, table).failed_rows()
        except AgentflowError:  # as in `_look_up`
            return []

    def extend(self, order: Order, parent: CallTable, flow: Workflow, table: CallTable) -> None:
        if parent.hints:  # the code of the task that has returned it reaches that of its tasks
            table.hints = RunHints(hints_at(parent, order.call))
        if parent.cache is not None:
            # The survey must meet the readers with their hooks, as the calls will.
            with PATCHES.held(lingers=True):
                table.cache = maker_of(parent.cache).of_flow(flow, parent.settings)
            table.cache.run = parent.cache.run
