"""Reads the instructions and constants of code objects. Every analysis of users' code starts from here.

Python's instructions change with each release. `instructions` gives one name to those that do the same, and splits
those that do two things, so that the analyses need not know the release. Any other instruction keeps its name.
"""

from __future__ import annotations

import dis
import functools
import hashlib
import itertools
import opcode
from collections.abc import Iterator
from types import CodeType
from typing import Any, Final, NamedTuple, TypeAlias

_SYNONYMS: Final = {
    "LOAD_NAME": "LOAD_GLOBAL",
    "LOAD_FROM_DICT_OR_GLOBALS": "LOAD_GLOBAL",
    "LOAD_CLASSDEREF": "LOAD_DEREF",
    "LOAD_FROM_DICT_OR_DEREF": "LOAD_DEREF",
    "LOAD_METHOD": "LOAD_ATTR",
    "LOAD_FAST_BORROW": "LOAD_FAST",
    "LOAD_SMALL_INT": "LOAD_CONST",
    "LOAD_COMMON_CONSTANT": "LOAD_CONST",
}
_OTHER_OPCODES: Final = """
    ASYNC_GEN_WRAP BEFORE_ASYNC_WITH BEFORE_WITH BINARY_OP BINARY_SLICE BINARY_SUBSCR BUILD_CONST_KEY_MAP
    BUILD_INTERPOLATION BUILD_LIST BUILD_MAP BUILD_SET BUILD_SLICE BUILD_STRING BUILD_TEMPLATE BUILD_TUPLE CACHE
    CALL CALL_FUNCTION_EX CALL_INTRINSIC_1 CALL_INTRINSIC_2 CALL_KW CHECK_EG_MATCH CHECK_EXC_MATCH CLEANUP_THROW
    COMPARE_OP CONTAINS_OP CONVERT_VALUE COPY COPY_FREE_VARS DELETE_ATTR DELETE_DEREF DELETE_FAST DELETE_GLOBAL
    DELETE_NAME DELETE_SUBSCR DICT_MERGE DICT_UPDATE END_ASYNC_FOR END_FOR END_SEND ENTER_EXECUTOR
    EXIT_INIT_CHECK EXTENDED_ARG FORMAT_SIMPLE FORMAT_VALUE FORMAT_WITH_SPEC FOR_ITER GET_AITER GET_ANEXT
    GET_AWAITABLE GET_ITER GET_LEN GET_YIELD_FROM_ITER IMPORT_FROM IMPORT_NAME IMPORT_STAR INTERPRETER_EXIT
    IS_OP JUMP_BACKWARD JUMP_BACKWARD_NO_INTERRUPT JUMP_FORWARD JUMP_IF_FALSE_OR_POP JUMP_IF_TRUE_OR_POP
    KW_NAMES LIST_APPEND LIST_EXTEND LIST_TO_TUPLE LOAD_ASSERTION_ERROR LOAD_ATTR LOAD_BUILD_CLASS LOAD_CLOSURE
    LOAD_CONST LOAD_DEREF LOAD_FAST LOAD_FAST_AND_CLEAR LOAD_FAST_BORROW_LOAD_FAST_BORROW LOAD_FAST_CHECK
    LOAD_FAST_LOAD_FAST LOAD_GLOBAL LOAD_LOCALS LOAD_SPECIAL LOAD_SUPER_ATTR MAKE_CELL MAKE_FUNCTION MAP_ADD
    MATCH_CLASS MATCH_KEYS MATCH_MAPPING MATCH_SEQUENCE NOP NOT_TAKEN POP_EXCEPT POP_ITER
    POP_JUMP_BACKWARD_IF_FALSE POP_JUMP_BACKWARD_IF_NONE POP_JUMP_BACKWARD_IF_NOT_NONE POP_JUMP_BACKWARD_IF_TRUE
    POP_JUMP_FORWARD_IF_FALSE POP_JUMP_FORWARD_IF_NONE POP_JUMP_FORWARD_IF_NOT_NONE POP_JUMP_FORWARD_IF_TRUE
    POP_JUMP_IF_FALSE POP_JUMP_IF_NONE POP_JUMP_IF_NOT_NONE POP_JUMP_IF_TRUE POP_TOP PRECALL PREP_RERAISE_STAR
    PRINT_EXPR PUSH_EXC_INFO PUSH_NULL RAISE_VARARGS RERAISE RESERVED RESUME RETURN_CONST RETURN_GENERATOR
    RETURN_VALUE SEND SETUP_ANNOTATIONS SET_ADD SET_FUNCTION_ATTRIBUTE SET_UPDATE STORE_ATTR STORE_DEREF
    STORE_FAST STORE_FAST_LOAD_FAST STORE_FAST_STORE_FAST STORE_GLOBAL STORE_NAME STORE_SLICE STORE_SUBSCR SWAP
    TO_BOOL TRACE_RECORD UNARY_INVERT UNARY_NEGATIVE UNARY_NOT UNARY_POSITIVE UNPACK_EX UNPACK_SEQUENCE
    WITH_EXCEPT_START YIELD_VALUE
"""
"""The rest of those of Python 3.11 to 3.15. Before adding one, check whether it does the work of an opcode that is matched."""

