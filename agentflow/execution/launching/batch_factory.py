"""Chooses the runner and the kind of `RunningBatch` for a worker's work.

The first row that applies decides:

    the work                                        its batch
    shares a slot (`concurrency=`)                  `SingleAttempt`, unless it has to move to the pool
    is for agentflow's threads                      `ThreadBatch`, or with locks `SingleAttempt`
    only combines stored results                    `SingleAttempt`, on a thread of the factory
    is for agentflow's processes                    `ProcessBatch`, or with locks `SingleAttempt`
    is for Dask or Ray                              `EngineBatch`
    is for any other executor                       `SingleAttempt`

Work for the threads may later move to a process of the pool. The worker then asks `in_process` for a new batch.
"""

from __future__ import annotations

import functools
from collections.abc import Callable

from agentflow.core.nodes.messages import Order
from agentflow.execution.launching.shared_slots import SharedSlots
from agentflow.execution.placement.function_placement import Location
from agentflow.execution.processes.process_batch import ProcessBatch, stack_in_process
from agentflow.execution.telemetry.stacks import ON_EXECUTOR, OUTSIDE_CALL, Stack
from agentflow.execution.worker.running_batch import RunningBatch, WorkerServices
from agentflow.execution.worker.single_attempt import SingleAttempt
from agentflow.execution.worker.thread_batch import ThreadBatch
from agentflow.execution.worker.work import Work
from agentflow.executors import ExecutorRunner, ProcessRunner, ThreadRunner
from agentflow.executors.base import BoundCall, Done


class BatchFactory:
    """Creates the batches of one worker. The loop calls `create`, and any thread `in_process`.

    Parameters
    ----------
    services : WorkerServices
        What the batches use.
    shared : SharedSlots
        Runs the attempts that share a slot.
    admit : callable
        `admit(threads, work, call, ended)` starts a call through the admission gate.
    """

    def __init__(
        self,
        services: WorkerServices,
        shared: SharedSlots,
        admit: Callable[[ThreadRunner, Work, BoundCall, Done], None],
    ) -> None:
        self._services = services
        self._shared = shared
        self._admit = admit
        self._combiner: ThreadRunner | None = None
        """A thread for the orders that only combine stored values."""

    def create(self, work: Work) -> RunningBatch:
        """Return the batch for new work, and change its `submits_to` if the executor does not take it directly."""
        first = work.orders[0]
        executor = work.executor
        in_shared_slot = bool(first.slot)
        if in_shared_slot and not work.needs_pool:
            work.submits_to = self._shared
        if work.is_on_own_threads:
            return self._on_own_threads(work)
        if len(work.orders) == 1 and not in_shared_slot and not self._services.calls.is_user_call(first):
            # The order only combines stored values, which need not leave this process for that.
            work.submits_to = self._combining_thread(getattr(executor, "name", "runner"))
            return self._plain_call(work, Location.THREAD)
        if isinstance(executor, ProcessRunner):
            return self.in_process(work, executor)
        if getattr(executor, "in_threads", False):
            return self._plain_call(work, Location.THREAD)
        if isinstance(work.submits_to, ExecutorRunner) and work.submits_to.adapter is not None:
            from agentflow.execution.engines.engine_batch import EngineBatch

            return EngineBatch(work, self._services, work.submits_to)
        return self._plain_call(work, Location.EXECUTOR)

    def in_process(self, work: Work, processes: ProcessRunner) -> RunningBatch:
        """Return the batch for work whose executor is agentflow's own processes."""
        if self._runs_as_batch(work):
            return ProcessBatch(work, self._services, processes)

        def submit(call: BoundCall, ended: Done) -> None:
            if work.submits_to is self._shared:
                self._shared.start(work.key, call, ended)
            else:
                run = work.orders[0].run
                processes.start_prepared(work.key, lambda: call, self._services.receive, ended, run)

        def stack(order: Order) -> Stack:
            return stack_in_process(processes, self._shared.loop_key(work.key) or work.key, order)

        return SingleAttempt(work, self._services, Location.PROCESS, submit, stack)

    def close(self, timeout_secs: float) -> list[str]:
        """End the factory's own thread, and return its name if it is still running."""
        return [] if self._combiner is None else self._combiner.close(timeout_secs)

    def _runs_as_batch(self, work: Work) -> bool:
        # A batch stores each result at once, but one that was computed after a lock was lost must be discarded.
        return work.submits_to is not self._shared and not work.orders[0].locks

    def _on_own_threads(self, work: Work) -> RunningBatch:
        is_batch = self._runs_as_batch(work)
        # Admission decides when a batch gets a thread, and moves work to the pool of processes.
        if isinstance(work.submits_to, ThreadRunner) and (is_batch or work.needs_pool):
            submit = functools.partial(self._admit, work.submits_to, work)
        else:
            submit = functools.partial(work.submits_to.start, work.key)
        if is_batch:
            return ThreadBatch(work, self._services, submit)
        return SingleAttempt(work, self._services, Location.THREAD, submit, lambda _: OUTSIDE_CALL)

    def _plain_call(self, work: Work, location: Location) -> RunningBatch:
        submit = functools.partial(work.submits_to.start, work.key)
        stack = OUTSIDE_CALL if location is Location.THREAD else ON_EXECUTOR
        return SingleAttempt(work, self._services, location, submit, lambda _: stack)

    def _combining_thread(self, name: str) -> ThreadRunner:
        if self._combiner is None:
            self._combiner = ThreadRunner(f"{name}/here", 1, clock=self._services.calls.clock, capture=0)
        return self._combiner
