"""Warns of a call that returns its results through an argument, as code for a loop or a thread pool may do.

A task gets a copy of its arguments. A parameter is reported only if the function does nothing with it but write to it,
so that the writes certainly have no effect.
"""

from __future__ import annotations

import functools
import itertools
import threading
import warnings
import weakref
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Sequence
from types import CodeType, FunctionType, MethodType
from typing import Any, Final, NamedTuple

from agentflow.core.scheduling import Call
from agentflow.core.scheduling.call_columns import CallColumns
from agentflow.core.values.plain_data import PlainScan
from agentflow.core.values.value_copies import library_of
from agentflow.errors.tracebacks import level_of_caller
from agentflow.execution.submission.arguments import Wrapper
from agentflow.execution.worker.lazy_arguments import is_named_in_text
from agentflow.introspection.bytecode import Instruction, instructions
from agentflow.introspection.code_reading import FRAME_READERS
from agentflow.objects.arrays import is_file
from agentflow.objects.copying import CopyContext, is_scalar

__all__ = ["LostWrites"]

_ASSIGNMENT: Final = "[]="
_IN_PLACE_OPERATOR: Final = "+="
_IN_PLACE_METHOD: Final = "inplace=True"
_FRAME_WRITES: Final = frozenset({_ASSIGNMENT, _IN_PLACE_OPERATOR, _IN_PLACE_METHOD, "insert", "update"})
_WRITES: Final = _FRAME_WRITES | {
    "add",
    "append",
    "appendleft",
    "clear",
    "discard",
    "extend",
    "fill",
    "reverse",
    "sort",
}
_INDEXERS: Final = frozenset({"at", "iat", "iloc", "loc"})

_CONTAINERS: Final = frozenset({Counter, OrderedDict, bytearray, defaultdict, deque, dict, list, set})
"""Types that hold their data themselves, unlike a proxy or a client."""

_FIRST_IN_PLACE_OPERATOR: Final = 13
"""The argument of `BINARY_OP` for `+=`. The other augmented assignments follow it."""


class LostWrites:
    """Warns once of each function that is submitted to a cluster. Any thread may submit; `_lock` guards `_reported`."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._reported: weakref.WeakSet[FunctionType] = weakref.WeakSet()

    def check_all(self, calls: Sequence[Call | None]) -> None:
        """Check one call of each function of a workflow."""
        if type(calls) is CallColumns:  # they have the same function
            calls = calls[:1]
        for call in {id(each.fn): each for each in calls if each is not None}.values():
            self.check(call)

    def check(self, call: Call) -> None:
        """Warn if the function only writes to one of its arguments."""
        call = _unwrapped(call)
        fn = call.fn
        if type(fn) is not FunctionType or not _written_only(fn.__code__):
            return
        with self._lock:
            if fn not in self._reported and (name := _lost_parameter(fn, call)) is not None:
                warnings.warn(
                    f"{fn.__name__} writes to its argument {name!r}, but each call gets a copy, so yours will not "
                    "change; return the value instead, and read it with result()",
                    stacklevel=level_of_caller(),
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


class _Write(NamedTuple):
    """One of `_WRITES`, and whether its target is an item of the parameter, as in `out[key].append(value)`."""

    operation: str
    is_nested: bool


def _lost_parameter(fn: FunctionType, call: Call) -> str | None:
    """Return the name of a parameter whose changes nothing can see."""
    code, arguments = fn.__code__, [*call.args, *call.kwargs.values()]
    positions = dict(zip(code.co_varnames[: code.co_argcount], range(len(call.args)), strict=False))
    positions.update({name: at for at, name in enumerate(call.kwargs, len(call.args))})
    for name, writes in _written_only(code).items():
        if name in positions and not is_named_in_text(fn, name):
            others = arguments.copy()
            value = others.pop(positions[name])
            if _change_only_the_copy(writes, value) and not _is_part_of(value, others):
                return name
    return None


def _change_only_the_copy(writes: set[_Write], value: Any) -> bool:
    kind, is_nested = type(value), any(write.is_nested for write in writes)
    if kind in _CONTAINERS:
        if not is_nested:
            return True
        # An item may be a client, whose `update` has an effect elsewhere.
        return kind in (dict, defaultdict, list) and PlainScan(is_scalar).is_plain(value)
    match library_of(kind), kind.__name__:
        case "numpy", "ndarray":
            return not is_file(value) and not (is_nested and value.dtype.hasobject)
        case "pandas", "DataFrame" | "Series":  # whose `add` returns a sum
            return not is_nested and all(write.operation in _FRAME_WRITES for write in writes)
    return False


def _is_part_of(value: Any, others: list[Any]) -> bool:
    """Return whether a call can reach its copy of a value through its other arguments too."""
    context = CopyContext()
    context.one_shots = []
    context.copy_all(others)
    return id(value) in context.memo


@functools.lru_cache(256)
def _written_only(code: CodeType) -> dict[str, set[_Write]]:
    """Return the parameters that code only writes to, and how it does so."""
    if not FRAME_READERS.isdisjoint(code.co_names):
        return {}
    parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    writes = {name: set[_Write]() for name in parameters if name not in code.co_cellvars}
    steps = instructions(code)
    for at, step in enumerate(steps):
        if step.opname == "STORE_FAST" and not _is_in_place_operator(steps[at - 1]):
            writes.pop(step.argval, None)  # the name stands for another object from here on
        elif step.loads_variable and step.argval in writes:
            if (write := _write_in(steps[at + 1 :])) is None:
                del writes[step.argval]
            else:
                writes[step.argval].add(write)
    return {name: found for name, found in writes.items() if found}


def _write_in(steps: Sequence[Instruction]) -> _Write | None:
    """Return how these instructions write to the value on top of the stack, or None if they may read it."""
    above, is_nested = 0, False
    for at, step in enumerate(steps):
        place = step.opname, above
        is_augmented = place == ("COPY", 1) and step.argval == 2
        if is_augmented or place in (("STORE_SUBSCR", 1), ("STORE_SLICE", 2)):
            return _Write(_ASSIGNMENT, is_nested)
        if above == 1 and _is_in_place_operator(step):
            return _Write(_IN_PLACE_OPERATOR, is_nested)
        if place == ("LOAD_ATTR", 0):
            if step.argval not in _INDEXERS:
                method = _IN_PLACE_METHOD if _is_in_place_call(steps[at:]) else step.argval
                return _Write(method, is_nested) if method in _WRITES else None
        elif place == ("BINARY_SUBSCR", 1):
            above, is_nested = 0, True
        else:
            above += step.stack_effect
            if above < 1 or step.is_jump or step.opname.startswith(("SWAP", "COPY", "STORE", "UNPACK")):
                return None
    return None


def _is_in_place_operator(step: Instruction) -> bool:
    return step.opname == "BINARY_OP" and step.argval >= _FIRST_IN_PLACE_OPERATOR


def _is_in_place_call(steps: Sequence[Instruction]) -> bool:
    """Return whether these instructions begin with a statement that calls a method, and ends in `inplace=True`."""
    ends = ("CALL", "PRECALL", "STORE", "POP", "RETURN")
    method, *arguments = itertools.takewhile(lambda step: not step.opname.startswith(ends), steps)
    is_called = method.stack_effect > 0  # a method is loaded together with its object
    # From pandas 3 on, some of these methods return the frame.
    after_call = [step.opname for step in steps[len(arguments) + 1 :] if step.opname != "PRECALL"][1:2]
    match [step.argval for step in arguments[-2:]]:
        case [True, (*_, "inplace")]:
            return is_called and after_call == ["POP_TOP"]
    return False
