"""Reads what a call gave in its run, and makes the call again in this thread.

Invariant: nothing is stored. The calls get copies of their inputs, and bypass the cache.
"""

from __future__ import annotations

import asyncio
import contextvars
import functools
import random
import sys
from collections.abc import Iterable
from typing import Any, NamedTuple

import msgspec

from agentflow.cluster.freeing.freed import call_here
from agentflow.cluster.run_check.batches import Rows
from agentflow.cluster.run_check.closeness import Closeness
from agentflow.cluster.run_check.comparison import Mismatch, compare, without_addresses
from agentflow.cluster.run_check.shared_arguments import BoundCall, SharedArguments
from agentflow.cluster.run_check.survey import Function, GroupKey, Survey, Target
from agentflow.cluster.runs.raised_errors import stored_error
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.commands import ErrorReport, TaskKind
from agentflow.core.nodes.joint_orders import carrier_of
from agentflow.core.nodes.messages import Order
from agentflow.core.scheduling import Workflow
from agentflow.core.scheduling.signatures import name_of
from agentflow.errors import ObjectLost
from agentflow.execution.fingerprints.calls import code_digest
from agentflow.execution.global_state.numpy_generator import NUMPY, numpy_state
from agentflow.execution.reach.wrappers import shared_part, unwrapped
from agentflow.execution.submission.batches import outcomes_in
from agentflow.execution.submission.compile import CallTable, split_workflow
from agentflow.execution.submission.lazy_arguments import copy_call
from agentflow.execution.task_context.call_streams import from_item
from agentflow.execution.task_context.task_seeds import TaskSeeds
from agentflow.execution.worker.async_objects import uses_async_objects
from agentflow.execution.worker.attempt import Attempt, BatchContext
from agentflow.execution.worker.cached_results import loaded
from agentflow.execution.worker.call_arguments import InputsLost
from agentflow.execution.worker.failures import report_of
from agentflow.executors.common_loop import on_common_loop
from agentflow.objects.copying import CopyContext


class Raised(NamedTuple):
    """The outcome of a call that raised. Two errors are the same if their types and messages are."""

    type: str
    message: str

    @classmethod
    def of(cls, report: ErrorReport) -> Raised:
        """Take the parts of a report that do not depend on where the call ran."""
        return cls(report.type, without_addresses(report.message))


class ReturnedCall(NamedTuple):
    """A task of a returned workflow. Its function counts by name, since the task itself is checked."""

    function: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class ReturnedCalls(dict[str, ReturnedCall]):
    """The outcome of a call that returned a workflow: the tasks of that workflow, by id."""


class Traces(NamedTuple):
    """What a call may change without returning it: the global generators, and the variables that its function reads."""

    generators: tuple[object, ...]
    variables: bytes


