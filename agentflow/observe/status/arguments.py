"""Finds a task's call as the user wrote it.

An argument must be formatted through `disclosure`, which hides more than `objects.value_text` does.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Callable, Hashable, Iterator
from itertools import chain, islice, repeat
from types import FunctionType
from typing import Any, Final, NamedTuple

from agentflow.core.control.added_tasks import origin_of
from agentflow.core.nodes.messages import growth_of
from agentflow.core.scheduling import Call, MapHandle, TaskHandle
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.scheduling.call_limits import function_name
from agentflow.core.scheduling.handles import item_ids, substitute
from agentflow.core.scheduling.signatures import name_of
from agentflow.core.scheduling.workflow import call_in, calls_in
from agentflow.core.task_ids import ParsedId, expander_id, item_id
from agentflow.execution.reach.wrappers import Wrapper
from agentflow.execution.submission.batches import InBatches
from agentflow.execution.submission.joblib_calls import JoblibTask
from agentflow.introspection.late_annotations import signature_of
from agentflow.objects.base import Key
from agentflow.objects.copying import NEVER_COPIED
from agentflow.objects.value_text import ITEMS, Placeholder, is_secret
from agentflow.observe.status.run_facts import RunFacts

ARGUMENTS: Final = 20


class Argument(NamedTuple):
    """An argument. `name` is that of its parameter, or empty if that is unknown."""

    name: str
    value: Any
    is_keyword: bool = False

    @property
    def prefix(self) -> str:
        """What precedes its value in the text of a call."""
        return f"{self.name}=" if self.is_keyword else ""


class ShownCall(NamedTuple):
    """A call as the user wrote it. It `may_have_changed` if it has the program's mutable objects, and not the snapshot.

    `callee` tells functions of the same name apart.
    """

    function: str
    callee: Hashable
    arguments: list[Argument]
    has_handles: bool
    may_have_changed: bool


def call_of(
    run: RunFacts, task: int, read: Callable[[Key], Any], offset: int | None = None
) -> ShownCall | None:
    """Return a task's call if this process knows it. `read` returns a stored value, or None if it is not at hand.

    With an `offset`, return the call for that item of the task's chunk.
    """
    caller, index = run.ids[task], None
    # A map over another task's result has one call for all the items that it adds.
    if caller not in run.flow:
        item = ParsedId(caller)
        if item.index is not None and item.stem in run.flow.expansions:
            caller, index = item.stem, item.index
    # One failure in a large map must not create a call for each of its items.
    is_column = type(calls_in(run.flow)) is CallColumns and caller in run.flow
    call = call_in(run.flow, caller) if is_column else run.flow.calls.get(caller)
    if call is None:
        return None
    if (payload := read(("payload", run.key))) is not None:
        # The workflow holds the caller's own objects, which may have changed since. These are as submitted.
        call = payload.call_of(caller) or call
    args = call.args if index is None else (_item(run, caller, index, read), *call.args[1:])
    if offset is not None and isinstance(call.fn, InBatches):
        args = (args[0][offset],)
        call = Call(call.fn.fn, args, call.kwargs, call.has_handles)
    return _shown(call, args, call.kwargs, is_snapshot=payload is not None)


def added_call_of(run: RunFacts, task: int, read: Callable[[Key], Any]) -> ShownCall | None:
    """Return the call of a task in a workflow that another task has returned. This reads the masters' tables."""

    def locate() -> tuple[int, ...]:
        tables = run.backend.plane().runs.get(run.id)
        return () if tables is None else (*origin_of(tables, task), *tables.item_of.get(task, (task, -1)))

    if not (place := run.backend.read(locate)) or ParsedId(run.ids[task]).is_expander:
        return None
    base, maker, caller, index = place
    table = None if maker < 0 else read(("payload", growth_of(maker)))
    if table is None or (call := table.calls[caller - base]) is None:
        return None

    def in_run(handle: TaskHandle | MapHandle) -> Any:
        """Replace a handle by the tasks of the run, which have longer ids than in their own workflow."""
        found: list[Any] = [
            TaskHandle(run.flow, run.ids[base + table.position[each]]) for each in tasks_of(handle)
        ]
        return found if isinstance(handle, MapHandle) and handle.static else found[0]

    args, kwargs = substitute((call.args, call.kwargs), in_run)
    if index >= 0:
        items = read(("value", run.attempts[caller]))
        args = (
            items[index] if isinstance(items, list | tuple) else Placeholder(f"<item {index}>"),
            *args[1:],
        )
    return _shown(call, args, kwargs, is_snapshot=True)


