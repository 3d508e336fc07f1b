"""The worker's side of a batch on Dask or Ray. `engine_calls` packs it, and `engine_job` runs it."""

from __future__ import annotations

import functools
import pickle
import threading
import weakref
from collections.abc import Callable, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from agentflow.core.control.commands import Completion, Ended, TaskKind, TaskWarning
from agentflow.core.control.rules import RULES
from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.order_range import attempts_of
from agentflow.core.scheduling import TaskPriority
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.task_ids import ParsedId
from agentflow.execution.engines.engine_calls import Arguments, Packer
from agentflow.execution.engines.engine_classes import definitions_by_engine_id
from agentflow.execution.engines.engine_job import (
    LARGE_BYTES,
    EngineJob,
    FolderUnseen,
    LeftOnEngine,
    Progress,
    Running,
)
from agentflow.execution.placement.function_placement import Location
from agentflow.execution.processes.batch_reports import ReportReader, shifted
from agentflow.execution.processes.shipping import Pickled
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.submission.future_arguments import FutureArgument
from agentflow.execution.telemetry.stacks import ON_EXECUTOR, Stack
from agentflow.execution.worker.caching import FarFolder
from agentflow.execution.worker.completions import BatchLost
from agentflow.execution.worker.open_orders import OpenOrders
from agentflow.execution.worker.running_batch import WorkerServices
from agentflow.execution.worker.work import Work
from agentflow.executors.adapter import Adapter, InputLost, Job, Returned
from agentflow.executors.base import CallOutcome, Done
from agentflow.executors.dispatcher import SUSPECT_DEATHS, EngineCall
from agentflow.executors.futures import ExecutorRunner
from agentflow.executors.remote import SentOutcome, unpack_outcome
from agentflow.executors.timeouts import Alarms
from agentflow.ids import AttemptId
from agentflow.objects.engine_values import EngineValue
from agentflow.serialization.pickling import dumps
from agentflow.task_output.live_output import LiveOutput
from agentflow.task_output.log_records import process_id, settings

QUIET_BYTES: Final = 1 << 29
"""So much of an engine's intermediate results may pass through this process before it warns."""

_fetched: Final[weakref.WeakKeyDictionary[Adapter, int]] = weakref.WeakKeyDictionary()
"""The bytes of intermediate results that have left each engine only to be written to files."""

_unseen: Final[weakref.WeakKeyDictionary[Adapter, set[str]]] = weakref.WeakKeyDictionary()
"""The cache folders that some worker of each engine does not see.

Threads share this and `_fetched` without a lock. A lost update costs a round trip, or delays a warning.
"""


class _Received(NamedTuple):
    """A job's progress, the references of its values, and when that arrived."""

    progress: Progress
    references: Sequence[Any]
    now: float