class Outcomes:
    """The outcomes of a run's calls, each a result or a `Raised`. The checking thread owns it.

    Its methods raise an `AgentflowError` if a result or an input is not available.
    """

    def __init__(self, run: RunProgress, survey: Survey, chosen: Iterable[tuple[Target, GroupKey]]) -> None:
        self._run = run
        self._survey = survey
        self._shared = SharedArguments((group.function, self._stored(target)) for target, group in chosen)
        # A chunk is read once for all of its items that are chosen, and those come in a row.
        self._stored_chunk = functools.lru_cache(1)(self._read_chunk)
        self._chunk_attempt = functools.lru_cache(1)(self._whole_attempt)

    def close(self) -> None:
        """Free the values that it holds, which refer back to it."""
        del self._stored_chunk, self._chunk_attempt

    def in_run(self, target: Target) -> Any:
        """Return the outcome that the run has for a call."""
        task, item = target
        if (returned := self._survey.returned_by(task)) is not None:
            return _calls_in(returned)
        if item is not None:
            return self._stored_chunk(task)[item]
        report = self._survey.state.errors.get(task)
        return self._value(task) if report is None else Raised.of(report)

    def follows_earlier_call(self, target: Target, function: Function) -> bool:
        """Return whether a call in the loop over a function gets an argument that an earlier one may have changed."""
        return self._shared.were_used(function, self._stored(target))

    def here(self, target: Target, loop: Function | None = None) -> Any:
        """Make a call again, alone or as the next in the `loop` over its function, and return its outcome."""
        value = self._outcome(self._attempt(target), target, loop)
        if isinstance(value, Workflow):
            return _calls_in(split_workflow(value)[1])
        return value if target.item is None or type(value) is Raised else value[0]

    def together(self, rows: Rows, loop: Function | None = None) -> list[Any]:
        """Do `here` for rows of a map with `batch_size=`, in one call. Return a private outcome for each."""
        attempt = self._attempt_for(carrier_of([self._survey.order_of(task) for task in rows]))
        items = attempt.call.args[0]
        if len(set(rows)) < len(rows):  # a row is paired with itself, and the function may change each item
            items[-1] = CopyContext().copy_all(items[-1])
        values = self._outcome(attempt, Target(rows[0]), loop)
        # They are compared after later calls, which may return the same objects.
        return [values] * len(rows) if type(values) is Raised else CopyContext().copy_all(values)

    def _outcome(self, attempt: Attempt, target: Target, loop: Function | None) -> Any:
        if loop is not None:
            in_loop = self._shared.as_in_loop(loop, self._stored(target), attempt.call)
            attempt = msgspec.structs.replace(attempt, call=in_loop)
        backend = self._run.backend
        call = functools.partial(self._call, attempt)
        try:
            # Unlike a task, a loop sees the caller's context variables.
            return call_here(backend, attempt.order, call, contextvars.copy_context())
        except (Exception, SystemExit, asyncio.CancelledError) as error:
            # The exception of a chunk may only stand for that of its item.
            texts = [text for _, text in outcomes_in(error) or () if text] if target.item is not None else []
            return _raised_from(texts[0]) if texts else Raised.of(report_of(error))

    def traces(self, target: Target) -> Traces:
        """Return the present state of what a call may change."""
        call = self._survey.call_of(target.task)
        generators = random.getstate(), numpy_state() if NUMPY in sys.modules else None
        return Traces(generators, code_digest(unwrapped(call.fn)))

    def _value(self, task: int) -> Any:
        attempt = self._survey.attempt_of(task)
        return loaded(self._run.backend.calls.objects.get(("value", attempt)), attempt)

    def _read_chunk(self, task: int) -> Any:
        """Return the outcomes of a chunk's items, by position."""
        report = self._survey.state.errors.get(task)
        if report is None:
            return self._value(task)
        error = stored_error(self._run, task)
        outcomes = outcomes_in(error) if error is not None else None
        if outcomes is None:
            return dict.fromkeys(range(self._survey.chunk_size(task) or 0), Raised.of(report))
        return [value if text is None else _raised_from(text) for value, text in outcomes]

    def _stored(self, target: Target) -> BoundCall:
        """Return the stored call, with its arguments where `_attempt` has their copies."""
        call = self._survey.call_of(target.task)
        args = call.args
        order = self._survey.order_of(target.task)
        # The item of a dynamic map is not stored, and with `batch_size=` a new list takes the item's place.
        if order.kind is not TaskKind.CALL or order.is_joint:
            args = (None, *args[1:])
        elif target.item is not None:
            args = ((args[0][target.item],),)
        return functools.partial(call.fn, *args, **call.kwargs)

    def _attempt(self, target: Target) -> Attempt:
        if target.item is None:
            return self._whole_attempt(target.task)
        whole = self._chunk_attempt(target.task)
        chunk = whole.call
        context = CopyContext()
        # The run has not copied that either. An example is the object of a method.
        context.own(shared_part(chunk.func))
        fn, items, keywords = copy_call(context, chunk.func, (chunk.args[0][target.item],), chunk.keywords)
        settings = whole.settings
        seed = settings.seeds.find(whole.order.call) if settings.seeds else None
        if seed is not None and isinstance(seed.place, int):
            own_seed = seed._replace(place=seed.place + target.item)
            settings = settings._replace(seeds=TaskSeeds({whole.order.call: own_seed}))
        call = functools.partial(from_item(fn, target.item), items, **keywords)
        return msgspec.structs.replace(whole, call=call, settings=settings)

    def _whole_attempt(self, task: int) -> Attempt:
        return self._attempt_for(self._survey.order_of(task))

    def _attempt_for(self, order: Order) -> Attempt:
        try:
            return self._run.backend.calls.attempt_of(order, BatchContext())
        except InputsLost:
            raise ObjectLost(f"an input of {order.id!r} is no longer stored", key=order.id) from None

    def _call(self, attempt: Attempt) -> Any:
        value = attempt.call_directly()
        if not asyncio.iscoroutine(value):
            return value
        # A client that the run's calls have used belongs to the loop that they shared.
        is_capped = self._survey.state.option(attempt.order.task).cap is not None
        return on_common_loop(lambda: value) if is_capped or uses_async_objects(attempt.call) else value


def compare_outcomes(first: Any, second: Any) -> Mismatch | None:
    """Compare two outcomes. An error is compared as a whole."""
    if Raised not in (type(first), type(second)):
        return compare(first, second)
    is_same = type(first) is type(second) and first == second
    return None if is_same else Mismatch(Closeness.DIFFERENT, first, second)


def _raised_from(text: str) -> Raised:
    kind, _, message = text.partition(": ")
    return Raised.of(ErrorReport(kind, message))


def _calls_in(table: CallTable) -> ReturnedCalls:
    calls = ((task, table.calls[at]) for task, at in table.position.items())
    return ReturnedCalls(
        (task, ReturnedCall(name_of(call.fn), call.args, call.kwargs)) for task, call in calls if call
    )
