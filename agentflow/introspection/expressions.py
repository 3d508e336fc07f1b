"""Follows a value through the expressions of a code object, by the positions of its instructions in the source.

Positions mean the same in every release of Python, unlike the use of the stack. Code that was compiled with
`-X no_debug_ranges` has none, and then no expression encloses another.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import accumulate
from types import CodeType

from agentflow.introspection.bytecode import Instruction, instructions

_FILLERS = ("JUMP_FORWARD", "KW_NAMES", "NOP", "NOT_TAKEN", "PRECALL", "PUSH_NULL")
_SAVE = "LOAD_FAST_AND_CLEAR"
_CALLS = ("CALL", "CALL_KW", "CALL_FUNCTION_EX")


class Expressions:
    """The instructions of a code object. An expression is identified by the index of its last instruction.

    Examples
    --------
    >>> code = Expressions((lambda x: print(x + 1)).__code__)
    >>> load = [step.argval for step in code.steps].index("x")
    >>> code.callee(code.enclosing(code.enclosing(load)))
    'print'
    """

    def __init__(self, code: CodeType) -> None:
        self.steps: list[Instruction] = []
        self._keywords: dict[int, tuple[str, ...]] = {}
        steps = list(_with_all_spans(instructions(code)))
        # From Python 3.12 on, a comprehension saves its variables and restores them, which assigns nothing new.
        saved = {(each.argval, span) for each in steps if each.opname == _SAVE for span in (each.span, None)}
        for step in steps:
            if step.opname == "STORE_FAST" and (step.argval, step.span) in saved:
                continue
            if step.opname == "KW_NAMES":
                self._keywords[len(self.steps)] = step.argval
            elif step.opname == "CALL_KW":  # from Python 3.13 on, the names are the last operand
                names = self.steps.pop().argval
                self._keywords[len(self.steps)] = names
            if step.opname not in _FILLERS:
                self.steps.append(step)

    def enclosing(self, at: int) -> int | None:
        """Return the instruction that takes the value of an expression."""
        if self.steps[at].is_jump or self.steps[at].opname.startswith(("POP", "STORE", "RETURN")):
            return None  # it has no value, and a later copy of a loop's condition would seem to contain it
        later = (each for each in range(at + 1, len(self.steps)) if not self.steps[each].loads_variable)
        return next((each for each in later if self.contains(each, at) or self._loads_from(each, at)), None)

    def contains(self, outer: int, inner: int) -> bool:
        """Return whether one instruction's source includes that of another."""
        one, other = self.steps[outer].span, self.steps[inner].span
        return one is not None and other is not None and one[0] <= other[0] and other[1] <= one[1]

    def operands(self, at: int) -> list[int]:
        """List the expressions that an instruction takes, in order. Those of a call begin with the function."""
        return [each for each in range(at) if self.contains(at, each) and self.enclosing(each) == at]

    def keyword(self, call: int, name: str) -> int | None:
        """Return the expression that a call passes under a keyword."""
        names, operands = self._keywords.get(call, ()), self.operands(call)
        return dict(zip(reversed(names), reversed(operands), strict=False)).get(name)

    def callee(self, at: int | None) -> str:
        """Return the name of the function or method that an instruction calls, or ""."""
        if at is None or self.steps[at].opname not in _CALLS or not (operands := self.operands(at)):
            return ""
        name = self.steps[operands[0]].argval
        return name if isinstance(name, str) else ""

    def _loads_from(self, outer: int, inner: int) -> bool:
        """Return whether an instruction takes an attribute. On a line of its own, its position is only that of the name."""
        return outer == inner + 1 and self.steps[outer].opname == "LOAD_ATTR"


def _with_all_spans(steps: list[Instruction]) -> Iterator[Instruction]:
    """Give the load of a variable that has no position that of the instruction that takes its value from the stack."""
    for at, step in enumerate(steps):
        if step.opname == "LOAD_FAST" and step.span is None:
            heights = accumulate(each.stack_effect for each in steps[at + 1 :])
            takers = (each for each, height in zip(steps[at + 1 :], heights, strict=True) if height <= 0)
            step = step._replace(span=next(takers, step).span)
        yield step
