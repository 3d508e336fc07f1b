"""Explains a linearizability violation with as few operations as possible.

The reported core is not linearizable by itself, and adding back the omitted reads cannot make it so.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

import msgspec

from agentflow.check.histories.history import FOREVER, Operation, brief
from agentflow.check.histories.key_values import ValueProblem
from agentflow.check.histories.models import Model, is_key_value, reads_of
from agentflow.check.histories.search import ModelProblem, OrderSearch, arrange
from agentflow.check.shrink import ddmin
from agentflow.check.verdict import Verdict, violated

EFFORT = 400_000
"""The step budget for all the smaller histories together: about three seconds."""


def search_for(operations: Sequence[Operation], model: Model) -> OrderSearch:
    """Create the search for a linearization of one object's operations."""
    arranged = arrange(operations, model)
    if is_key_value(model):
        return OrderSearch(arranged, ValueProblem(arranged, model))
    return OrderSearch(arranged, ModelProblem(arranged, model))


def explained(promise: str, key: Any, part: Sequence[Operation], model: Model, steps: int) -> Verdict:
    """Return a violation that names the first operation that cannot be linearized, with minimal evidence.

    Parameters
    ----------
    promise : str
        The name of the verdict.
    key : Any
        The object's key.
    part : sequence of Operation
        Its operations, which are known not to be linearizable.
    model : Model
        The object's specification.
    steps : int
        The number of steps that the search took.
    """
    trials = _Trials(model, 20_000 + 2 * steps)
    ends = sorted({each.returned for each in part if not each.is_pending})
    low, high = -1, len(ends) - 1
    while high - low > 1:
        middle = (low + high) // 2
        if trials.is_violation(_prefix(part, ends[middle])):
            high = middle
        else:
            low = middle
    prefix = _prefix(part, ends[high])
    original = {id(cut): each for cut, each in zip(prefix, _invoked_by(part, ends[high]), strict=True)}
    culprit = next(each for each in prefix if each.returned == ends[high])
    core = _minimize_reads(prefix, culprit, trials)
    shown = [original[id(each)] for each in core if _is_relevant(each, culprit, core, trials.reads)]
    where = "" if key is None else f"key {brief(key)}: "
    text = f"{where}{culprit} has no place in any order"
    facts: dict[str, Any] = {"steps": steps, "key": key, "core": tuple(core)}
    before = search_for(_prefix(part, ends[high - 1]) if high else [], model)
    before.advance(trials.budget)
    if before.verdict:
        order = facts["order"] = tuple(before.operations[op] for op in before.order)
        state = facts["state"] = _final_state(order, model)
        text += f"; {_have_one(len(order))}, which leaves {brief(state)}"
    contradiction = search_for(core, model).problem.contradiction
    if contradiction:
        text += f": {contradiction}"
    return violated(promise, text, original[id(culprit)], shown, **facts)


def _have_one(count: int) -> str:
    if count == 0:
        return "nothing is before it"
    return f"the {count} operations before it have one" if count > 1 else "the operation before it has one"


class _Trials:
    """Checks smaller histories within a shared budget."""

    def __init__(self, model: Model, budget: int) -> None:
        self.model = model
        self.budget = budget
        self.reads = reads_of(model)
        self._left = EFFORT

    def is_violation(self, operations: Sequence[Operation]) -> bool:
        """Return whether these operations are certainly not linearizable."""
        if self._left <= 0:
            return False
        search = search_for(operations, self.model)
        search.advance(min(self.budget, self._left))
        self._left -= 4 * len(operations) + search.steps
        return search.verdict is False


def _invoked_by(operations: Iterable[Operation], instant: float) -> list[Operation]:
    return [each for each in operations if each.invoked <= instant]


def _prefix(operations: Iterable[Operation], instant: float) -> list[Operation]:
    """Return the history as of a time: operations that had not returned by then become pending."""
    replace = msgspec.structs.replace
    return [
        each if each.returned <= instant else replace(each, returned=FOREVER, result=None)
        for each in _invoked_by(operations, instant)
    ]


def _minimize_reads(prefix: list[Operation], culprit: Operation, trials: _Trials) -> list[Operation]:
    """Remove the reads that the violation does not need.

    Only reads can be removed: that never rules out a linearization, whereas removing a write can.
    """
    others = [each for each in prefix if each.function in trials.reads and each is not culprit]
    rest = [each for each in prefix if each.function not in trials.reads or each is culprit]

    def still_bad(kept: Sequence[Operation]) -> bool:
        return len(kept) == len(others) or trials.is_violation([*rest, *kept])

    kept = {id(each) for each in (*rest, *ddmin(others, still_bad))}
    return [each for each in prefix if id(each) in kept]


def _is_relevant(each: Operation, culprit: Operation, core: list[Operation], reads: frozenset[str]) -> bool:
    """Return whether an operation belongs in the evidence: a required read, or a write that overlaps one."""
    if each is culprit or each.function in reads:
        return not each.is_pending
    observers = (
        observer
        for observer in core
        if observer is culprit or (observer.function in reads and not observer.is_pending)
    )
    return any(
        each.invoked <= observer.returned and observer.invoked <= each.returned for observer in observers
    )


def _final_state(order: Iterable[Operation], model: Model) -> Any:
    state: Any = model.initial
    for each in order:
        state = model.apply(state, each.function, each.argument)[1]
    return state
