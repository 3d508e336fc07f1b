"""Executes the orders of one slot one after another: a single order, or a batch.

Law: each order ends once and has its own arguments. Ends are reported in the order of the batch, and a task whose
dependency in the batch has no value is returned, not run.

Law: a large value is held here, and never stored, only if its last reader is in the batch and has started. Whenever
the batch ends early or a task fails, all that is held is stored.

The same code runs in a worker's thread, in a worker process and in a simulation.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Generic, NamedTuple, TypeVar

import msgspec

from agentflow._util.forks import Birthplace
from agentflow.core.control.batching import LARGE_BYTES
from agentflow.core.nodes.messages import Order
from agentflow.core.scheduling import Workflow
from agentflow.errors import Unpicklable
from agentflow.execution.call_runner import Given, GivenBack, Unstored
from agentflow.executors.base import CallOutcome
from agentflow.executors.threads import end_child
from agentflow.ids import AttemptId
from agentflow.objects.lending import Kept, Result, take
from agentflow.objects.sizes import size_bytes

__all__ = ["BatchRun", "patience_secs"]

GRACE_SECS: Final = 0.1
"""A batch is cut short when it has taken this long and twice as long as expected."""

REPORT_CHARS: Final = 1 << 22
ERROR_CHARS: Final = 40_000
"""A batch is also cut short when its output and errors could make a report too long; an error counts as the longest."""

_End = TypeVar("_End")


def patience_secs(orders: Sequence[Order]) -> float:
    """Return after how long a batch is cut short."""
    return GRACE_SECS + 2 * orders[0].expected_secs


class _Held(NamedTuple):
    order: Order
    outcome: CallOutcome
    kept: Kept
    size: int


class BatchRun(Generic[_End]):
    """One execution of the orders of a slot.

    Parameters
    ----------
    orders : sequence of Order
        In the order in which to run them.
    perform : callable
        `perform(order, given)` calls a task and returns its outcome; see `CallRunner.perform`.
    finish : callable
        `finish(order, outcome)` stores a value. It returns the attempt's end, and whether later tasks can read the value.
    report : callable
        Takes the ends so far when the batch is cut short; called on the thread that cuts.
    max_bytes : int, optional
        A larger value is not held, so that `finish` can refuse it.
    """

    def __init__(
        self,
        orders: Sequence[Order],
        perform: Callable[[Order, Given | None], CallOutcome],
        finish: Callable[[Order, CallOutcome], tuple[_End, bool]],
        report: Callable[[list[_End]], None],
        max_bytes: int | None = None,
    ) -> None:
        self._orders = orders
        self._perform = perform
        self._finish = finish
        self._report = report
        self._max_bytes = max_bytes
        self._lock = threading.Lock()
        self._waiting = deque(orders)
        self._running: Order | None = None
        self._ends: dict[AttemptId, _End | None] = {}
        """In the order of the batch; None for a held value, whose end is not known yet."""
        self._consumed_later = {attempt for order in orders for attempt in order.last}
        self._held: dict[AttemptId, _Held] = {}
        self._without_value: set[AttemptId] = set()
        self._report_chars = 0
        self._is_cancelled = False

    def run(self, *, timed: bool = True) -> list[_End]:
        """Run the orders and return the ends that were not reported; if `timed`, a timer cuts a slow batch short."""
        timer = None
        if timed and len(self._orders) > 1:
            timer = threading.Timer(patience_secs(self._orders), self.cut)
            timer.name, timer.daemon = "agentflow-batch-timer", True
            timer.start()
        try:
            self._run()
        finally:
            if timer is not None:
                timer.cancel()
        with self._lock:
            return self._take_ends()

    def cut(self) -> None:
        """Return the orders that have not started, and report what has ended; from any thread."""
        with self._lock:
            while self._waiting:
                self._give_back(self._waiting.popleft())
            if ends := self._take_ends():
                self._report(ends)

    def cancel(self) -> AttemptId | None:
        """Start no more orders and drop the ends so far; return the attempt that is running."""
        with self._lock:
            if not self._is_cancelled:  # the end of the attempt that was running then is still reported
                self._is_cancelled = True
                self._waiting.clear()
                self._consumed_later.clear()
                self._held.clear()
                self._ends.clear()
            return None if self._running is None else self._running.attempt

    def _run(self) -> None:
        lock, waiting, ends, perform, finish = (
            self._lock,
            self._waiting,
            self._ends,
            self._perform,
            self._finish,
        )
        birthplace = Birthplace("", "")
        while True:
            with lock:
                if not waiting:
                    return
                order = waiting.popleft()
                if self._without_value and any(each in self._without_value for _, each in order.inputs):
                    self._give_back(order)
                    continue
                self._running, given = order, None
                if self._held or order.last:
                    order, given = self._prepare(order)
            outcome = perform(order, given)
            if not birthplace.is_here:
                end_child(outcome)
            self._report_chars += len(outcome.stdout) + (0 if outcome.error is None else ERROR_CHARS)
            if order.attempt in self._consumed_later and self._hold(order, outcome):
                continue
            end, has_value = finish(order, outcome)
            del outcome, given  # the next task must not wait for their memory
            with lock:
                ends[order.attempt], self._running = end, None
                if not has_value:
                    self._without_value.add(order.attempt)
                    self._store_held()
            if self._report_chars > REPORT_CHARS:
                self.cut()

    def _prepare(self, order: Order) -> tuple[Order, Given]:
        """Return the held values that an order takes, and the order without what it may no longer consume."""
        if not self._consumed_later:
            return msgspec.structs.replace(order, last=()), {}
        given: Given = {}
        for _, attempt in order.inputs:
            if attempt not in self._held:
                continue
            if attempt in order.last:
                self._end_unstored(self._held[attempt])
                box = [self._held.pop(attempt).kept]
                given[attempt] = take(box) or box[0]
            else:
                given[attempt] = self._held[attempt].kept
        return order, given

    def _hold(self, order: Order, outcome: CallOutcome) -> bool:
        """Keep a large result here instead of storing it; return whether that was done."""
        if outcome.error is not None or isinstance(outcome.value, Workflow):
            return False
        size = size_bytes(outcome.value)
        if size < LARGE_BYTES or (self._max_bytes is not None and size > self._max_bytes):
            return False
        result, outcome.value = Result(outcome.value), None
        try:
            kept = result.keep(size)
        except (Unpicklable, MemoryError) as error:
            outcome.error = error
            return False
        with self._lock:
            if not self._consumed_later:  # the batch was cut short meanwhile
                outcome.value = kept
                return False
            self._held[order.attempt] = _Held(order, outcome, kept, size)
            self._ends[order.attempt] = self._running = None
        return True

    def _give_back(self, order: Order) -> None:
        self._ends[order.attempt] = self._finish(order, CallOutcome(None, GivenBack(), 0.0, 0.0))[0]
        self._without_value.add(order.attempt)

    def _store_held(self) -> None:
        """Store all held values and consume none from now on: a task that runs again may need any of them."""
        self._consumed_later.clear()
        for attempt in list(self._held):
            held = self._held.pop(attempt)
            end, has_value = self._finish(held.order, msgspec.structs.replace(held.outcome, value=held.kept))
            if has_value:
                self._ends[attempt] = end
            else:  # Readers have used it already, so its task has not failed. It runs again if it is needed.
                self._end_unstored(held)

    def _end_unstored(self, held: _Held) -> None:
        outcome = msgspec.structs.replace(held.outcome, value=Unstored(held.size))
        self._ends[held.order.attempt] = self._finish(held.order, outcome)[0]

    def _take_ends(self) -> list[_End]:
        self._store_held()
        ends = [end for end in self._ends.values() if end is not None]
        self._ends.clear()
        return ends