class EngineBatch(EngineCall):
    """The `RunningBatch` on an engine. It sends the orders as one job, and converts its reports to completions.

    The runner prepares and reads it on one thread at a time. Messages and timeouts come on others, and `_lock` guards the
    completions.

    Parameters
    ----------
    work : Work
        A single order or a batch.
    services : WorkerServices
        Those of its worker.
    runner : ExecutorRunner
        The runner with the engine's adapter.
    """

    location = Location.EXECUTOR
    can_return = False

    def __init__(self, work: Work, services: WorkerServices, runner: ExecutorRunner) -> None:
        assert runner.adapter is not None, "other executors take single attempts"
        self.work = work
        self._runner = runner
        self._adapter = runner.adapter
        self._calls = services.calls
        self._board = services.board
        self._report: Callable[[Sequence[Ended]], None] = lambda ends: services.report(ends, work)
        self._reports = ReportReader(work, services.calls, self._adopt)
        self._context = functools.cache(work.sent_context)
        self._lock = threading.Lock()
        self._inputs: list[EngineValue | FutureArgument] = []
        self._arguments = Arguments()
        self._references: Sequence[Any] = ()
        """Those of the reports that are being completed."""
        self._execution = b""
        self._folder: FarFolder | None = None
        self._deaths: dict[int, int] = {}
        """The run's `engine_deaths`. They outlast an attempt, since that ends if a death takes one of its inputs."""

    def start(self, ended: Done) -> None:  # noqa: D102
        self._runner.start(self.work.key, self, ended)

    def cancel(self) -> AttemptId | None:
        """Return the first attempt that is not reported yet. The engine may be ahead of it."""
        return self._reports.left.first

    def recall(self) -> None:
        """Do nothing: the engine keeps its orders."""

    def cut(self) -> None:
        """Do nothing: the job cuts the batch itself if its call lasts."""

    def stack(self, order: Order) -> Stack:  # noqa: D102
        return ON_EXECUTOR

    def release_output(self, outcome: CallOutcome) -> None:  # noqa: D102
        self._board.tidy()

    # --- Sending ----------------------------------------------------------------------------------------------

    @property
    def may_resubmit(self) -> bool:  # noqa: D102
        # Unless the job lacked an input, one of its calls may have ended the process. The masters then divide them.
        is_unbegun = not (self.has_begun or self._execution) and any(each.is_lost for each in self._inputs)
        return len(self.work.orders) == 1 or is_unbegun

    def prepare(self, capture: int) -> Job:  # noqa: D102
        work, adapter, calls = self.work, self._adapter, self._calls
        first, table = work.orders[0], calls.table(work.orders[0])
        cache = self._far_folder(table)
        packer = Packer(adapter, calls, table, may_read_cache=cache is not None)
        self._arguments = packer.arguments
        try:
            packer.add(work.orders)
        finally:  # an error is that of the first order
            self._return_after(max(packer.count, 1))
        orders, self._deaths = work.orders, table.engine_deaths
        is_suspect = bool(self._deaths) and any(each.task in self._deaths for each in orders)
        self.runs_alone = len(orders) == 1 and self._deaths.get(first.task, 0) >= SUSPECT_DEATHS
        if cache is not None:
            cache = calls.cache.with_keys(cache, orders, table)
        # The results of a joint call are divided here.
        may_leave_values = calls.objects.holds_engine_values and not first.rows
        job = EngineJob(
            orders=msgspec.msgpack.encode(orders),
            calls=packer.pack(self._context()),
            values=packer.values,
            futures=[each.name for each in packer.futures],
            definitions=definitions_by_engine_id() if packer.futures else {},
            code=packer.code(),
            cache=cache,
            reads_cache=packer.reads_cache,
            is_suspect=is_suspect,
            sender=process_id(),
            program=dumps(settings()),
            capture=capture,
            speed=calls.speed() or 1.0,
            max_bytes=calls.max_result_bytes,
            leaves_values=may_leave_values and not _is_last_recomputation(orders, table),
            is_copied=adapter.copies_values and len(orders) == 1,
        )
        self.has_begun, self._inputs = False, [*packer.load.inputs, *packer.futures]
        references = [*packer.load.references, *(each.future for each in packer.futures)]
        call = table.calls[first.call]
        name = "task" if call is None else name_of(call.fn)
        return Job(
            name=name,
            run=job,
            inputs=references,
            receive=self._receive,
            calls=len(orders),
            priority=_priority(first, is_suspect),
            resources=dict(first.resources),
            annotations=table.settings.annotations,
            runs_alone=self.runs_alone,
            # To start it again would only kill more workers. Asking costs round trips, which other jobs are spared.
            runs_once=self.runs_alone or (is_suspect and len(orders) > 1),
        )

    def _return_after(self, count: int) -> None:
        """Give the orders after the first few back to the masters."""
        work = self.work
        with self._lock:
            rest, work.orders = work.orders[count:], work.orders[:count]
            for each in rest:
                self._reports.left.remove(each.attempt)
            self._report(self._calls.give_back(attempts_of(rest)))

    def _far_folder(self, table: CallTable) -> FarFolder | None:
        """Return the run's cache without keys, unless the engine's workers cannot use it."""
        if table.cache is None or table.cache.path in _unseen.get(self._adapter, ()):
            return None
        if self._folder is None and (folder := self._calls.cache.far_folder(table)) is not None:
            self._folder = folder
            weakref.finalize(self, folder.close)
        return self._folder

    def lose(self, positions: tuple[int, ...]) -> None:  # noqa: D102
        for at in positions:
            self._inputs[at].lose()

    def suspect(self, deaths: int) -> None:  # noqa: D102
        orders = self.work.orders
        # The wait for a new worker, or for its turn there, is no run time.
        if self.work.stopwatch is not None:
            self.work.stopwatch.reset()
        own = deaths if len(orders) == 1 else 0  # most calls of a batch had ended, or not begun
        for each in orders:
            self._deaths[each.task] = self._deaths.get(each.task, 0) + own

    # --- Receiving --------------------------------------------------------------------------------------------

    def _receive(self, posted: Returned) -> None:
        message = pickle.loads(posted.report)
        self.has_begun = message.is_running if isinstance(message, Running) else True
        if isinstance(message, Progress):  # storing its results may block
            Alarms.aside(self._report_early, _Received(message, posted.references, self._calls.clock()))
        elif isinstance(message, LiveOutput):
            self._board.put(message)
        elif isinstance(message, int) and self.work.stopwatch is not None:
            self.work.stopwatch.mark(message)

    def _report_early(self, received: _Received) -> None:
        with self._lock:
            if self.work.is_wanted and self._is_first_execution(received.progress):
                self._report(self._complete(received))

    def read(self, returned: Returned) -> SentOutcome:  # noqa: D102
        found = pickle.loads(returned.report)
        if isinstance(found, FolderUnseen) and (keys := self._calls.table(self.work.orders[0]).cache):
            _unseen.setdefault(self._adapter, set()).add(keys.path)
        if isinstance(found, InputLost):
            raise found
        packed, logged, pid = found
        outcome = unpack_outcome(*packed)
        if outcome.error is None:
            outcome.value = _Received(outcome.value, returned.references, self._calls.clock())
        if len(self.work.orders) == 1:  # a batch may have returned its orders unstarted
            self._deaths.pop(self.work.orders[0].task, None)
        return SentOutcome(outcome, logged, pid)

    def finish(self, outcome: CallOutcome) -> Sequence[Ended]:
        """Complete the remaining attempts after the job has ended."""
        received, outcome.value = outcome.value, None
        with self._lock:
            self._arguments.hold_briefly()
            self._inputs, self._arguments = [], Arguments()
            if self._folder is not None:
                self._folder.close()
            if outcome.error is None and self._is_first_execution(received.progress):
                return self._complete(received)
            outcome.error = outcome.error or BatchLost(f"its worker of {self._adapter.name} died")
            completions = self._reports.complete_rest(outcome)
            self._reports.left = OpenOrders()
            return completions

    def expire(self, attempt: AttemptId, outcome: CallOutcome) -> Completion | None:
        """Return the completion of an attempt that has exceeded its timeout, unless it has ended. Report the others."""
        with self._lock:
            left = self._reports.left
            if attempt not in left:
                return None
            self.work.expired[attempt], self.work.is_wanted, self.has_begun = outcome, False, True
            completions = {each.attempt: each for each in self._reports.complete_rest(outcome)}
            own = completions.pop(attempt)
            for each in completions:
                left.remove(each)
            self._report(list(completions.values()))
            return own

    def _is_first_execution(self, progress: Progress) -> bool:
        """Return whether reports continue the earlier ones. The tasks of another execution may have read other values."""
        self._execution = self._execution or progress.execution
        return self._execution == progress.execution

    def _complete(self, received: _Received) -> Sequence[Ended]:
        (ends, sent_at, _), self._references, now = received
        try:
            return self._reports.receive(
                [shifted(end, now - sent_at) for end in ends if end[0] in self._reports.left]
            )
        finally:
            self._references = ()

    def _adopt(self, order: Order, payload: Any, outcome: CallOutcome) -> None:
        if type(payload) is Pickled:
            if not self._calls.objects.holds_engine_values:
                outcome.warnings += self._count_fetched(order, len(payload.data), "objects=")
            return
        assert type(payload) is LeftOnEngine, "a job ships nothing else"
        at, size, length, written = payload
        outcome.value = EngineValue(
            self._adapter,
            self._references[at],
            size,
            length=length,
            written=written,
            is_final=self._is_final(order),
        )
        table = self._calls.table(order)
        table.left_on_engines[order.task] = order.attempt
        if written is None and table.cache is not None:
            outcome.warnings += self._count_fetched(order, size, "cache=")

    def _count_fetched(self, order: Order, size: int, store: str) -> tuple[TaskWarning, ...]:
        """Count a result that this process writes to a store. Return a warning as the total passes `QUIET_BYTES`."""
        if size < LARGE_BYTES or self._is_final(order):  # the program would read that anyway
            return ()
        before, name = _fetched.get(self._adapter, 0), self._adapter.name
        _fetched[self._adapter] = before + size
        if not before <= QUIET_BYTES < before + size:
            return ()
        remedy = (
            "give cache= a folder that its workers see at the same path, or " if store == "cache=" else ""
        )
        text = (
            f"over {QUIET_BYTES >> 20} MiB of intermediate results have passed from {name} through this program, "
            f"because it writes the files of {store}. To leave them on {name}, {remedy}run this job on "
            f"af.Cluster(executor=...) without {store}"
        )
        return (TaskWarning(text, (("builtins", "UserWarning"),), "agentflow", 0, __name__),)

    def _is_final(self, order: Order) -> bool:
        table, at = self._calls.table(order), order.call
        if order.kind is not TaskKind.CALL:  # the readers of an item are those of its map
            at = table.position[ParsedId(table.name_at(at)).without_expander]
        return not table.count_readers(at)


def _is_last_recomputation(orders: Sequence[Order], table: CallTable) -> bool:
    """Return whether the masters may refuse to compute a result again, so that it must not die with another worker."""
    left = table.left_on_engines
    return bool(left) and any(each.number > RULES.lineage_limit and each.task in left for each in orders)


def _priority(order: Order, is_suspect: bool) -> int:
    """Return a job's priority on the engine. Within a task's own priority, work that has been begun goes first."""
    # A reader may free its inputs, and the others hold up further tasks while they wait.
    is_begun = is_suspect or order.inputs or order.locks or order.is_capped or order.reach_secs
    return 2 * (order.priority - TaskPriority.MEDIUM) + bool(is_begun)