_VARIABLE_OPCODES: Final = frozenset({*dis.haslocal, *dis.hasfree})
_JUMPS: Final = frozenset({*dis.hasjrel, *dis.hasjabs})


Span: TypeAlias = tuple[tuple[int, int], tuple[int, int]]
"""The line and column at which an instruction's source begins, and those at which it ends."""


class Instruction(NamedTuple):
    """One operation. `argval` is its name, constant or count, as in `dis`."""

    opname: str
    argval: Any
    stack_effect: int
    line: int
    loads_variable: bool
    """Whether it loads a local variable, a cell or the content of a cell."""
    is_jump: bool
    is_jump_target: bool
    span: Span | None = None
    operator: str = ""
    """That of a binary operation, such as "-"."""
    offset: int = 0
    """Its place in the bytecode. A jump has that of its target as its `argval`."""


def instructions(code: CodeType) -> list[Instruction]:
    """Return the instructions of a code object, without those of inner functions. It is slow, so cache what you find.

    Examples
    --------
    >>> [step.opname for step in instructions((lambda rows, at: rows[at]).__code__)]
    ['RESUME', 'LOAD_FAST', 'LOAD_FAST', 'BINARY_SUBSCR', 'RETURN_VALUE']
    """
    found, is_target = [], False
    for step in dis.get_instructions(code):
        line = (step.positions and step.positions.lineno) or code.co_firstlineno
        is_target |= step.is_jump_target  # a jump to an EXTENDED_ARG is one to the instruction after it
        for at, (name, value, effect) in enumerate(_operations(step, code)):
            # Of two variables in one instruction, only the first has its position.
            span = None if at and step.opcode in _VARIABLE_OPCODES else span_of(step)
            loads = step.opcode in _VARIABLE_OPCODES and "LOAD" in name
            is_jump, operator = step.opcode in _JUMPS, step.argrepr if name == "BINARY_OP" else ""
            found.append(
                Instruction(name, value, effect, line, loads, is_jump, is_target, span, operator, step.offset)
            )
            is_target = False
    return found


def all_instructions(code: CodeType) -> Iterator[Instruction]:
    """Yield the instructions of a code object and of its inner functions."""
    return itertools.chain.from_iterable(map(instructions, nested_code(code)))


@functools.cache
def unknown_opcodes() -> tuple[str, ...]:
    """Return the opcodes of this Python that the analyses were not written for, and so may misread."""
    known = {*_SYNONYMS, *_OTHER_OPCODES.split()}
    # The others exist only in the compiler, or under a debugger, and `dis` does not show them.
    shown = {
        name for name, number in dis.opmap.items() if number < 256 and not name.startswith("INSTRUMENTED_")
    }
    return tuple(sorted(shown - known))


