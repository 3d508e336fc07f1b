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

import msgspec

from agentflow.cluster.runs.run_progress import RunProgress
from agentflow.core.scheduling import Call, Workflow
from agentflow.core.scheduling.workflow import with_stored_calls
from agentflow.execution.cache.keys import CallKey, RunKeys
from agentflow.execution.cache.unchanged import note_retry
from agentflow.execution.submission.arguments import Wrapper
from agentflow.execution.submission.compile import CallTable
from agentflow.execution.submission.definitions import (
    definitions_in,
    edited_names,
    functions_in,
    latest,
    layers_of,
    superseded,
)
from agentflow.execution.submission.stored_flow import unpack_flow
from agentflow.ids import TaskId
from agentflow.objects.base import Key
from agentflow.objects.lending import StoredValue

__all__ = ["revise"]

_log = logging.getLogger("agentflow")


def revise(run: RunProgress, returned: Callable[[], Iterable[Key]]) -> None:
    """Store a run's calls with the latest definitions, if there are any, and tell the user.

    `returned` lists the payloads of the workflows that its tasks returned.
    """
    submitted = _callables(run.flow.calls.values())

    def choose(fn: Any) -> Any:
        new = latest(fn)
        # The workflow may have had two functions of one name from the start.
        return fn if id(new) in submitted else new

    replacer = _Replacer(choose)
    code = [replacer.value(each, each) for each in submitted.values()]
    notes = []
    if run.definitions is not None:  # otherwise another program submitted it, whose names are not ours
        edited = edited_names(run.definitions, definitions_in(code))
        if edited or replacer.has_replaced or run.retry_note:
            _store(run, replacer, code, returned())
        if edited:
            notes.append(f"retried with the new definition of {', '.join(edited)}")
            _log.info("%s is %s; tasks that do not run again keep their results", run.id, notes[-1])
    if stale := superseded(code if run.definitions is not None else submitted.values()):
        notes.append(f"retried with the old definition of {', '.join(stale)}")
        _log.warning(
            "%s is %s, which an object, a closure or another program's submission holds. To use the new one, submit "
            "the work again with reuse=run",
            run.id,
            notes[-1],
        )
    run.retry_note = "; ".join(notes)


def _callables(calls: Iterable[Call]) -> dict[int, Any]:
    parts = (each for call in calls for each in (call.fn, *call.args, *call.kwargs.values()))
    return {id(each): each for each in parts if callable(each)}


def _store(run: RunProgress, replacer: _Replacer, code: list[Any], returned: Iterable[Key]) -> None:
    objects, payload = run.backend.calls.objects, ("payload", run.key)
    old: CallTable = objects.get(payload)
    # The stored functions may be unpickled copies. Those of the workflow see the program's current globals.
    calls = {
        task: replacer.call(stored, live)
        for task, live in run.flow.calls.items()
        if task in old.position and (stored := old.call_of(task)) is not None
    }
    table, flow = old.with_calls(calls), with_stored_calls(run.flow, calls)
    note_retry(run.marks, flow)
    if isinstance(old.about, bytes) and run.marks is not None:
        table.about = unpack_flow(old.about, old.call_of, None)[0], run.marks
    # An attempt that is still running the old code would store its result under a new key.
    table.cache = _keys(old, flow if run.done else None)
    tables: dict[Key, CallTable] = {payload: table}

    namespaces = {fn.__module__: fn.__globals__ for fn in functions_in(code)}
    by_name = _Replacer(lambda fn: latest(fn, namespaces.get(fn.__module__)))
    for key in returned:
        old = objects.get(key)
        inner: dict[TaskId, Call | None] = dict(zip(old.position, old.calls, strict=True))
        tables[key] = old.with_calls({task: by_name.call(call, call) for task, call in inner.items() if call})
        tables[key].cache = _keys(old, None)
    for key, table in tables.items():
        run.backend.prepare_calls(table)
        objects.put(key, StoredValue(table))


def _keys(old: CallTable, flow: Workflow | None) -> RunKeys | None:
    """Return the keys of the revised workflow. Without one, no further result is cached."""
    if (keys := old.cache) is None:
        return None
    if flow is None:
        unknown = CallKey(doubt="its run was retried with redefined code")
        return msgspec.structs.replace(keys, calls=dict.fromkeys(keys.calls, unknown))
    new = keys.maker().of_flow(flow, old.settings)
    return msgspec.structs.replace(keys, calls=new.calls, classes=keys.classes | new.classes)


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
        replaced = {name: self.value(each, named[name]) for name, each in kwargs.items()}
        return tuple(map(self.value, args, live)), replaced
