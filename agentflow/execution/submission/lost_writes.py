"""Warns of a call that returns its results through an argument, as code for a loop or a thread pool may do.

A task gets a copy of its arguments. A parameter is reported only if the function does nothing with it but write to it,
so that the writes certainly have no effect.
"""

from __future__ import annotations

import functools
import threading
import weakref
from collections.abc import Sequence
from types import FunctionType, MethodType
from typing import Any

from agentflow.core.scheduling import Call
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.errors.suspect_results import warn_of_results
from agentflow.execution.submission.arguments import Wrapper
from agentflow.execution.worker.lazy_arguments import is_named_in_text
from agentflow.introspection.parameter_writes import written_only
from agentflow.objects.container_writes import change_container
from agentflow.objects.copying import CopyContext


class LostWrites:
    """Warns once of each function that is submitted to a cluster. Any thread may submit; `_lock` guards `_reported`."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._reported: weakref.WeakSet[FunctionType] = weakref.WeakSet()

    def check_all(self, calls: Sequence[Call | None]) -> None:
        """Check one call of each function of a workflow."""
        if type(calls) is CallColumns:  # they have the same function
            calls = calls[:1]
        for call in {id(call.fn): call for call in calls if call is not None}.values():
            self.check(call)

    def check(self, call: Call) -> None:
        """Warn if the function only writes to one of its arguments."""
        call = _unwrapped(call)
        fn = call.fn
        if type(fn) is not FunctionType or not written_only(fn.__code__):
            return
        with self._lock:
            if fn not in self._reported and (name := _lost_parameter(fn, call)) is not None:
                warn_of_results(
                    f"{fn.__name__} writes to its argument {name!r}, but each call gets a copy, so yours will not "
                    "change; return the value instead, and read it with result()"
                )
                self._reported.add(fn)


def _unwrapped(call: Call) -> Call:
    """Return the call that the user's function receives."""
    while True:
        fn = call.fn
        if isinstance(fn, Wrapper):
            call = fn.inner_call(call)
        elif type(fn) is functools.partial:
            call = Call(fn.func, (*fn.args, *call.args), fn.keywords | call.kwargs)
        elif type(fn) is MethodType:
            call = Call(fn.__func__, (None, *call.args), call.kwargs)  # threads share the object
        else:
            return call


def _lost_parameter(fn: FunctionType, call: Call) -> str | None:
    """Return the name of a parameter whose changes nothing can see."""
    code, arguments = fn.__code__, [*call.args, *call.kwargs.values()]
    positions = dict(zip(code.co_varnames[: code.co_argcount], range(len(call.args)), strict=False))
    positions.update({name: at for at, name in enumerate(call.kwargs, len(call.args))})
    for name, writes in written_only(code).items():
        if name in positions and not is_named_in_text(fn, name):
            others = arguments.copy()
            value = others.pop(positions[name])
            if change_container(writes, value) and not _is_part_of(value, others):
                return name
    return None


def _is_part_of(value: Any, others: list[Any]) -> bool:
    """Return whether a call can reach its copy of a value through its other arguments too."""
    context = CopyContext()
    context.one_shots = []
    context.copy_all(others)
    return id(value) in context.memo
