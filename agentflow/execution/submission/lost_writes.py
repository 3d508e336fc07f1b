"""Refuses a call that returns its results through an argument, as code for a loop or a thread pool may do.

A task gets a copy of its arguments, so such a write is lost. That is certain in two cases: the function does nothing with a
parameter but write to it, or it returns nothing and does not read what it has stored. In both, the argument must be one
that is copied, and whose writes have no effect of their own.

The calls of joblib and Dask are not examined, since neither library promises that a write to an argument arrives.

A write in a helper is found only if a lambda passes its arguments straight on to that helper.
"""

from __future__ import annotations

import functools
import inspect
import sys
import traceback
from collections.abc import Sequence
from types import FunctionType, MethodType
from typing import Any

from agentflow.core.scheduling import Call
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.errors import InvalidConfig
from agentflow.execution.reach.local_code import is_local
from agentflow.execution.reach.wrappers import Wrapper
from agentflow.execution.submission.lazy_arguments import is_named_in_text
from agentflow.introspection.global_names import members_read
from agentflow.introspection.parameter_writes import written_only
from agentflow.introspection.queries import forwarded_call
from agentflow.introspection.reach import cells_of
from agentflow.introspection.unread_stores import UnreadStore, unread_stores
from agentflow.objects.container_writes import change_container, change_only_a_copy
from agentflow.objects.copying import CopyContext


def refuse_lost_writes(calls: Sequence[Call | None]) -> None:
    """Raise `InvalidConfig` if nothing can read what a function writes to its argument. One call of each is examined."""
    if type(calls) is CallColumns:  # they have the same function
        calls = calls[:1]
    for call in {id(call.fn): call for call in calls if call is not None}.values():
        _check(_forwarded(_unwrapped(call)))


def _unwrapped(call: Call) -> Call:
    """Return the call that the user's function receives. Threads share the object of a method, so None stands for it."""
    while True:
        fn = call.fn
        if type(fn) is FunctionType:
            return call
        if isinstance(fn, Wrapper):
            call = fn.inner_call(call)
        elif type(fn) is functools.partial:
            call = Call(fn.func, (*fn.args, *call.args), fn.keywords | call.kwargs)
        elif type(fn) is MethodType:
            call = Call(fn.__func__, (None, *call.args), call.kwargs)
        elif type(method := inspect.getattr_static(type(fn), "__call__", None)) is FunctionType:
            call = Call(method, (None, *call.args), call.kwargs)
        else:
            return call


def _forwarded(call: Call) -> Call:
    """Return the call that a function such as `lambda row: add_tax(row, rate)` makes, or else the call itself."""
    fn = call.fn
    if type(fn) is not FunctionType or (inner := forwarded_call(fn.__code__)) is None:
        return call
    callee = cells_of(fn).get(inner.callee, fn.__globals__.get(inner.callee))
    # What is not an argument is not copied, and None stands for it.
    given = _by_parameter(fn, call)
    args = tuple(given.get(name) if name else None for name in inner.args)
    kwargs = {keyword: given.get(name) if name else None for keyword, name in inner.kwargs.items()}
    return Call(callee, args, kwargs) if type(callee) is FunctionType else call


def _by_parameter(fn: FunctionType, call: Call) -> dict[str, Any]:
    code = fn.__code__
    return dict(zip(code.co_varnames[: code.co_argcount], call.args, strict=False)) | call.kwargs


def _check(call: Call) -> None:
    fn = call.fn
    if type(fn) is not FunctionType:
        return
    code = fn.__code__
    written, unread = written_only(code), unread_stores(code)
    if not (written or unread):
        return
    arguments = _by_parameter(fn, call)
    for each in unread:
        name = each.store.owner.parameter
        if name in arguments and not is_named_in_text(fn, name) and _is_lost(each, arguments):
            raise _refusal(fn, name, f" in line {each.store.line}")
    for name, writes in written.items():
        if name not in arguments or is_named_in_text(fn, name):
            continue
        others = [*call.args[code.co_argcount :], *(arguments[other] for other in arguments.keys() - {name})]
        if change_container(writes, arguments[name]) and not _have_common_part(arguments[name], others):
            raise _refusal(fn, name, "")


def _is_lost(unread: UnreadStore, arguments: dict[str, Any]) -> bool:
    """Return whether a store changes only the call's copy, and so differs from that of a loop."""
    value = arguments[unread.store.owner.parameter]
    # A program that never looks at a mark has no wrong result.
    if unread.is_mark and not _is_read_by_caller(unread.store.name):
        return False
    others = [arguments.get(name) for name in unread.later_parameters]
    return change_only_a_copy(unread.beside, value) and not _have_common_part(value, others)


def _is_read_by_caller(name: str | None) -> bool:
    """Return whether the user's code that is submitting, such as a script or a cell, reads a key or an attribute."""
    frames = (frame for frame, _ in traceback.walk_stack(sys._getframe()))
    return any(
        name in members_read(frame.f_code) for frame in frames if is_local(frame.f_globals.get("__name__"))
    )


def _have_common_part(value: Any, others: list[Any]) -> bool:
    """Return whether a call can reach its copy of a value, or of a part of it, through its other arguments too."""
    if not others:
        return False
    # Both contexts exist at once, so that the ids of their temporary objects differ.
    own, rest = _copied([value]), _copied(others)
    return any(at in own.memo and id(copied) != at for at, copied in rest.memo.items())


def _copied(values: list[Any]) -> CopyContext:
    context = CopyContext()
    context.one_shots = []
    for value in values:
        context.copy_all(value)
    return context


def _refusal(fn: FunctionType, name: str, place: str) -> InvalidConfig:
    return InvalidConfig(
        f"{fn.__name__}() writes to its argument {name!r}{place}, but each call gets a copy, so yours would not change. "
        f"End the function with `return {name}`, and take the changed values from run.result(); or delete the write, if "
        "nothing needs it",
        field="fn",
    )
