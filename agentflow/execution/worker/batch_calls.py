"""Makes the calls of one batch, in the same way on a thread, in a process and on an engine.

What the calls share is looked up once. Each call still has its own context, arguments, times, output and error.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator, Sequence

import msgspec

from agentflow.core.nodes.messages import Order
from agentflow.execution.cache.observing.observation import BatchObserver
from agentflow.execution.task_context.current_task import enter
from agentflow.execution.worker.attempt import BatchContext
from agentflow.execution.worker.call_runner import CallRunner, HeldInputs, Perform
from agentflow.executors.base import CallOutcome, Clock, perform, sampled
from agentflow.task_output import captured_output

__all__ = ["batch_calls"]


@contextlib.contextmanager
def batch_calls(
    runner: CallRunner,
    orders: Sequence[Order],
    context: BatchContext,
    *,
    cpu_clock: Clock,
    set_variables: Callable[[Order], None] | None = None,
) -> Iterator[Callable[[Order, HeldInputs | None], CallOutcome]]:
    """Yield the `perform` of a `BatchRun` on this thread. `set_variables` is called first in each call's context."""
    capture, clock, cpu_clock = captured_output.current(), runner.clock, sampled(cpu_clock)
    worker, pool, locked = context.worker, context.pool, context.locked
    prepared: Perform | None = None

    def call(order: Order, given: HeldInputs | None) -> object:
        nonlocal prepared
        if set_variables:
            set_variables(order)
        enter(order, worker, pool, locked)
        if prepared is None:  # within an attempt, which reports it if the calls cannot be read
            prepared = runner.prepare(orders, msgspec.structs.replace(context, observer=observer))
        return prepared(order, given)

    with contextlib.closing(BatchObserver()) as observer:
        yield functools.partial(perform, call, clock, capture, "", cpu_clock)
