"""The orders of one slot while a worker process runs them, as the worker sees it.

Law: every order ends in one completion. If several share a process that dies, or a shipment that cannot be made or read,
none of them fails for it: each is run again alone, where the failure has one owner.
"""

from __future__ import annotations

import contextlib
import glob
import os
import time
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from agentflow.core.control.commands import Completion, Settlement
from agentflow.core.nodes.messages import Order
from agentflow.errors import Unpicklable
from agentflow.execution.call_runner import BatchLost, CallRunner, GivenBack, Unstored
from agentflow.execution.shipped_batch import RETURNED, UNSTORED, VALUE, End, ShippedBatch
from agentflow.execution.shipping import InFile, Pickled, Shipper
from agentflow.executors.base import Call, CallOutcome
from agentflow.executors.remote import unpack_outcome
from agentflow.ids import AttemptId, NodeId
from agentflow.objects.temporary_values import TemporaryValue

__all__ = ["ProcessBatch"]

COMPLETED = Settlement.COMPLETED


class ProcessBatch:
    """Ships orders to a process, and turns what comes back into completions; see `ProcessRunner.start_prepared`.

    Parameters
    ----------
    orders : sequence of Order
        One, or those of a batch.
    calls : CallRunner
        Finds their calls, and stores what comes of them.
    shipper : Shipper
        Packs calls and inputs.
    worker : str
        Whose orders they are.
    whole_call : callable
        Returns an order's call with all its arguments in place. A single order that cannot be shipped is sent in that
        form, which needs less to be picklable and names the part that is not.
    report : callable
        Takes completions.
    """

    def __init__(
        self,
        orders: Sequence[Order],
        calls: CallRunner,
        shipper: Shipper,
        *,
        worker: NodeId,
        whole_call: Callable[[Order], Call],
        report: Callable[[list[Completion]], None],
    ) -> None:
        self._orders = orders
        self._calls = calls
        self._shipper = shipper
        self._worker = worker
        self._whole_call = whole_call
        self._report = report
        self._left = {order.attempt: order for order in orders}
        self._files: list[TemporaryValue] = []
        """What the process may still read: its inputs, and the results that it has reported."""
        self._prefix = ""
        self._is_whole = False
        self._is_wanted = True
        self._refused: set[AttemptId] = set()
        """Attempts that ended without a value here, although the process may have passed one on."""

    def prepare(self) -> Call:
        """Return the call for the process."""
        orders, calls = self._orders, self._calls
        table = calls.table(orders[0])
        try:
            shipment = self._shipper.shipment(orders, table)
        except Unpicklable:
            if len(orders) > 1:
                raise
            self._is_whole = True
            return self._whole_call(orders[0])
        self._files = shipment.files
        with contextlib.suppress(OSError):  # without a temporary folder, all results take the pipe
            self._prefix = self._shipper.scratch.new_path()
        return ShippedBatch(
            msgspec.msgpack.encode(orders),
            shipment.calls,
            shipment.values,
            self._worker,
            self._prefix,
            (calls.clock(), time.monotonic(), calls.speed()),
            calls.max_result_bytes,
            table.settings,
        )

    def receive(self, ends: list[End]) -> None:
        """Report the ends of a batch that was cut short."""
        self._report([self._completion(*end) for end in ends])

    def finish(self, key: int, outcome: CallOutcome) -> None:
        """Report what is left when the process has answered, or has died."""
        if outcome.error is None and not self._is_whole:
            completions = [self._completion(*end) for end in outcome.value]
        else:
            if len(self._orders) > 1:
                error = BatchLost.of(self._orders, str(outcome.error))
                outcome = CallOutcome(None, error, outcome.started, outcome.finished)
            completions = [
                self._calls.complete(each, outcome, keep=self._is_wanted) for each in self._left.values()
            ]
            self._remove_unreported()
        self._files = []
        self._report(completions)

    def cancel(self) -> AttemptId | None:
        """Store nothing more; return an attempt that has not ended, for which the process is to be killed."""
        self._is_wanted = False
        return next(iter(self._left.copy()), None)

    def _completion(
        self,
        attempt: AttemptId,
        kind: int,
        payload: Any,
        started: float,
        finished: float,
        cpu_s: float,
        stdout: str,
    ) -> Completion:
        order, rest = self._left.pop(attempt), (started, finished, cpu_s, stdout)
        if kind == VALUE and type(payload) is Pickled:
            outcome = unpack_outcome(payload.data, None, rest)
        elif kind == VALUE:
            if type(payload) is InFile:
                self._files.append(payload := TemporaryValue(*payload))
            outcome = CallOutcome(payload, None, *rest)
        elif kind == UNSTORED:
            outcome = CallOutcome(Unstored(payload), None, *rest)
        elif kind == RETURNED:
            outcome = CallOutcome(None, GivenBack(), *rest)
        else:
            outcome = unpack_outcome(b"", payload, rest)
        if self._refused and kind != RETURNED and any(each in self._refused for _, each in order.inputs):
            outcome = CallOutcome(
                None, BatchLost("a result that it took in its batch could not be stored"), *rest
            )
        completion = self._calls.complete(order, outcome, keep=self._is_wanted)
        if completion.settlement is not COMPLETED:
            self._refused.add(attempt)
        return completion

    def _remove_unreported(self) -> None:
        """Delete the files that a process wrote before it died."""
        reported = {each.path for each in self._files}
        for path in glob.glob(f"{glob.escape(self._prefix)}.*") if self._prefix else ():
            if path not in reported:
                with contextlib.suppress(FileNotFoundError):  # the cluster was closed meanwhile
                    os.unlink(path)
