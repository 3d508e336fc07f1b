"""Gives a run the functions that were redefined since its submission, before its tasks are retried.

Invariant: the stored calls and their cache keys are replaced together, so no result is cached under other code than
computed it. Arguments stay as they were at submission, and the user's workflow is not modified.
"""

from __future__ import annotations

import copy
import functools
import inspect
import logging
from collections.abc import Callable, Iterable
from typing import Any

from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.cluster.submitting.stale_tasks import callables_in, find_edits, read_attempts
from agentflow.core.control.commands import RetryRun
from agentflow.core.scheduling import Call, Workflow
from agentflow.core.scheduling.subgraphs import target_of
from agentflow.core.scheduling.workflow import calls_in, with_stored_calls
from agentflow.execution.reach.definitions import definitions_in, edited_names, latest, layers_of, superseded
from agentflow.execution.reach.search import functions_in
from agentflow.execution.reach.wrappers import Wrapper
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.submission.marks import note_retry
from agentflow.execution.submission.stored_flow import unpack_flow
from agentflow.ids import TaskId
from agentflow.objects.base import Key
from agentflow.objects.lending import StoredValue
from agentflow.observe.status.run_facts import Edit, Revision
from agentflow.serialization.memo_tokens import cleared_here

_log = logging.getLogger("agentflow")


def revise(
    run: RunProgress,
    command: RetryRun,
    returned: Callable[[], Iterable[Key]],
    variable: str,
    *,
    has_work: bool,
) -> None:
    """Store a run's calls with the latest definitions, if there are any, and set its `revision`.

    `returned` lists the payloads of the workflows that its tasks returned. Unless the command `has_work`, the
    stored calls stay as they are.
    """
    submitted = callables_in(calls_in(run.flow))

    def choose(fn: Any) -> Any:
        new = latest(fn)
        # The workflow may have had two functions of one name from the start.
        return fn if id(new) in submitted else new

    replacer = _Replacer(choose)
    code = [replacer.value(fn, fn) for fn in submitted.values()]
    held = superseded(code if run.definitions is not None else submitted.values())
    edits: list[Edit] = []
    if run.definitions is not None:  # otherwise another program submitted it, whose names are not ours
        now, earlier = definitions_in(code), run.earlier_definitions
        is_edited = edited_names(run.definitions, now)
        was_revised = earlier or run.revision.held
        has_other_processes = run.placements or run.backend.sends_functions()
        has_cleared = has_work and has_other_processes and run.cleared != cleared_here()
        if is_edited or replacer.has_replaced or was_revised or has_cleared:
            tables, flow = _revised_tables(run, replacer, code, returned())
            attempts, calls, planners = run.backend.read(
                lambda: read_attempts(run.backend.plane(), run, command, tables)
            )
            if is_edited:
                earlier = [*earlier, (run.definitions, attempts.difference(*(old for _, old in earlier)))]
            edits, unused = find_edits(run, earlier, now, calls, planners)
            held = sorted({*held, *unused})
            if has_work:
                _store(run, tables, flow)
                run.definitions, run.earlier_definitions = now, earlier
    if not has_work:
        held = list(run.revision.held)
    elif held:
        _log.warning(
            "%s is retried with the old definition of %s, which an object, a closure, a returned workflow or another "
            "program's submission holds. To use the new one, submit the work again with reuse=run",
            run.id,
            ", ".join(held),
        )
    run.revision = Revision(run.revision.number + 1, edits, held, variable, run.revision.inputs)


def _revised_tables(
    run: RunProgress, replacer: _Replacer, code: list[Any], returned: Iterable[Key]
) -> tuple[dict[Key, CallTable], Workflow]:
    objects, payload = run.backend.calls.objects, ("payload", run.key)
    old: CallTable = objects.get(payload)
    # The stored functions may be unpickled copies. Those of the workflow see the program's current globals.
    calls = {
        task: replacer.call(stored, live)
        for task, live in run.flow.calls.items()
        if task in old.position and (stored := old.call_of(task)) is not None
    }
    table, flow = old.with_calls(calls), with_stored_calls(run.flow, calls)
    if isinstance(old.about, bytes) and run.marks is not None:
        table.about = unpack_flow(old.about, old.call_of, None)[0], run.marks
    # An attempt that is still running the old code would store its result under a new key.
    # The keys of a subgraph depend on the calls that it has left out, which are not redefined here.
    table.cache = _revised_keys(old, flow if run.done and not target_of(flow) else None)
    tables: dict[Key, CallTable] = {payload: table}

    namespaces = {fn.__module__: fn.__globals__ for fn in functions_in(code)}
    by_name = _Replacer(lambda fn: latest(fn, namespaces.get(fn.__module__)))
    for key in returned:
        old = objects.get(key)
        inner: dict[TaskId, Call | None] = dict(zip(old.position, old.calls, strict=True))
        tables[key] = old.with_calls({task: by_name.call(call, call) for task, call in inner.items() if call})
        tables[key].cache = _revised_keys(old, None)
    return tables, flow


def _revised_keys(table: CallTable, flow: Workflow | None) -> Any:
    if table.cache is None:
        return None
    from agentflow.execution.cache.key_maker import revised_keys  # a cluster without a cache never imports it

    return revised_keys(table.cache, flow, table.settings)


def _store(run: RunProgress, tables: dict[Key, CallTable], flow: Workflow) -> None:
    note_retry(run.marks, flow)
    run.cleared = cleared_here()
    for key, table in tables.items():
        table.settings = table.settings._replace(cleared=run.cleared)
        run.backend.prepare_calls(table)
        run.backend.calls.objects.put(key, StoredValue(table))


class _Replacer:
    """Replaces each function in stored calls by what `choose` returns for its counterpart in the user's calls.

    It belongs to the calling thread.
    """

    def __init__(self, choose: Callable[[Any], Any]) -> None:
        self.has_replaced = False
        self._choose = choose
        self._made: dict[int, tuple[Any, Any]] = {}
        """By the `id` of the stored value, which the entry keeps alive."""

    def call(self, stored: Call, live: Call) -> Call:
        fn = self.value(stored.fn, live.fn)
        args, kwargs = self._arguments(stored.args, stored.kwargs, live.args, live.kwargs)
        return Call(fn, args, kwargs, stored.has_handles, inspect.iscoroutinefunction(fn))

    def value(self, stored: Any, live: Any) -> Any:
        if not callable(stored):
            return stored
        if id(stored) not in self._made:
            self._made[id(stored)] = stored, self._replaced(stored, live)
        return self._made[id(stored)][1]

    def _replaced(self, stored: Any, live: Any) -> Any:
        if type(stored) is type(live) is functools.partial:
            args, kwargs = self._arguments(stored.args, stored.keywords, live.args, live.keywords)
            return functools.partial(self.value(stored.func, live.func), *args, **kwargs)
        if isinstance(stored, Wrapper) and isinstance(live, Wrapper):
            wrapper = copy.copy(stored)
            wrapper.fn = self.value(stored.fn, live.fn)
            return wrapper
        if not layers_of(live):  # an object or its method, whose state is that of the submission
            return stored
        new = self._choose(live)
        self.has_replaced |= new is not live
        return new

    def _arguments(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], live: tuple[Any, ...], named: dict[str, Any]
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        replaced = {name: self.value(value, named[name]) for name, value in kwargs.items()}
        return tuple(map(self.value, args, live)), replaced