def is_well_formed(instructions: bytes) -> bool:
    """Return whether bytecode has a RESUME, and only known instructions with the expected empty inline caches."""
    sizes: Any = getattr(opcode, "_inline_cache_entries", None)
    if sizes is None:  # this is not CPython
        return True
    names = {number: name for name, number in opcode.opmap.items() if name != "CACHE"}
    numbers, at, seen = instructions[::2], 0, set()
    while at < len(numbers):
        if (name := names.get(numbers[at])) is None:
            return False
        # A list up to Python 3.12, then a dict by name, and from 3.15 on a frozendict, which is not a dict.
        size = sizes[numbers[at]] if isinstance(sizes, list) else sizes.get(name, 0)
        if numbers[at + 1 : at + 1 + size] != bytes(size):
            return False
        seen.add(name)
        at += 1 + size
    return "RESUME" in seen


def span_of(step: dis.Instruction) -> Span | None:
    """Return the position of an instruction in the source, if it has one."""
    at = step.positions
    if at and at.lineno and at.end_lineno and at.col_offset is not None and at.end_col_offset:
        return (at.lineno, at.col_offset), (at.end_lineno, at.end_col_offset)
    return None


def _operations(step: dis.Instruction, code: CodeType) -> list[tuple[str, Any, int]]:
    """Return the name, argument and stack effect of each thing that an instruction does."""
    name, value = step.opname, step.argval
    if name == "EXTENDED_ARG":
        return []
    if name == "KW_NAMES" and step.arg is not None:  # Python 3.11 does not look them up
        value = code.co_consts[step.arg]
    if name == "RETURN_CONST":
        return [("LOAD_CONST", value, 1), ("RETURN_VALUE", None, -1)]
    if (name, step.argrepr) == ("BINARY_OP", "[]"):
        return [("BINARY_SUBSCR", None, -1)]
    if step.opcode in _VARIABLE_OPCODES and isinstance(value, tuple):  # such as STORE_FAST_LOAD_FAST
        return [
            ("STORE_FAST", variable, -1) if "STORE" in verb else ("LOAD_FAST", variable, 1)
            for verb, variable in zip(name.split("FAST"), value, strict=False)
        ]
    return [(_SYNONYMS.get(name, name), value, dis.stack_effect(step.opcode, step.arg))]


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """Yield a code object and those of the functions, classes and comprehensions in it, depth first."""
    return (each for each in _constants(code) if isinstance(each, CodeType))


def string_literals(code: CodeType) -> Iterator[str]:
    """Yield the string constants of code, inner functions included."""
    return (each for each in _constants(code) if type(each) is str)


def _constants(value: object) -> Iterator[object]:
    yield value
    if isinstance(value, CodeType | tuple | frozenset):
        for each in value.co_consts if isinstance(value, CodeType) else value:
            yield from _constants(each)


def code_digest(code: CodeType) -> bytes:
    """Return the digest of the exact instructions and constants. The file name and line numbers are ignored."""
    return hashlib.sha256(ascii(_plain(code)).encode()).digest()


def _plain(value: Any) -> Any:
    """Turn code or one of its constants into data whose `repr` is the same in every process."""
    if isinstance(value, frozenset):
        return sorted(map(ascii, value))
    if not isinstance(value, CodeType):
        return value
    constants = list(map(_plain, value.co_consts))
    if "__firstlineno__" in value.co_names and not value.co_flags & 1:  # a class body, from Python 3.13 on
        return value.co_name, _class_body(value), _layout(value)
    return value.co_name, value.co_code, constants, _layout(value)


def _layout(code: CodeType) -> tuple[Any, ...]:
    variables = code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars
    signature = code.co_flags, code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount
    return variables, signature, code.co_exceptiontable


def _class_body(code: CodeType) -> list[Any]:
    """List the instructions of a class body, without the one that loads its line number."""
    return [
        (step.opname, _plain(step.argval))
        for step, following in itertools.pairwise(dis.get_instructions(code))
        if following.argval != "__firstlineno__"
    ]
