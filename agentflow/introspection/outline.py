"""Finds the lines in which a function raises or returns, to tell one that asserts from one that lacks a `return`."""

from __future__ import annotations

import functools
import itertools
from types import CodeType
from typing import Final, NamedTuple

from agentflow.introspection.bytecode import instructions

_DECIDED: Final = ("CONST", "COMPARE_OP", "IS_OP", "CONTAINS_OP", "UNARY_NOT", "BUILD_TUPLE", "CALL")
"""Parts of the names of instructions that produce the result of an early exit, such as `return True`."""

_FILLERS: Final = frozenset({"NOP", "NOT_TAKEN", "TO_BOOL"})


class Outline(NamedTuple):
    """The lines in which a function raises, uses a name, or returns a value."""

    raises: tuple[int, ...]
    names: tuple[tuple[int, str], ...]
    returns: tuple[tuple[int, bool], ...]
    """The line of each `return`, and whether it returns an attribute or variable that could be None."""
    asserts_a_tuple: bool

    def ends_in(self, lines: tuple[int, ...]) -> bool:
        """Return whether a result of None can only mean that the assertions in these lines passed."""
        return bool(lines) and all(
            line in lines or (line < max(lines) and not may_be_none) for line, may_be_none in self.returns
        )


@functools.lru_cache(maxsize=1000)
def outline_of(code: CodeType) -> Outline:
    """Return the outline of a function's code."""
    # Cached: disassembling takes a hundred times as long as most properties, which are evaluated in every state.
    steps = [each for each in instructions(code) if each.opname not in _FILLERS]
    raises, names, returns, has_tuple = [], [], [], False
    for before, step in itertools.pairwise(steps):
        line = step.line
        if step.opname == "RAISE_VARARGS" and step.argval:
            raises.append(line)
        elif step.opname in ("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_ATTR"):
            names.append((line, step.argval))
        elif step.opname == "RETURN_VALUE":
            if before.opname != "LOAD_CONST" or before.argval is not None:
                returns.append((line, not any(part in before.opname for part in _DECIDED)))
        elif before.opname == "BUILD_TUPLE" and step.opname.endswith("IF_TRUE"):
            has_tuple = True
    return Outline(tuple(raises), tuple(names), tuple(returns), has_tuple and bool(raises))
