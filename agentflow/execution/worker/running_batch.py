"""The interface through which a worker controls its work, wherever that runs.

`ThreadBatch`, `ProcessBatch`, `EngineBatch` and `SingleAttempt` implement it, and `BatchFactory` chooses among them.

`WorkerRunner` calls `start`, and when the runner has finished, `finish` and `release_output`. In between it may interrupt
the batch with `expire`, `cancel`, `recall` or `cut`. To *return* an order is to give it back to the masters unstarted.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from agentflow.core.control.commands import Completion, Ended
from agentflow.core.nodes.messages import Order
from agentflow.execution.placement.function_placement import Location
from agentflow.execution.telemetry.stacks import Stack
from agentflow.execution.worker.call_runner import CallRunner
from agentflow.execution.worker.open_orders import OpenOrders
from agentflow.execution.worker.work import Work
from agentflow.executors.base import CallOutcome, Done
from agentflow.executors.timeouts import Alarms
from agentflow.ids import AttemptId
from agentflow.task_output.live_output import OutputBoard


class RunningBatch(Protocol):
    """The orders of one slot on one kind of executor. A single order is a batch of one.

    The runner's thread calls `finish`. Any thread may interrupt the batch meanwhile.

    Attributes
    ----------
    work : Work
        Its orders and their context.
    location : Location
        Where its calls are made.
    can_return : bool
        Whether its unstarted orders can go back to the masters.
    """

    work: Work
    location: Location
    can_return: bool

    def start(self, ended: Done) -> None:
        """Pass the batch to its runner as one call. `ended` receives the outcome of that call."""

    def finish(self, outcome: CallOutcome) -> Sequence[Ended]:
        """Complete the attempts that are not reported yet, given the outcome that `ended` has received."""

    def release_output(self, outcome: CallOutcome) -> None:
        """Update the board of live output after the last report."""

    def expire(self, attempt: AttemptId, outcome: CallOutcome) -> Completion | None:
        """Handle a timeout. Return the attempt's completion if the worker has to report it and stop the call."""

    def cancel(self) -> AttemptId | None:
        """Start no more calls if possible, and return the attempt that may be running."""

    def recall(self) -> None:
        """Return the unstarted orders when the current call ends."""

    def cut(self) -> None:
        """Return the unstarted orders now, because the current call waits for other tasks.

        Only a call in this process can tell the worker that it waits.
        """

    def stack(self, order: Order) -> Stack:
        """Return the stack of an attempt that is not running on a thread of this process. This may block."""


@dataclass(frozen=True, slots=True)
class WorkerServices:
    """What the batches of one worker use.

    Attributes
    ----------
    calls : CallRunner
        Looks up the calls and stores the results.
    orders : OpenOrders
        The worker's unreported orders.
    board : OutputBoard
        Collects the output of running attempts.
    alarms : Alarms
        Cuts slow batches short.
    report : callable
        `report(completions, work)` reports attempts while their batch is still running.
    receive : callable
        Receives the other messages of the calls, such as `Called`, `Marked` and `LostTime`.
    """

    calls: CallRunner
    orders: OpenOrders
    board: OutputBoard
    alarms: Alarms
    report: Callable[[Sequence[Ended], Work], None]
    receive: Callable[[Any], None]

    def complete_unreported(self, work: Work, outcome: CallOutcome) -> list[Completion]:
        """Do `Work.complete_rest` for the orders that the worker has not reported."""
        return work.complete_rest([order for order in work.orders if order.attempt in self.orders], outcome)
