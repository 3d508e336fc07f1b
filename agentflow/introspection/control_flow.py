"""Finds the statement around an instruction, and the instructions that can follow it.

A *position* is an index into the list that `bytecode.instructions` returns.
"""

from __future__ import annotations

import bisect
import operator
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from agentflow.introspection.bytecode import Instruction
from agentflow.introspection.reach import walk

WITH_ENTRIES: Final = ("BEFORE_WITH", "BEFORE_ASYNC_WITH", "LOAD_SPECIAL")

_NO_FALL_THROUGH: Final = ("RETURN_VALUE", "RAISE_VARARGS", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD")
_STATEMENT_ENDS: Final = (
    "STORE",
    "POP",
    "RETURN",
    "RESUME",
    "JUMP",
    "FOR_ITER",
    "NOP",
    "NOT_TAKEN",
    *WITH_ENTRIES,
)


def _position_at(steps: Sequence[Instruction], offset: int) -> int:
    """Return the position of the first instruction from an offset in the bytecode."""
    return bisect.bisect_left(steps, offset, key=operator.attrgetter("offset"))


def _successors(steps: Sequence[Instruction], at: int) -> list[int]:
    """Return the positions that can follow an instruction directly, unless it raises."""
    step = steps[at]
    following = [] if step.opname.startswith(_NO_FALL_THROUGH) else [at + 1]
    return [*following, _position_at(steps, step.argval)] if step.is_jump else following


def reachable(
    steps: Sequence[Instruction],
    starts: Iterable[int],
    is_last: Callable[[Instruction], bool] = lambda _: False,
) -> set[int]:
    """Return some positions and all that can follow them without an exception. A path ends where `is_last` is true."""

    def following(at: int) -> list[int]:
        return [] if is_last(steps[at]) else _successors(steps, at)

    return set(walk(starts, following, key=int))


def statement_start(steps: Sequence[Instruction], at: int) -> int:
    """Return where the statement around an instruction begins, or else the latest branch within that statement."""
    while not (steps[at].is_jump_target or steps[at - 1].opname.startswith(_STATEMENT_ENDS)):
        at -= 1
    return at


def statement_around(steps: Sequence[Instruction], at: int) -> Sequence[Instruction]:
    """Return the instructions from the `statement_start` to the end of the statement, or else to its next branch."""
    end = at
    while not steps[end].opname.startswith((*_STATEMENT_ENDS, *_NO_FALL_THROUGH)):
        end += 1
    return steps[statement_start(steps, at) : end + 1]
