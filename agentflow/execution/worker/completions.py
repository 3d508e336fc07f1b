"""Stores what an attempt has returned or raised, and tells the masters how it ended.

An *outcome* is what a call has produced: its value or exception, its times and its output. A *completion* is the record of
it for the masters. It has no value, but a `Settlement`, such as completed, failed, or returned to the queue. The worker
ends an attempt in one of the other ways by giving it an outcome with an exception, such as `OrderReturned`.

Law: every outcome gets a completion, even if storing it fails.
"""

from __future__ import annotations

import contextlib
import functools
import math
from collections.abc import Callable, Sequence
from itertools import compress
from operator import sub
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import msgspec

from agentflow.core.control.commands import (
    BATCH_LOST,
    CALLS,
    Completion,
    Ended,
    ErrorReport,
    Grown,
    Settlement,
    TaskKind,
)
from agentflow.core.nodes.joint_orders import JointCompletion, rows_in, time_shares
from agentflow.core.nodes.messages import Order, growth_of, sendable
from agentflow.core.nodes.order_range import part_of
from agentflow.core.scheduling import Workflow
from agentflow.errors import (
    AgentflowError,
    NotYet,
    ObjectLost,
    ResultTooLarge,
    StorageFailed,
    TaskSkipped,
    Unpicklable,
)
from agentflow.errors.text_secrets import shorten
from agentflow.execution.submission.compile import CallTable, compile_growth, is_worth_retrying
from agentflow.execution.submission.joint_calls import with_blame
from agentflow.execution.worker.cached_results import CachedResult
from agentflow.execution.worker.caching import Findings, Observed, PendingWrites
from agentflow.execution.worker.call_arguments import InputsLost
from agentflow.execution.worker.call_tables import CallTables
from agentflow.execution.worker.failures import LatestFailure, error_bytes, report_of, without_frames
from agentflow.execution.worker.small_outcomes import SmallOutcomes
from agentflow.executors.base import CallOutcome
from agentflow.executors.timeouts import CallTimedOut
from agentflow.ids import AttemptId
from agentflow.objects import small_results
from agentflow.objects.base import ObjectStore, StoreUnavailable
from agentflow.objects.copying import NEVER_COPIED
from agentflow.objects.engine_values import ON_ENGINE
from agentflow.objects.lending import Result, StoredValue
from agentflow.objects.sizes import size_bytes
from agentflow.objects.small_pickles import ResultPickler, values_of
from agentflow.objects.temporary_values import TemporaryValue, plain_value
from agentflow.serialization.sent_classes import reading_inputs
from agentflow.task_output.task_warnings import CHANGED_COPY

if TYPE_CHECKING:
    from agentflow.execution.placement.function_placement import Placements

CALL = TaskKind.CALL
EXPAND = TaskKind.EXPAND
COMPLETED = Settlement.COMPLETED
"""Aliases for the hot path: looking up an enum member costs more than calling an empty function."""

_STORED_AS_IT_IS: Final = NEVER_COPIED | {StoredValue, TemporaryValue, *ON_ENGINE}
"""The types of results that are not wrapped in a `Result` to be copied: they are immutable, or copies already."""

_MAX_SMALL_BYTES_IN_MEMORY: Final = 128 * small_results.MAX_BYTES
"""Ample for any small result, which can be far larger in memory than its pickle."""

_NOT_EXPANDED: Final = -1
"""The `Completion.items` of a task that does not list the items of a map."""

MAX_CAUSE_CHARS: Final = 500
"""How much of the cause of a lost batch is reported. Each of its tasks repeats it."""

OUTAGE_PAUSE_SECS: Final = 2.0
"""How long a task waits before its next attempt if the store was unavailable."""


class OrderReturned(Exception):
    """The worker is returning an order of a batch to the leader without having started it."""


class BatchLost(Exception):
    """A task's outcome was lost because its whole batch failed. The message gives the cause."""


class Unstored(NamedTuple):
    """A placeholder for a result that was never stored, because a later task of the batch consumed it."""

    size: int


