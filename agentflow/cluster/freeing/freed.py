"""Gets the results that a run has freed: from the cache, or else by calling their functions in the reader's thread.

Invariant: reading never changes a run. The masters do not hear of it, and the new value is stored under an id of its
own, so neither a retry nor `reuse=` can take it for the one that the run's tasks received.

A read never mixes two executions of a task either. The run's own values have generation 0, and the calls of each read have
a higher one than all before. As in `make`, a value that is older than a call of one of its ancestors is computed again
before it meets another value, even if the run still has it.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import math
import zlib
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final, NamedTuple

import msgspec

from agentflow.backends.backend import Backend
from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.control.added_tasks import origin_of
from agentflow.core.control.commands import FIRST_CACHED
from agentflow.core.control.lineage import Ancestry
from agentflow.core.control.runs import RunState, StateCode
from agentflow.core.nodes.messages import Order
from agentflow.core.nodes.orders import order_again
from agentflow.core.scheduling import Workflow
from agentflow.core.task_ids import ParsedId
from agentflow.errors import AgentflowError, Closed, ObjectLost, Refused, TimedOut
from agentflow.errors.suspect_results import SuspectResults, warn_of_results
from agentflow.errors.text_secrets import mask_secrets
from agentflow.execution.fingerprints.calls import Fingerprinter
from agentflow.execution.submission.marks import has_other_code
from agentflow.execution.task_context.current_task import CurrentTask, enter
from agentflow.execution.worker.call_arguments import InputsLost
from agentflow.ids import CLIENT, AttemptId, RunId
from agentflow.objects.lending import Result

FIRST_RESTORED: Final = FIRST_CACHED // 2
"""The ids of restored values lie between this and `FIRST_CACHED`, far above those of the plane's attempts."""

_RESTORED_IDS: Final = FIRST_RESTORED // 2

_ROWS_ALONE: Final = "So may one with batch_size=, which is called with a list of one item for each result. "


class FreedResult(SuspectResults):
    """A result is recomputed, because its run did not retain it."""


def restore(
    run: RunProgress, tasks: Iterable[int], deadline: float = math.inf, *, may_call: bool = True
) -> dict[AttemptId, Exception | None]:
    """Make the values of these tasks available, if any of them was freed.

    Return the attempts whose values must be read under their `restored_id`, each with None or the reason for a failure.
    Without `may_call`, only the values that the run itself had are restored, from the cache.
    """
    from agentflow.objects.files import DividedStore

    backend, objects = run.backend, run.backend.calls.objects
    with run.changed:
        wanted = {at: run.attempts[at] for at in tasks if run.states[at] == StateCode.COMPLETED}
        freed = {attempt for at, attempt in wanted.items() if at in run.released}
        released_count = len(run.released)
    # Such a folder was deleted with all results, and must not be created again.
    is_deleted = backend.closed and isinstance(objects, DividedStore)
    if not freed or backend.must_await or is_deleted or ("payload", run.key) not in objects:
        return {}
    with run.restored.lock:
        outcomes = _Restoration(run, wanted, freed, may_call=may_call).execute(deadline)
    lacks_inputs = any(isinstance(each, InputsLost) for each in outcomes.values())
    has_freed_more = len(run.released) > released_count
    if lacks_inputs and has_freed_more:
        return restore(run, wanted, deadline, may_call=may_call)
    return outcomes


def restored_id(run: RunId, attempt: AttemptId) -> AttemptId:
    """Return the id under which a freed value is stored again. Runs that share it through `reuse=` each have their own."""
    return FIRST_RESTORED + (attempt + (zlib.crc32(run.encode()) << 28)) % _RESTORED_IDS


def lent_id(run: RunId, attempt: AttemptId) -> AttemptId:
    """Return the id under which other runs take a restored value, where no later read replaces it."""
    return restored_id(run, attempt) + _RESTORED_IDS


def stored_attempts(state: RunState) -> set[AttemptId]:
    """Return the ids under which a run's attempts, or the readers of its freed results, may have stored values."""
    made = state.finished_attempts()
    freed = {state.value[task] for task in state.released}
    if state.needed and state.reopened:  # a retry may have replaced a freed value
        freed |= made.difference(state.value)
    may_be_outdated = set(state.value) - {-1} if freed and state.budget else set()
    made.update(id_of(state.id, each) for each in freed | may_be_outdated for id_of in (restored_id, lent_id))
    return made


def with_restored(order: Order, restored: Collection[AttemptId]) -> Order:
    """Return an order that reads the restored values of these attempts."""
    inputs = tuple(
        (task, restored_id(order.run, each) if each in restored else each) for task, each in order.inputs
    )
    return msgspec.structs.replace(order, inputs=inputs)


def freed_error(run: RunProgress, at: int, cause: Exception | None) -> ObjectLost:
    """Return the error for a freed value that was not restored."""
    name, why = run.ids[at], ""
    if cause is not None:
        why = f", and {cause}" if isinstance(cause, Refused) else f", and computing it here raised {cause!r}"
        why = mask_secrets(why)
    advice = "submit(keep=...) keeps it"
    if not run.backend.closed:
        advice += f", and run.retry(tasks=[{name!r}]) computes it again, with everything derived from it"
    fact = "was released" if at in run.released else "is derived from one that was released"
    error = ObjectLost(
        f"the value of {name!r} of {run.id} {fact} when no task needed it any more{why}; {advice}", key=name
    )
    error.__cause__ = cause
    return error


