"""Finds how code writes to its variables, where a write cannot be observed."""

from __future__ import annotations

import functools
import itertools
from collections.abc import Sequence
from types import CodeType
from typing import Final, NamedTuple

from agentflow.introspection.bytecode import Instruction, instructions, nested_code
from agentflow.introspection.code_reading import FRAME_READERS

ASSIGNMENT: Final = "[]="
_IN_PLACE_OPERATOR: Final = "+="
IN_PLACE_METHOD: Final = "inplace=True"
FRAME_WRITES: Final = frozenset({ASSIGNMENT, _IN_PLACE_OPERATOR, IN_PLACE_METHOD, "insert", "update"})
WRITES: Final = FRAME_WRITES | {
    *("add", "append", "appendleft", "extend", "put", "setdefault", "write"),
    *("clear", "discard", "fill", "reverse", "sort"),
}
"""The operations and methods that change their object. The keys of the cache have their own list, which cannot change."""

INDEXERS: Final = frozenset({"at", "iat", "iloc", "loc"})
_FIRST_IN_PLACE_OPERATOR: Final = 13
"""The argument of `BINARY_OP` for `+=`. The other augmented assignments follow it."""


class Write(NamedTuple):
    """One of `WRITES`, and whether its target is an item of the variable, as in `out[key].append(value)`."""

    operation: str
    is_nested: bool


@functools.lru_cache(256)
def written_only(code: CodeType) -> dict[str, set[Write]]:
    """Return the parameters that code only writes to, and how it does so."""
    if not FRAME_READERS.isdisjoint(code.co_names):
        return {}
    parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    writes = {name: set[Write]() for name in parameters if name not in code.co_cellvars}
    steps = instructions(code)
    for at, step in enumerate(steps):
        if step.opname == "STORE_FAST" and not is_in_place_operator(steps[at - 1]):
            writes.pop(step.argval, None)  # the name stands for another object from here on
        elif step.loads_variable and step.argval in writes:
            if (write := _write_in(steps[at + 1 :])) is None:
                del writes[step.argval]
            else:
                writes[step.argval].add(write)
    return {name: found for name, found in writes.items() if found}


@functools.lru_cache(1024)
def writes_to(code: CodeType, name: str) -> frozenset[Write]:
    """Return how code writes to a global, a variable of its closure or an attribute with this name."""
    loads = ("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_ATTR")
    found = (
        _write_in(steps[at + 1 :])
        for steps in map(instructions, nested_code(code))
        for at, step in enumerate(steps)
        if step.opname in loads and step.argval == name
    )
    return frozenset(filter(None, found))


@functools.lru_cache(1024)
def writes_first(code: CodeType, name: str) -> bool:
    """Return whether code writes to a global or an attribute before it reads it."""
    steps = instructions(code)
    for at, step in enumerate(steps):
        if step.argval == name and step.opname in ("STORE_GLOBAL", "STORE_ATTR"):
            return True
        if step.argval == name and step.opname in ("LOAD_GLOBAL", "LOAD_ATTR"):
            write = _write_in(steps[at + 1 :])
            return write is not None and write.operation not in ("setdefault", _IN_PLACE_OPERATOR)
    return False


def _write_in(steps: Sequence[Instruction]) -> Write | None:
    """Return how these instructions write to the value on top of the stack, or None if they may read it."""
    above, is_nested = 0, False
    for at, step in enumerate(steps):
        place = step.opname, above
        is_augmented = place == ("COPY", 1) and step.argval == 2
        if is_augmented or place in (("STORE_SUBSCR", 1), ("STORE_SLICE", 2)):
            return Write(ASSIGNMENT, is_nested)
        if above == 1 and is_in_place_operator(step):
            return Write(_IN_PLACE_OPERATOR, is_nested)
        if place == ("LOAD_ATTR", 0):
            if step.argval not in INDEXERS:
                method = IN_PLACE_METHOD if is_in_place_call(steps[at:]) else step.argval
                return Write(method, is_nested) if method in WRITES else None
        elif place == ("BINARY_SUBSCR", 1):
            above, is_nested = 0, True
        else:
            above += step.stack_effect
            if above < 1 or step.is_jump or step.opname.startswith(("SWAP", "COPY", "STORE", "UNPACK")):
                return None
    return None


def is_in_place_operator(step: Instruction) -> bool:
    """Return whether an instruction is the operator of an augmented assignment."""
    return step.opname == "BINARY_OP" and step.argval >= _FIRST_IN_PLACE_OPERATOR


def is_in_place_call(steps: Sequence[Instruction]) -> bool:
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
