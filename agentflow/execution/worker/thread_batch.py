"""Runs a batch of orders on one of agentflow's own threads.

`ThreadBatch` only connects the parts: `BatchRun` goes through the orders, `batch_calls` makes each call, and `CallRunner`
stores the results, all on that thread. The worker interrupts the batch from other threads; see `RunningBatch`.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence

from agentflow.core.control.commands import Completion, Ended
from agentflow.core.nodes.messages import Order
from agentflow.execution.placement.function_placement import Location
from agentflow.execution.telemetry.core_waits import CoreWaitClock
from agentflow.execution.telemetry.stacks import OUTSIDE_CALL, Stack
from agentflow.execution.worker.batch_calls import BatchCalls
from agentflow.execution.worker.batch_run import BatchRun
from agentflow.execution.worker.call_arguments import HeldInputs
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.execution.worker.running_batch import WorkerServices
from agentflow.execution.worker.work import Work
from agentflow.executors.base import THREAD_TIME, BoundCall, CallOutcome, Done
from agentflow.executors.peak_memory import peak_meter
from agentflow.ids import AttemptId
from agentflow.task_output import captured_output


class ThreadBatch:
    """The `RunningBatch` on a thread. `submit(call, ended)` has a thread make `call`, and pass its outcome to `ended`."""

    location = Location.THREAD
    can_return = True

    def __init__(
        self, work: Work, services: WorkerServices, submit: Callable[[BoundCall, Done], None]
    ) -> None:
        self.work = work
        self._services = services
        self._submit = submit
        self._core_waits = CoreWaitClock()
        # The callbacks do not refer to this object, so that it is freed without the garbage collector.
        self._batch = BatchRun[Ended](
            work.orders,
            finish=functools.partial(_complete, work, services.calls),
            give_back=services.calls.give_back,
            report=functools.partial(_report, work, services, self._core_waits),
            max_bytes=services.calls.max_result_bytes,
        )

    def start(self, ended: Done) -> None:  # noqa: D102
        self._submit(self._run, ended)

    def finish(self, outcome: CallOutcome) -> Sequence[Ended]:  # noqa: D102
        if outcome.error is not None:  # of `_run` itself; the errors of tasks are in their completions
            return self._services.complete_unreported(self.work, outcome)
        ends: list[Ended] = outcome.value
        return ends

    def release_output(self, outcome: CallOutcome) -> None:
        """Do nothing: each call has released its own."""

    def expire(self, attempt: AttemptId, outcome: CallOutcome) -> Completion | None:  # noqa: D102
        if self._batch.cut() != attempt:  # it has ended this very moment
            return None
        return self.work.complete(self.work.order_of(attempt), outcome)

    def cancel(self) -> AttemptId | None:  # noqa: D102
        return self._batch.cancel()

    def recall(self) -> None:  # noqa: D102
        self._batch.recall()

    def cut(self) -> None:  # noqa: D102
        self._batch.cut()

    def stack(self, order: Order) -> Stack:  # noqa: D102
        return OUTSIDE_CALL

    def _run(self) -> list[Ended]:
        """Run the batch on this thread, and return the completions that were not reported meanwhile."""
        work = self.work
        calls = self._services.calls
        work.began_at = calls.clock()
        table = calls.table_in_memory(work.orders[0])
        if calls.groups_small():
            constants = table.constants if table else lambda: ()
            self._batch.collect_small(work.complete_small, is_sent=False, constants=constants)
        context = work.local_context(self._services.receive)
        with BatchCalls(calls, work.orders, context, cpu_clock=THREAD_TIME) as perform:
            if table is not None and table.cache is not None:  # a pickled table has no watches
                check = calls.cache.code_check(work.orders, table)
                perform = functools.partial(self._perform_and_check, perform, check)
            self._batch.report_progress()
            self._core_waits.start()
            ends = self._batch.run(perform, self._services.alarms)
        work.core_wait_secs = self._core_waits.lap()
        return ends

    def _perform_and_check(
        self,
        perform: Callable[..., CallOutcome],
        check: Callable[[int, float], None],
        index: int,
        given: HeldInputs | None,
    ) -> CallOutcome:
        """Make a call of a run with a cache, and check that the code and variables behind its key have not changed."""
        outcome = perform(index, given)
        self.work.pending.note_ended()
        check(index, outcome.finished - outcome.started)
        return outcome


def _report(work: Work, services: WorkerServices, core_waits: CoreWaitClock, ends: list[Ended]) -> None:
    """Report completions while the batch is still running."""
    work.core_wait_secs = core_waits.lap()
    services.report(work.publish(ends), work)


def _complete(work: Work, calls: CallRunner, order: Order, outcome: CallOutcome) -> tuple[Ended, bool]:
    """Store an outcome. Return its completion, and whether later tasks can read a result."""
    if len(work.orders) == 1 and captured_output.is_worker_process():
        # `ThreadRunner._perform` has begun this measurement.
        outcome.peak_bytes = peak_meter().leave(outcome.finished - outcome.started)
    completion = calls.complete(order, outcome, keep=work.is_wanted, pending=work.pending)
    return completion, completion.has_value