class Completer:
    """Stores the outcomes of attempts, and returns their completions. The loop and all task threads share it.

    Parameters
    ----------
    objects, tables
        The store, and the calls of the runs.
    max_result_bytes, is_store_shared, place
        See `CallRunner`.
    """

    def __init__(
        self,
        objects: ObjectStore,
        tables: CallTables,
        *,
        max_result_bytes: int | None,
        is_store_shared: bool,
        place: Callable[[Grown, CallTable, Placements | None], None],
    ) -> None:
        self._objects = objects
        self._tables = tables
        self._max_result_bytes = max_result_bytes
        self._is_store_shared = is_store_shared
        self._place = place
        self._latest_failure = LatestFailure()

    def complete(
        self, order: Order, outcome: CallOutcome, *, keep: bool = True, pending: PendingWrites | None = None
    ) -> Completion:
        """Store an attempt's result or exception, and return its completion. The value is removed from `outcome`.

        Without `keep`, nobody waits for the attempt any more, so a result is stored only in its run's cache.
        In a run with a cache, the caller must publish `pending` before it reports the completion.
        """
        try:
            return self._completion(order, outcome, keep, pending)
        except Exception as error:
            # Every attempt needs a completion, or its worker would wait forever. Report this error instead.
            failed = CallOutcome(None, error, outcome.started, outcome.finished, outcome.cpu_s)
            keep_error = keep and isinstance(error, AgentflowError)
            return self._completion(order, failed, keep_error, pending)

    def _completion(
        self, order: Order, outcome: CallOutcome, keep: bool, pending: PendingWrites | None
    ) -> Completion:
        """Choose the settlement by the kind of error. The first cases are no failures of the task."""
        error = outcome.error
        stdout = outcome.stdout
        if stdout:
            stdout = sendable(stdout)
        if error is None and order.rows:
            return self._store_rows(order, outcome, stdout, keep, pending)
        if error is None:
            return self._store(order, outcome, stdout, keep, pending)
        if isinstance(error, OrderReturned):
            return Completion(order.attempt, Settlement.RETURNED, outcome.started, outcome.finished)
        if isinstance(error, CallTimedOut):
            self._note_failed_row(order)
            return Completion(order.attempt, Settlement.TIMED_OUT, outcome.started, outcome.finished)
        if isinstance(error, BatchLost):
            report = ErrorReport(BATCH_LOST, sendable(shorten(str(error), MAX_CAUSE_CHARS)))
            return Completion(order.attempt, Settlement.LOST, outcome.started, outcome.finished, error=report)
        if isinstance(error, ObjectLost):
            error = self._lost_elsewhere(order, error)
        if isinstance(error, InputsLost):
            return self._without_inputs(order, outcome, error.tasks)
        if isinstance(error, StoreUnavailable) and self._is_store_shared:
            report = ErrorReport(
                "StoreUnavailable", sendable(f"{error.path} is unavailable ({error.reason})")
            )
            times = outcome.started, outcome.finished
            return Completion(
                order.attempt, Settlement.POSTPONED, *times, error=report, pause=OUTAGE_PAUSE_SECS
            )
        # A `TaskSkipped` that names a task comes from reading that task's result, and is an ordinary error here.
        if isinstance(error, NotYet) or (isinstance(error, TaskSkipped) and error.task is None):
            return _postponed_or_skipped(order, outcome, error, stdout)
        return self._failed(order, outcome, error, stdout, keep)

    def _failed(
        self, order: Order, outcome: CallOutcome, error: BaseException, stdout: str, keep: bool
    ) -> Completion:
        """Store the exception of a task that has failed, for `result()` to raise."""
        report = report_of(error, retry=self._worth_retrying(order, error))
        if order.is_joint:
            report = with_blame(report, error)
        if order.rows:
            report = msgspec.structs.replace(report, shared_call=order.attempt)
        if report.may_be_of_row or not report.is_of_whole_call:
            self._note_failed_row(order)
        if any(warning.classes == CHANGED_COPY for warning in outcome.warnings):
            self._note_lost_write(order)
        size = 0
        if keep and not isinstance(error, StoreUnavailable):
            with contextlib.suppress(StorageFailed):  # the report still has the type, message and traceback
                size = self._store_error(order, error)
        return Completion(
            order.attempt,
            Settlement.FAILED,
            outcome.started,
            outcome.finished,
            outcome.cpu_s,
            bytes=size,
            error=report,
            stdout=stdout,
            peak_bytes=outcome.peak_bytes,
            warnings=outcome.warnings,
        )

    def _note_lost_write(self, order: Order) -> None:
        """Tell the cache of a write that was noticed after a failed call. Earlier calls of its batch may have made it."""
        if (table := self._table_with_cache(order)) is not None:
            self._tables.cache.note_lost_write(order, table)

    def _note_failed_row(self, order: Order) -> None:
        """Tell the cache if a row of a map with `batch_size=` has failed by itself, so that later runs keep it alone."""
        if order.is_joint and not order.rows and (table := self._table_with_cache(order)) is not None:
            self._tables.cache.note_failed_row(order, table)

    def _table_with_cache(self, order: Order) -> CallTable | None:
        try:
            table = self._tables.get(order)
        except (ObjectLost, Unpicklable, StoreUnavailable):  # then no result of the batch is stored either
            return None
        return None if table.cache is None else table

    def _store_error(self, order: Order, error: BaseException) -> int:
        """Store an exception once for all rows of a call, and return each row's share of its bytes."""
        if self._is_store_shared:  # its readers are other processes, which cannot get the variables
            raised = without_frames(error)
            size = None  # it gets a file, which the store measures
        else:
            raised = self._latest_failure.record(order, error)
            size = error_bytes(error)
        # Stored without a copy, since readers only raise it.
        stored_bytes = self._objects.put(("error", order.attempt), StoredValue(raised), size)
        return math.ceil(stored_bytes / len(rows_in([order])))

    def _worth_retrying(self, order: Order, error: BaseException) -> bool:
        if isinstance(error, StoreUnavailable):
            return True  # `retry_on=` applies only to the function's own errors
        try:
            retry_on = self._tables.get(order).retry_on.get(order.call)
        except (ObjectLost, Unpicklable):
            return False  # the run was released or its calls cannot be unpickled; a retry would fail too
        except StoreUnavailable:
            return True
        return is_worth_retrying(retry_on, error)

    def _lost_elsewhere(self, order: Order, error: ObjectLost) -> Exception:
        """Convert the error to `InputsLost` if another process failed to read an input, so that it is recomputed."""
        lost = tuple(task + order.base for task, maker in order.inputs if error.key == ("value", maker))
        if not lost:
            return error
        self._objects.forget(error.key)
        return InputsLost(lost)

    def _without_inputs(self, order: Order, outcome: CallOutcome, lost: tuple[int, ...]) -> Completion:
        """Report that the results of the tasks at these positions in the run are lost.

        Losses seldom come alone: a power failure damages many files, and an engine loses many values with a worker. So the
        report also has the other results that can be found to be lost, and all are recomputed at once.
        """
        if self._is_store_shared:
            lost_values = self._damaged_inputs(order, noticed=set(lost))
        else:
            lost_values = self._lost_on_engines(order)
            if lost_values:
                for task, maker in order.inputs:
                    if task + order.base in lost:
                        lost_values[task + order.base] = maker
        return Completion(
            order.attempt,
            Settlement.FAILED,
            outcome.started,
            outcome.finished,
            error=ErrorReport("ObjectLost", "its inputs were missing from the store, and are recomputed"),
            lost=tuple(lost_values) or lost,
            lost_values=tuple(lost_values.values()),
        )

    def _damaged_inputs(self, order: Order, noticed: set[int]) -> dict[int, AttemptId]:
        """Check all inputs of an order. Return the attempts of the lost ones, by the positions of their tasks in the run."""
        damaged = {}
        first_of_batch = order.batch or order.attempt
        for task, maker in order.inputs:
            position = task + order.base
            is_from_store = maker < first_of_batch
            if position in noticed or (is_from_store and not self._objects.is_intact(("value", maker))):
                damaged[position] = maker
        return damaged

    def _lost_on_engines(self, order: Order) -> dict[int, AttemptId]:
        """Return the same for all results of an order's run that Dask or Ray is known to have lost."""
        try:
            made = self._tables.get(order).left_on_engines.copy()
        except AgentflowError:  # the run was released meanwhile
            return {}
        held = {task: self._objects.on_engine(("value", attempt)) for task, attempt in made.items()}
        return {task: made[task] for task, value in held.items() if value is not None and value.is_lost}

    def _store(
        self, order: Order, outcome: CallOutcome, stdout: str, keep: bool, pending: PendingWrites | None
    ) -> Completion:
        """Store an attempt's return value. If that is a workflow, compile it and store its calls."""
        value = outcome.value
        outcome.value = None  # the store copies a result that has any other reference
        kind = type(value)
        grown = None
        size = 0
        findings = None
        if kind is Observed:
            value, findings = value
            kind = type(value)
        items = _NOT_EXPANDED
        is_cached = issubclass(kind, CachedResult)
        is_stored_as_it_is = is_cached or kind in _STORED_AS_IT_IS
        if keep and findings:
            self._tables.cache.keep_findings(order.attempt, findings)
        if order.kind is EXPAND and kind in ON_ENGINE:
            items = value.length
        elif order.kind is EXPAND:
            items = len(value.receipt.items if is_cached else value.value)
        # The first test only saves the time of `isinstance` for the commonest results.
        is_workflow = not is_stored_as_it_is and isinstance(value, Workflow)
        if kind is Unstored:
            size = value.size
        elif is_workflow and order.kind in CALLS:
            grown, table = self._compile_returned(order, value)
            size = self._objects.put(("payload", growth_of(order.attempt)), table) if keep else 0
        elif keep:
            withdraw = None
            if self._tables.has_seen_cache:
                withdraw = self._record_in_cache(order, value, outcome, findings, pending)
            if not is_stored_as_it_is:
                value = Result(value, functools.partial(self._count_readers, order))
            try:
                size = value.put(self._objects, order.attempt) if is_cached else self._put_value(order, value)
            except Exception:
                if withdraw is not None:
                    withdraw()  # the task fails, so its result must not be cached
                raise
        elif pending is not None and pending.start is not None and order.kind in CALLS:
            self._record_late(order, value, outcome, findings, pending)
        return Completion(
            order.attempt,
            COMPLETED,
            outcome.started,
            outcome.finished,
            outcome.cpu_s,
            size,
            stdout=stdout,
            items=items,
            grown=grown,
            is_unstored=kind is Unstored,
            peak_bytes=outcome.peak_bytes,
            warnings=outcome.warnings,
            is_cached=is_cached,
        )

    def _store_rows(
        self, carrier: Order, outcome: CallOutcome, stdout: str, keep: bool, pending: PendingWrites | None
    ) -> Completion:
        """Store each result of a joint call as that of its own task."""
        values, findings = outcome.value if type(outcome.value) is Observed else (outcome.value, None)
        outcome.value = None
        if type(values) is TemporaryValue:  # a process has written the list to a file
            with reading_inputs(self._tables.get(carrier).classes):
                values = values.read()
        if findings is not None:
            values = list(map(Observed, values, self._tables.cache.findings_of_rows(findings, values)))
        outcomes = _outcomes_of_rows(outcome, values)
        del values  # the store copies a result that has any other reference
        of_rows = self._store_rows_together(carrier, outcomes, pending) if keep else None
        if of_rows is None:
            of_rows = [
                self.complete(row, own, keep=keep, pending=pending)
                for row, own in zip(carrier.rows, outcomes, strict=True)
            ]
        return JointCompletion(
            carrier.attempt,
            COMPLETED,
            outcome.started,
            outcome.finished,
            outcome.cpu_s,
            stdout=stdout,
            peak_bytes=outcome.peak_bytes,
            warnings=outcome.warnings,
            of_rows=tuple(of_rows),
        )

    def _store_rows_together(
        self, carrier: Order, outcomes: list[CallOutcome], pending: PendingWrites | None
    ) -> list[Ended] | None:
        """Do `store_small` for the rows of a joint call if possible, and return their completions."""
        if not self.groups_small():
            return None
        result_pickler = ResultPickler(is_sent=False, constants=self._tables.get(carrier).constants())
        small = SmallOutcomes.of_outcomes(carrier.rows, outcomes, result_pickler)
        return None if small is None else self.store_small(carrier.rows, small, pending)

    def _compile_returned(self, order: Order, flow: Workflow) -> tuple[Grown, CallTable]:
        """Compile a workflow that a task has returned, with the settings and the cache of its run."""
        parent = self._tables.get(order)
        has_copies = parent.is_copy or parent.placements is not None
        grown, table = compile_growth(
            flow, parent.settings, is_cached=parent.cache is not None, has_copies=has_copies
        )
        table.traceparent = parent.traceparent
        table.code = parent.code
        table.is_copy = parent.is_copy
        if parent.with_futures is not None:
            from agentflow.execution.submission.table_futures import mark_futures

            mark_futures(table)
        if parent.uses_cache:
            self._tables.cache.extend(order, parent, flow, table)
        self._place(grown, table, parent.placements)
        return grown, table

    def _put_value(self, order: Order, value: Any) -> int:
        """Put a result into the store, and return its size."""
        size = self._objects.put(("value", order.attempt), value)
        if self._max_result_bytes is not None and size > self._max_result_bytes:
            self._objects.delete(("value", order.attempt))
            raise _too_large(order, size, self._max_result_bytes)
        return size

    def _record_in_cache(
        self,
        order: Order,
        value: Any,
        outcome: CallOutcome,
        findings: Findings | None,
        pending: PendingWrites | None,
    ) -> Callable[[], None] | None:
        """Store a result in its run's cache, if there is one. Return a function that takes it back."""
        table = self._tables.get(order)
        if table.cache is None:
            return None
        assert pending is not None, "only a simulation has none, and no cache either"
        secs = outcome.finished - outcome.started
        return self._tables.cache.record([order], table, [value], [secs], [findings], pending)

    def _record_late(
        self,
        order: Order,
        value: Any,
        outcome: CallOutcome,
        findings: Findings | None,
        pending: PendingWrites,
    ) -> None:
        """Store the result of an abandoned attempt in its run's cache."""
        if self._max_result_bytes is not None and size_bytes(plain_value(value)) > self._max_result_bytes:
            return  # its task would have failed
        self._tables.cache.record_late(order, value, outcome.finished - outcome.started, findings, pending)

    def _count_readers(self, order: Order) -> int:
        """Count the tasks that receive an order's result as an argument.

        For an item of a map this is unknown, and 0.
        """
        return self._tables.get(order).count_readers(order.call) if order.kind is CALL else 0

    def groups_small(self) -> bool:
        """Return whether the small results of a batch need nothing but `store_small`."""
        limit = self._max_result_bytes
        # Whether a result exceeds the limit must not depend on its batch, and `store_small` does not check the limit.
        all_fit_limit = limit is None or limit >= _MAX_SMALL_BYTES_IN_MEMORY
        return self._objects.groups_small and all_fit_limit

    def store_small(
        self, orders: Sequence[Order], small: SmallOutcomes, pending: PendingWrites | None
    ) -> list[Ended] | None:
        """Store small results of a batch, also in their run's cache, and return their completions.

        None means that the store has taken none of them, so that each needs `complete`.
        """
        with_findings = compress(zip(small.attempts, small.findings, strict=True), small.findings)
        for attempt, findings in with_findings:
            self._tables.cache.keep_findings(attempt, findings)
        stored_sizes = self._objects.put_small(small.attempts, small.snapshots, small.sizes)
        if stored_sizes is None:
            return None
        if self._tables.has_seen_cache:
            table = self._tables.get(orders[0])
            if table.cache is not None:
                assert pending is not None, "only a simulation has none, and no cache either"
                stored = part_of(orders, small.attempts)
                durations = map(sub, small.finished, small.started)
                self._tables.cache.record(
                    stored, table, values_of(small.snapshots), durations, small.findings, pending
                )
        return small.completions(stored_sizes)


