"""How an order becomes work in a simulation: performed at the end of its virtual time."""

from __future__ import annotations

import contextvars
import functools
from collections.abc import Sequence
from typing import Any

from agentflow.core.control.commands import Completion
from agentflow.core.nodes.messages import Order
from agentflow.errors import InvalidConfig
from agentflow.execution.batch_run import BatchRun, time_limit_secs
from agentflow.execution.call_runner import CallRunner, HeldInputs
from agentflow.execution.current_task import enter
from agentflow.execution.locks import NO_LOCKS
from agentflow.executors import perform
from agentflow.executors.base import CallOutcome
from agentflow.ids import AttemptId, NodeId
from agentflow.runtime.virtual import BatchOutcome, VirtualDriver

__all__ = ["VirtualBench"]


class VirtualBench:
    """Performs orders for a virtual driver: at the end of their time, on its own thread.

    A task takes its estimated duration; one that does nothing but sleep takes as long as it would sleep, and no
    real time.

    Parameters
    ----------
    bench : CallRunner
        Turns orders into calls.
    driver : VirtualDriver
        Moves the time.
    """

    def __init__(self, bench: CallRunner, driver: VirtualDriver) -> None:
        self._bench = bench
        self._driver = driver
        driver.perform = self.perform
        driver.duration_of = self.lasting

    def lasting(self, work: Order | Sequence[Order]) -> float:
        """Say after how many virtual seconds an order ends, or a batch ends or is cut short."""
        if not isinstance(work, Order):
            return min(sum(map(self.lasting, work)), time_limit_secs(work))
        slept = self._bench.sleeps(work)
        return work.duration if slept is None else slept

    def perform(
        self, node_id: NodeId, attempt: AttemptId, work: Order | Sequence[Order]
    ) -> Completion | BatchOutcome:
        """Do what an order or a batch says, now that its time is over."""
        now = self._driver.now
        if isinstance(work, Order):
            return self._bench.complete(
                work, self._outcome(node_id, work, None, now - self.lasting(work), now)
            )
        return self._perform_batch(node_id, work)

    def _perform_batch(self, node_id: NodeId, orders: Sequence[Order]) -> BatchOutcome:
        """Run a batch at once. The task during which it is cut short reports its end later, by itself."""
        now = self._driver.now
        began = clock = now - self.lasting(orders)
        parts: list[tuple[float, list[Completion]]] = []

        def perform_one(order: Order, given: HeldInputs | None) -> CallOutcome:
            nonlocal clock
            started, clock = clock, clock + self.lasting(order)
            if clock > began + time_limit_secs(orders):
                batch.cut()
            return self._outcome(node_id, order, given, started, clock)

        def finish(order: Order, outcome: CallOutcome) -> tuple[Completion, bool]:
            completion = self._bench.complete(order, outcome)
            return completion, completion.has_value

        batch = BatchRun(
            orders, perform_one, finish, lambda ends: parts.append((0.0, ends)), self._bench.max_result_bytes
        )
        rest = batch.run(timed=False)
        parts.append((max(clock - now, 0.0), rest))
        return BatchOutcome(
            tuple((delay, tuple((each.attempt, each) for each in ends)) for delay, ends in parts if ends)
        )

    def _outcome(
        self, node_id: NodeId, order: Order, given: HeldInputs | None, started: float, finished: float
    ) -> CallOutcome:
        # How long it really took is nothing that a seed fixes, so only what came of it is kept.
        call = functools.partial(contextvars.copy_context().run, self._perform, node_id, order, given)
        done = perform(call, clock=lambda: self._driver.now)
        return CallOutcome(done.value, done.error, started, finished)

    def _perform(self, node_id: NodeId, order: Order, given: HeldInputs | None) -> Any:
        if order.locks:  # of a workflow that a task returned; what is submitted is refused before
            raise InvalidConfig(f"{order.id!r} declares locks, and {NO_LOCKS}", field="locks")
        enter(order, node_id)
        return None if self._bench.sleeps(order) is not None else self._bench.perform(order, given)
