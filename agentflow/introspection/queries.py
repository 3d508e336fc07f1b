"""Small questions about a code object, each answered in one pass over its instructions."""

from __future__ import annotations

import builtins
import dis
import functools
import inspect
import sys
from collections.abc import Iterator, Mapping
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple

from agentflow.introspection.bytecode import Instruction, all_instructions, instructions, nested_code

_LASTING_STORES: Final = frozenset({"STORE_GLOBAL", "STORE_ATTR", "STORE_SUBSCR"})
_instructions: Final = functools.lru_cache(maxsize=1024)(instructions)


def awaits(code: CodeType) -> bool:
    """Return whether a coroutine's code contains `await`, `async with` or `async for`."""
    return dis.opmap["SEND"] in code.co_code[::2]


def may_be_acquiring(frame: FrameType) -> bool:
    """Return whether a thread's innermost frame is entering a `with` block, or is on a line that calls `acquire`."""
    return frame.f_lineno in _acquiring_lines(frame.f_code)


@functools.lru_cache(maxsize=256)
def _acquiring_lines(code: CodeType) -> frozenset[int]:
    steps = instructions(code)
    return frozenset(
        step.line
        for step in steps
        if step.opname in ("BEFORE_WITH", "LOAD_SPECIAL") or step.argval in ("acquire", "__enter__")
    )


def builds_a_set(code: CodeType) -> bool:
    """Return whether code has a set display or comprehension, inner functions included."""
    return any(step.opname == "BUILD_SET" for step in all_instructions(code))


def loops_or_unpacks(code: CodeType) -> bool:
    """Return whether code has a `for` or an unpacking assignment, inner functions included."""
    return any(step.opname in ("FOR_ITER", "UNPACK_SEQUENCE", "UNPACK_EX") for step in all_instructions(code))


@functools.lru_cache(maxsize=1024)
def mentioned_and_stored(code: CodeType) -> tuple[frozenset[str], frozenset[str]]:
    """Return the names that code mentions, and those in statements that store something outside its local variables."""
    names, kept, statement = set[str](), set[str](), set[str]()
    for part in nested_code(code):
        names.update(part.co_names)
        for step in instructions(part):
            if step.opname in ("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_ATTR"):
                statement.add(step.argval)
            elif step.opname.startswith(("STORE_", "POP_TOP", "RETURN_VALUE")):
                is_lasting = step.opname in _LASTING_STORES or step.argval in code.co_freevars
                if is_lasting or "setdefault" in statement:
                    kept |= statement
                statement.clear()
    return frozenset(names), frozenset(kept)


def referenced_values(
    code: CodeType, module: Mapping[str, Any], variables: Mapping[str, Any]
) -> Iterator[tuple[Instruction, Any]]:
    """Yield the instruction and the value of each variable and attribute that a code object reads."""
    imported: dict[str, Any] = {}
    source = value = None
    is_importing = False
    for step in _instructions(code):
        operation, name = step.opname, step.argval
        if operation == "IMPORT_NAME":
            source = value = sys.modules.get(name)
        elif operation == "IMPORT_FROM":
            value = inspect.getattr_static(source, name, None)
        elif operation.startswith("STORE_") and is_importing:
            imported[name] = value
        elif operation == "LOAD_GLOBAL":
            value = module.get(name, vars(builtins).get(name))
            yield step, value
        elif operation.startswith(("LOAD_FAST", "LOAD_DEREF")):
            value = imported.get(name, variables.get(name))
            yield step, value
        elif operation == "LOAD_ATTR" and value is not None:
            value = inspect.getattr_static(value, name, None)
            yield step, value
        else:
            value = None
        is_importing = operation.startswith("IMPORT_")


class ForwardedCall(NamedTuple):
    """A call of a global or a closure's variable. Each argument is the name of a local variable, or None."""

    callee: str
    args: list[str | None]
    kwargs: dict[str, str | None]


@functools.lru_cache(maxsize=256)
def forwarded_call(code: CodeType) -> ForwardedCall | None:
    """Return the call that is all that some code does, if its arguments are variables and constants.

    Examples
    --------
    >>> forwarded_call((lambda row: add_tax(row, 2, rate=RATE)).__code__)
    ForwardedCall(callee='add_tax', args=['row', None], kwargs={'rate': None})
    """
    ignored = ("RESUME", "COPY_FREE_VARS", "PUSH_NULL", "PRECALL")
    steps = [step for step in _instructions(code) if step.opname not in ignored]
    if len(steps) < 4 or steps[0].opname not in ("LOAD_GLOBAL", "LOAD_DEREF"):
        return None
    callee, *loads, call, last = steps
    if call.opname not in ("CALL", "CALL_KW") or last.opname != "RETURN_VALUE":
        return None
    keywords = loads.pop().argval if call.opname == "CALL_KW" or loads[-1].opname == "KW_NAMES" else ()
    if not {step.opname for step in loads} <= {"LOAD_FAST", "LOAD_CONST", "LOAD_GLOBAL", "LOAD_DEREF"}:
        return None
    names = [step.argval if step.opname == "LOAD_FAST" else None for step in loads]
    positional = len(names) - len(keywords)
    return ForwardedCall(
        callee.argval, names[:positional], dict(zip(keywords, names[positional:], strict=True))
    )
