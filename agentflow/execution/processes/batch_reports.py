"""Carries the outcomes of a batch from the process that runs it to its worker, on this machine or on an engine.

The process only calls the tasks and serializes their results. The worker decides what a failure means and
whether to retry.

Invariant: every order produces exactly one completion. If a batch's process dies, or the batch cannot be
pickled or unpickled, no task fails for it. Each runs again alone, so that the failure is attributed to the
right task.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeAlias, cast

from agentflow.core.control.commands import Completion, Ended, Settlement, TaskWarning
from agentflow.core.nodes.messages import Order
from agentflow.core.scheduling import Workflow
from agentflow.errors import AgentflowError
from agentflow.execution.cache.observing.observation import Findings, Observed
from agentflow.execution.processes.shipping import Pickled
from agentflow.execution.worker.batch_run import small_outcomes
from agentflow.execution.worker.call_runner import BatchLost, OrderReturned, SmallEnds, Unstored
from agentflow.execution.worker.work import Work
from agentflow.executors.base import CallOutcome
from agentflow.executors.remote import unpack_outcome
from agentflow.ids import AttemptId
from agentflow.objects.lending import Result, StoredValue
from agentflow.objects.small_results import classes_in
from agentflow.serialization.exceptions import copy_exception, pack_exception
from agentflow.serialization.packing import pack

__all__ = ["End", "ReportReader", "ReportWriter", "shifted"]

COMPLETED = Settlement.COMPLETED

VALUE, UNSTORED, RAISED, RETURNED, SMALL = range(5)

End: TypeAlias = tuple[
    AttemptId, int, Any, float, float, float, str, int, tuple[TaskWarning, ...], Findings | None
]
"""The report of an attempt: its id, its kind, a payload (the shipped value, its size or the exception),
times, output, peak memory, and the findings for the cache. The payload of a `SMALL` report
stands for many attempts: it is their `SmallEnds` without the values, and the pickles of those.
"""

_SmallPickle: TypeAlias = tuple[Sequence[int], bytes]
"""Some rows of a `SmallEnds`, and the pickled list of their values."""


class ReportWriter:
    """Makes the reports of a batch, as its `BatchRun` asks for them. It has no state of its own.

    Parameters
    ----------
    orders : sequence of Order
        The batch.
    ship : callable
        `ship(order, result, findings)` returns the payload for a result, and lets later tasks of the batch read it.
    """

    def __init__(
        self, orders: Sequence[Order], ship: Callable[[Order, Result | StoredValue, Findings | None], Any]
    ) -> None:
        self._orders = orders
        self._ship = ship

    def finish(self, order: Order, outcome: CallOutcome) -> tuple[End, bool]:
        """Return an attempt's report, and whether it has a value. The value is removed from `outcome`."""
        value, outcome.value, error, has_value = outcome.value, None, outcome.error, False
        value, findings = value if type(value) is Observed else (value, None)
        payload: Any = None
        if error is None:
            try:
                if type(value) is Unstored:
                    kind, payload, has_value = UNSTORED, value.size, True
                elif isinstance(value, Workflow):  # the worker must unpickle it to add its tasks to the run
                    kind, payload = VALUE, Pickled(pack(value, "the result"))
                else:
                    value = value if type(value) is StoredValue else Result(value)
                    kind, payload, has_value = VALUE, self._ship(order, value, findings), True
            except AgentflowError as unpicklable:
                error = unpicklable
        if error is not None:
            kind, payload = (
                (RETURNED, None) if type(error) is OrderReturned else (RAISED, pack_exception(error))
            )
        times = outcome.started, outcome.finished, outcome.cpu_s
        return (
            order.attempt,
            kind,
            payload,
            *times,
            outcome.stdout,
            outcome.peak_bytes,
            outcome.warnings,
            findings,
        ), has_value

    def finish_small(self, ends: SmallEnds) -> dict[AttemptId, End]:
        """Return one report for all these attempts, if their results can be pickled."""
        attempts, values, *others = ends
        try:
            pickles = [
                (rows, pack([values[row] for row in rows], "the result")) for rows in _rows_by_classes(values)
            ]
        except AgentflowError:  # each attempt reports its own error
            order_of = {order.attempt: order for order in self._orders}
            outcomes = small_outcomes(ends)
            return {
                attempt: self.finish(order_of[attempt], outcome)[0]
                for attempt, outcome in zip(attempts, outcomes, strict=True)
            }
        payload = [attempts, [None] * len(values), *others], pickles
        return {attempts[0]: (attempts[0], SMALL, payload, 0.0, 0.0, 0.0, "", 0, (), None)}


