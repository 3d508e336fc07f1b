"""Runs one order as a plain call of a runner.

A batch stores each result as soon as its call returns. That does not suit a task that holds locks, whose result must be
discarded if it has lost one. Nor can a shared slot (`concurrency=`) or a plain executor of the user's run a batch. In these
cases the runner only makes the call, and `finish` stores its outcome.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any

from agentflow.core.control.commands import Completion, Ended
from agentflow.core.nodes.messages import Order
from agentflow.execution.placement.function_placement import Location
from agentflow.execution.task_context.current_task import enter
from agentflow.execution.telemetry.stacks import Stack
from agentflow.execution.worker.attempt import BatchContext
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.execution.worker.running_batch import WorkerServices
from agentflow.execution.worker.work import Work
from agentflow.executors.base import BoundCall, CallOutcome, Done
from agentflow.executors.choose import stays_on_machine
from agentflow.ids import AttemptId


class SingleAttempt:
    """The `RunningBatch` whose outcome is that of its only call, and is stored after the runner has returned it.

    Parameters
    ----------
    work, services, location
        The order, its worker, and where the call is made.
    submit : callable
        `submit(call, ended)` passes the call to its runner.
    stack : callable
        Implements `RunningBatch.stack`.
    """

    can_return = False

    def __init__(
        self,
        work: Work,
        services: WorkerServices,
        location: Location,
        submit: Callable[[BoundCall, Done], None],
        stack: Callable[[Order], Stack],
    ) -> None:
        assert len(work.orders) == 1, "the masters do not batch such orders"
        self.work = work
        self.location = location
        self._services = services
        self._submit = submit
        self._stack = stack

    def start(self, ended: Done) -> None:  # noqa: D102
        self._submit(self._call(), ended)

    def finish(self, outcome: CallOutcome) -> Sequence[Ended]:  # noqa: D102
        return self._services.complete_unreported(self.work, outcome)

    def release_output(self, outcome: CallOutcome) -> None:  # noqa: D102
        work = self.work
        if not work.is_wanted:
            # The masters will not store its output, and the next task may reuse its buffer. Refreshing for each
            # task of a cancelled shared slot would take quadratic time.
            shares_slot = work.submits_to is not work.executor
            self._services.board.keep(work.key, outcome.stdout, refresh=not shares_slot)
        elif not work.is_on_own_threads:
            self._services.board.tidy()

    def expire(self, attempt: AttemptId, outcome: CallOutcome) -> Completion:  # noqa: D102
        return self.work.complete(self.work.orders[0], outcome)

    def cancel(self) -> AttemptId:  # noqa: D102
        return self.work.key

    def recall(self) -> None:
        """Do nothing: there is no other order."""

    def cut(self) -> None:
        """Do nothing: there is no other order."""

    def stack(self, order: Order) -> Stack:  # noqa: D102
        return self._stack(order)

    def _call(self) -> BoundCall:
        """Return what the runner has to call."""
        work = self.work
        calls = self._services.calls
        if self.location is Location.THREAD:
            context = work.local_context(self._services.receive)
            return functools.partial(_perform, calls, work.orders[0], context)
        # The receiver cannot read the store, so the arguments are resolved here.
        return calls.attempt_of(
            work.orders[0],
            work.sent_context(),
            pickled=getattr(work.executor, "pickles", False),
            is_local=stays_on_machine(work.executor),
        )


def _perform(calls: CallRunner, order: Order, context: BatchContext) -> Any:
    enter(order, context.worker, context.pool, context.locked)
    return calls.perform(order, None, context)