def call_here(backend: Backend, order: Order, call: Callable[[], Any], context: contextvars.Context) -> Any:
    """Make a call in this thread and in an empty context, as the task of an order and with its locks."""
    with contextlib.ExitStack() as stack:
        locked = None
        if order.locks:
            if backend.closed:
                raise Closed(f"{order.id!r} needs the locks of an open cluster")
            locked = CurrentTask(order, CLIENT, stack.enter_context(backend.locks.hold_all(CLIENT, order)))
        context.run(enter, order, CLIENT, locked=locked)
        value = context.run(call)
        if not asyncio.iscoroutine(value):
            return value
        if asyncio._get_running_loop() is None:
            return context.run(asyncio.run, value)
        with ThreadPoolExecutor(1) as pool:  # in a notebook, this thread already runs a loop
            return pool.submit(context.run, asyncio.run, value).result()


class _Step(NamedTuple):
    """How to compute a value again. `refusal` says why its function must not be called, if so."""

    order: Order
    function: str
    refusal: str


class _Restoration:
    """One read of values, given as attempts by task. It belongs to the reader, which holds `run.restored.lock`."""

    def __init__(
        self, run: RunProgress, wanted: Mapping[int, AttemptId], freed: set[AttemptId], *, may_call: bool
    ) -> None:
        self._run = run
        self._may_call = may_call
        self._calls = run.backend.calls
        self._wanted = wanted
        self._freed = freed
        self._errors: dict[AttemptId, Exception] = {}
        self._fingerprinter = Fingerprinter(is_thorough=True)
        self._generation = max(run.restored.called_again.values(), default=0) + 1
        self._required: dict[AttemptId, int] = {}
        """The lowest generation in which each value may be used; 0 by default."""

    def execute(self, deadline: float) -> dict[AttemptId, Exception | None]:
        """Restore the values, but keep none of their ancestors. Return what `restore` does."""
        run, wanted = self._run, set(self._wanted.values())
        steps, plan = self._consistent_plan()
        kept = wanted.union(filter(self._is_restored, plan))  # another thread may be about to read one
        has_rows = any(order.is_joint for order in plan.values())
        self._warn({steps[each].function for each in plan} - {""}, has_rows=has_rows)
        readers = Counter(each for order in plan.values() for _, each in order.inputs)
        for attempt, order in plan.items():
            if run.backend.clock() > deadline:
                raise TimedOut(
                    f"the freed results of {run.id} were not computed again in time; give a longer timeout",
                    run=run.id,
                )
            if not self._inherit_error(attempt, order):
                self._compute(attempt, with_restored(order, steps))
            for _, each in order.inputs:
                readers[each] -= 1
                if not readers[each] and each in plan and each not in kept:
                    self._calls.objects.delete(("value", restored_id(self._run.id, each)))
        return {each: self._errors.get(each) for each in wanted if each in steps or each in self._errors}

    def _consistent_plan(self) -> tuple[dict[AttemptId, _Step], dict[AttemptId, Order]]:
        """Plan until no input is outdated. Replacing one may need further calls, which outdate others."""
        run, called = self._run, dict(self._run.restored.called_again)
        while True:
            steps = run.backend.read(self._read_steps)
            plan = self._plan(steps)
            calls = [each for each, order in plan.items() if self._calls.is_user_call(order)]
            used = {*self._wanted.values(), *(each for order in plan.values() for _, each in order.inputs)}
            found = used - plan.keys() - self._errors.keys()
            generations = [run.restored.stored[each] for each in found if each in steps]
            # Each value is consistent in itself, and so are all of the run's own.
            if not calls and (not any(generations) or len(used) == 1):
                return steps, plan
            called.update(dict.fromkeys(calls, self._generation))
            ancestry = run.backend.read(self._read_ancestry)
            required = {} if ancestry is None else ancestry.inherit(called)
            if required == self._required:
                return steps, plan
            self._required = required

    def _read_ancestry(self) -> Ancestry | None:
        state = self._run.backend.plane().runs.get(self._run.id)
        return None if state is None else Ancestry(state, self._wanted)

    def _read_steps(self) -> dict[AttemptId, _Step]:
        """Return the steps for the wanted values and their ancestors that are freed or outdated. This runs on the loop."""
        plane, required = self._run.backend.plane(), self._required
        stack = [(at, each) for at, each in self._wanted.items() if each in self._freed or required.get(each)]
        steps: dict[AttemptId, _Step] = {}
        while stack:
            at, attempt = stack.pop()
            if attempt in steps:
                continue
            try:
                order = order_again(plane, self._run.id, at)
            except AgentflowError as error:
                self._errors[attempt] = error
                continue
            state = plane.runs[order.run]
            steps[attempt] = _Step(order, state.function_name(at, attempt), self._refusal(state, order))
            inputs = [(order.base + task, each) for task, each in order.inputs]
            stack += [(task, each) for task, each in inputs if task in state.released or required.get(each)]
        return steps

    def _refusal(self, state: RunState, order: Order) -> str:
        if state.budget == 0:
            return "a run with keep= calls nothing again when it is read"
        # Before disk format 6, the masters knew only of a lean run that none of its freed tasks has cache=False.
        is_unknown = not (state.rules.reruns_readers or state.is_lean)
        if is_unknown or order.base + order.call in state.uncached:
            return f"{order.id!r} may have side effects (cache=False)"
        if self._required.get(origin_of(state, order.task)[1]):
            return (
                f"{order.id!r} belongs to a workflow that was built from an earlier execution of its inputs"
            )
        if not self._may_call:
            return "only run.result(task) calls a function again (errors='skip' leaves it out)"
        return ""

    def _plan(self, steps: Mapping[AttemptId, _Step]) -> dict[AttemptId, Order]:
        """Take what the cache has, and return the orders for the rest: depth first, so few values exist at a time."""
        plan: dict[AttemptId, Order] = {}
        entered: set[AttemptId] = set()
        stack = [(attempt, False) for attempt in reversed(list(self._wanted.values()))]
        while stack:
            attempt, has_inputs = stack.pop()
            if has_inputs and not self._inherit_error(attempt, steps[attempt].order):
                plan[attempt] = steps[attempt].order
            if attempt in entered or attempt not in steps:
                continue
            entered.add(attempt)
            step = steps[attempt]
            if self._find(attempt, step.order):
                continue
            if self._calls.is_user_call(step.order) and (why := step.refusal or self._change_in(step.order)):
                self._errors[attempt] = Refused(why)
            else:
                stack += [(attempt, True), *((each, False) for _, each in step.order.inputs)]
        return plan

    def _find(self, attempt: AttemptId, order: Order) -> bool:
        """Return whether a value needs no call, because an earlier read stored it or the cache has it."""
        objects, required = self._calls.objects, self._required.get(attempt, 0)
        # Generation 0 is looked up again: it may refer to an entry of the cache that is gone.
        if (
            self._may_call
            and self._is_restored(attempt)
            and self._run.restored.stored[attempt] >= max(required, 1)
        ):
            return True
        table = self._calls.table(order)
        if required or table.cache is None:
            return False
        from agentflow.execution.cache.serving import Serving

        if (hit := Serving(objects, [order], table).find_result_of(attempt)) is not None:
            self._store(attempt, hit)
            # The keys of other runs' tasks need the receipt.
            objects.put(("receipt", restored_id(self._run.id, attempt)), hit.receipt)
        return hit is not None

    def _is_restored(self, attempt: AttemptId) -> bool:
        return (
            attempt in self._run.restored.stored
            and ("value", restored_id(self._run.id, attempt)) in self._calls.objects
        )

    def _change_in(self, order: Order) -> str:
        """Say so if a task's code or globals are known to have changed. Other processes hold copies, which cannot."""
        run, table = self._run, self._calls.table(order)
        if order.payload != run.key or not run.backend.deployment.holds_nodes:
            return ""
        task, call = ParsedId(table.name_at(order.call)).without_expander, table.calls[order.call]
        if call is None or not has_other_code(run.marks, task, call, self._fingerprinter):
            return ""
        return f"a function, variable or random generator that {order.id!r} uses has changed since it was submitted"

    def _warn(self, functions: set[str], *, has_rows: bool) -> None:
        if functions:
            on_rows = _ROWS_ALONE if has_rows else ""
            warn_of_results(
                f"{self._run.id} freed the result that you are reading, because its intermediate results were too large "
                f"to keep. Calling {', '.join(sorted(functions))} again in this thread, with any side effects. A task "
                "that is random, or whose files have changed, may return another value than the run's other tasks "
                f"received. {on_rows}cluster.submit(..., keep=True) keeps all results",
                FreedResult,
            )

    def _inherit_error(self, attempt: AttemptId, order: Order) -> bool:
        """Give a value the error of one of its inputs, and return whether there is any."""
        failed = [each for _, each in order.inputs if each in self._errors]
        if failed:
            self._errors[attempt] = self._errors[failed[0]]
        return bool(failed)

    def _compute(self, attempt: AttemptId, order: Order) -> None:
        try:
            with self._run.output.of_call_here() as context:
                value = call_here(self._run.backend, order, self._calls.local_call(order), context)
            if isinstance(value, Workflow):
                raise Refused(f"{order.id!r} returns a workflow, which only the cluster can run")
            self._calls.objects.delete(("receipt", restored_id(self._run.id, attempt)))
            if self._calls.is_user_call(order):
                self._run.restored.called_again[attempt] = self._generation
            self._store(attempt, Result(value))
        except Exception as error:  # raised for the reader of this value; the others are still of use
            self._errors[attempt] = error

    def _store(self, attempt: AttemptId, value: Any) -> None:
        self._calls.objects.put(("value", restored_id(self._run.id, attempt)), value)
        self._run.restored.stored[attempt] = self._required.get(attempt, 0)