def _rows_by_classes(values: list[Any]) -> Iterable[Sequence[int]]:
    """Group small results so that a class which the program lacks fails only the tasks that returned it."""
    by_type: dict[type, list[int]] = {}
    for row, value in enumerate(values):
        by_type.setdefault(type(value), []).append(row)
    groups: dict[object, list[int]] = {}
    for kind, rows in by_type.items():
        common = classes_in([values[row] for row in rows])
        if common is not None and common <= {kind}:  # so all have the same
            groups.setdefault(common, []).extend(rows)
            continue
        for row in rows:
            own = classes_in([values[row]])
            groups.setdefault(row if own is None else own, []).append(row)
    return groups.values()


def shifted(end: End, secs: float) -> End:
    """Return a report with later times."""
    attempt, kind, payload, started, finished, *rest = end
    if kind == SMALL:
        (*columns, starts, finishes, cpu), pickles = payload
        payload = (
            [*columns, [each + secs for each in starts], [each + secs for each in finishes], cpu],
            pickles,
        )
    return cast("End", (attempt, kind, payload, started + secs, finished + secs, *rest))


class ReportReader:
    """Converts the reports of a batch to completions. One thread at a time may do that; any may read `running`.

    Parameters
    ----------
    work : Work
        A single order or a batch.
    adopt : callable
        `adopt(order, payload, outcome)` replaces the value of the outcome if the payload only says where it is.

    Attributes
    ----------
    left : dict
        The orders that have no completion yet, by attempt.
    """

    def __init__(self, work: Work, adopt: Callable[[Order, Any, CallOutcome], None]) -> None:
        self.left = {order.attempt: order for order in work.orders}
        self._work = work
        self._adopt = adopt
        self._refused: set[AttemptId] = set()
        """The attempts that have no stored result, although the process may have passed one to later tasks."""

    @property
    def running(self) -> AttemptId | None:
        """The first attempt that is not reported yet. The process may be ahead of it."""
        return next(iter(self.left.copy()), None)

    def receive(self, ends: Iterable[End]) -> Sequence[Ended]:
        """Complete the attempts that the process has reported."""
        completions: list[Ended] = []
        self._work.pending.note_ended()
        for end in ends:
            if end[1] == SMALL:
                completions += self._complete_small(*end[2])
            else:
                completions.append(self._completion(*end))
        return self._work.published(completions)

    def complete_rest(self, outcome: CallOutcome) -> list[Completion]:
        """Complete the attempts that the process will not report."""
        return self._work.complete_rest(list(self.left.values()), outcome)

    def _complete_small(self, ends: SmallEnds, pickles: list[_SmallPickle]) -> Iterable[Ended]:
        attempts, values, *_ = ends
        errors: dict[int, BaseException] = {}
        for rows, data in pickles:
            unpacked = unpack_outcome(data, None, (0.0, 0.0))
            if unpacked.error is not None:
                errors.update({row: copy_exception(unpacked.error) for row in rows})
                continue
            for row, value in zip(rows, unpacked.value, strict=True):
                values[row] = value
        orders = list(map(self.left.pop, attempts))
        if not errors:
            return self._work.complete_small(ends).values()
        outcomes = small_outcomes(ends)
        for row, error in errors.items():
            outcomes[row].error = error
        return list(map(self._work.complete, orders, outcomes))

    def _completion(
        self,
        attempt: AttemptId,
        kind: int,
        payload: Any,
        started: float,
        finished: float,
        cpu_s: float,
        stdout: str,
        peak_bytes: int = 0,
        warnings: tuple[TaskWarning, ...] = (),
        findings: Findings | None = None,
    ) -> Completion:
        order, rest = self.left.pop(attempt), (started, finished, cpu_s, stdout, "", peak_bytes, warnings)
        if kind == VALUE:
            is_pickled = type(payload) is Pickled
            outcome = (
                unpack_outcome(payload.data, None, rest) if is_pickled else CallOutcome(payload, None, *rest)
            )
            self._adopt(order, payload, outcome)
        elif kind == UNSTORED:
            outcome = CallOutcome(Unstored(payload), None, *rest)
        elif kind == RETURNED:
            outcome = CallOutcome(None, OrderReturned(), *rest)
        else:
            outcome = unpack_outcome(b"", payload, rest)
        if findings:
            outcome.value = Observed(outcome.value, findings)
        if self._refused and kind != RETURNED and any(each in self._refused for _, each in order.inputs):
            outcome = CallOutcome(None, BatchLost("an input from its batch could not be stored"), *rest)
        completion = self._work.complete(order, outcome)
        if completion.settlement is not COMPLETED:
            self._refused.add(attempt)
        return completion