def _outcomes_of_rows(outcome: CallOutcome, values: list[Any]) -> list[CallOutcome]:
    """Return an outcome for each of the values that a joint call has returned, with an equal share of its time."""
    count = len(values)
    shares = time_shares(outcome.started, outcome.finished, count)
    return [
        CallOutcome(value, None, started, finished, outcome.cpu_s / count)
        for value, (started, finished) in zip(values, shares, strict=True)
    ]


def _postponed_or_skipped(
    order: Order, outcome: CallOutcome, error: NotYet | TaskSkipped, stdout: str
) -> Completion:
    """Return the completion for a task that raised `NotYet` or `TaskSkipped`."""
    return Completion(
        order.attempt,
        Settlement.POSTPONED if isinstance(error, NotYet) else Settlement.SKIPPED,
        outcome.started,
        outcome.finished,
        outcome.cpu_s,
        error=ErrorReport(type(error).__name__, sendable(shorten(str(error)))),
        stdout=stdout,
        warnings=outcome.warnings,
        pause=error.wait_secs if isinstance(error, NotYet) else 0.0,
    )


def _too_large(order: Order, size: int, limit: int) -> Exception:
    return ResultTooLarge(
        f"{order.id!r} returned {size:,} bytes, and max_result_bytes is {limit:,}; return less, or write it "
        "to a file and return its name",
        task=order.id,
        size=size,
        limit=limit,
    )