def tasks_of(handle: TaskHandle | MapHandle) -> tuple[str, ...]:
    """Return the tasks whose results take the place of a handle."""
    return item_ids(handle) if isinstance(handle, MapHandle) and handle.static else (handle.id,)


def _shown(call: Call, args: tuple[Any, ...], kwargs: dict[str, Any], *, is_snapshot: bool) -> ShownCall:
    fn = call.fn
    names: Iterator[str] | None = None
    if isinstance(fn, JoblibTask):
        fn, args = args[0], args[1:]
    elif isinstance(fn, InBatches) and isinstance(fn.fn, Wrapper):
        chunk = args[0]
        args = ([*(_with_names(fn.fn, item) for item in chunk[:ITEMS]), *chunk[ITEMS:]],)
        fn = fn.fn.fn
        names = repeat("")
    elif isinstance(fn, Wrapper) and args and type(args[0]) is tuple:
        first, named = fn.split(args[0])
        fn, args, kwargs = fn.fn, (*first, *args[1:]), {**named, **kwargs}
    arguments = list(map(Argument, names or _positional_names(fn), args[:ARGUMENTS]))
    arguments += [Argument(key, value, is_keyword=True) for key, value in islice(kwargs.items(), ARGUMENTS)]
    is_fixed = (type(each.value) in {*NEVER_COPIED, TaskHandle, MapHandle, Placeholder} for each in arguments)
    may_have_changed = not (is_snapshot or all(is_fixed))
    return ShownCall(name_of(call.fn), callee_of(fn), arguments, call.has_handles, may_have_changed)


def _with_names(wrapper: Wrapper, item: Any) -> Any:
    """Return the arguments in an item of a chunk by the names of their parameters, which may mark them as secrets."""
    args, kwargs = wrapper.split(item) if type(item) is tuple else ((item,), {})
    names = list(islice(_positional_names(wrapper.fn), len(args)))
    if len(args) == 1 and not kwargs and not is_secret(names[0]):
        return args[0]
    is_named = all(names) and len(set(names)) == len(names)
    keys = names if is_named else [f"{at}:{name}" for at, name in enumerate(names)]
    return {**dict(zip(keys, args, strict=True)), **kwargs}


def callee_of(fn: Any) -> Hashable:
    """Return a key that is equal for the copies of a function, and differs between lambdas."""
    while isinstance(fn, Wrapper | functools.partial):
        fn = fn.fn if isinstance(fn, Wrapper) else fn.func
    return function_name(fn), fn.__code__ if type(fn) is FunctionType else None


def _positional_names(fn: Any) -> Iterator[str]:
    """Yield the name of the parameter that takes each positional argument, without end."""
    if type(fn) is FunctionType and not vars(fn):  # a signature takes ten times as long
        code = fn.__code__
        if not code.co_flags & inspect.CO_VARARGS:
            yield from chain(code.co_varnames[: code.co_argcount], repeat(""))
    with contextlib.suppress(TypeError, ValueError):  # many built-in functions have no signature
        for name, parameter in signature_of(fn).parameters.items():
            yield from repeat(name) if parameter.kind is parameter.VAR_POSITIONAL else (name,)
    yield from repeat("")


def _item(run: RunFacts, stem: str, index: int, read: Callable[[Key], Any]) -> Any:
    """Return an item of a map over another task's result, or what stands for it if it is not at hand."""
    items = read(("value", run.attempts[run.find(expander_id(stem))]))
    if isinstance(items, list | tuple) and index < len(items):
        return items[index]
    source = run.flow.expansions[stem].id
    if source in run.flow.expansions:  # the items go from one map to the next without being listed
        return TaskHandle(run.flow, item_id(source, index))
    return Placeholder(f"<item {index} of {source!r}>")
