"""Finds the stores into a parameter that a function without a result makes last, so that it never reads them.

A *store* is an assignment to an item or attribute, or a call such as `append`. Its *target* is a path that begins at a
parameter, also through a local variable, as in `for row in rows: row["total"] = 0`. In doubt, a store counts as read.
Whether it has an effect of its own depends on the argument; see `objects.container_writes`.
"""

from __future__ import annotations

import functools
import inspect
from collections import Counter
from collections.abc import Iterator, Sequence
from types import CodeType
from typing import Final, Literal, NamedTuple

from agentflow.introspection.bytecode import Instruction, instructions
from agentflow.introspection.code_reading import FRAME_READERS
from agentflow.introspection.control_flow import WITH_ENTRIES, reachable, statement_around, statement_start
from agentflow.introspection.parameter_writes import (
    ASSIGNMENT,
    IN_PLACE_METHOD,
    WRITES,
    is_in_place_call,
    is_in_place_operator,
)

ATTRIBUTE_ASSIGNMENT: Final = ".="

_ASSIGNMENTS: Final = ("STORE_SUBSCR", "STORE_SLICE", "STORE_ATTR")
_REBINDINGS: Final = ("STORE_FAST", "STORE_DEREF")
_EFFECTS: Final = ("CALL", "RAISE", "YIELD", "DELETE_SUBSCR", "STORE_GLOBAL", "STORE_DEREF", *_ASSIGNMENTS)
_HANDLERS: Final = ("PUSH_EXC_INFO", "END_ASYNC_FOR")
_CALL_ENDS: Final = ("CALL", "CALL_KW", "CALL_FUNCTION_EX", "END_SEND", "JUMP_BACKWARD_NO_INTERRUPT")
"""The instructions that give the result of a call or of an `await`."""

_IMPLICIT_READERS: Final = FRAME_READERS | {"super"}
_KEEPING_METHODS: Final = WRITES - {"write"}


class Access(NamedTuple):
    """One step of a path: an attribute, an item, or each item of a loop. An item has a `name` if its key is a literal string."""

    kind: Literal["attribute", "item", "loop"]
    name: str | None = None


class Target(NamedTuple):
    """A part of an argument."""

    parameter: str
    path: tuple[Access, ...] = ()

    def extended(self, *path: Access) -> Target:
        """Return a part of this part."""
        return Target(self.parameter, (*self.path, *path))

    def overlaps(self, other: Target) -> bool:
        """Return whether one may be or contain the other. Two attributes may, since a property reads others."""
        return self.parameter == other.parameter and not any(
            one.kind == another.kind == "item" and one.name and another.name and one.name != another.name
            for one, another in zip(self.path, other.path, strict=False)
        )


class Store(NamedTuple):
    """A store into the object at `owner`."""

    owner: Target
    operation: str
    """`ATTRIBUTE_ASSIGNMENT`, or one of `WRITES`."""
    name: str | None
    """The attribute or literal key that it assigns."""
    line: int

    @property
    def target(self) -> Target:
        """The part that changes."""
        if self.operation == ATTRIBUTE_ASSIGNMENT:
            return self.owner.extended(Access("attribute", self.name))
        return self.owner.extended(Access("item", self.name)) if self.name else self.owner


class UnreadStore(NamedTuple):
    """A store after which its function does not read what it has stored."""

    store: Store
    beside: frozenset[Store]
    """All stores into the same parameter. One may pass the value on, if its owner is a file or the like."""
    later_parameters: frozenset[str]
    """The other parameters that are read after it, which may hold the same object."""
    is_mark: bool
    """Whether the function makes some call for its effect, and this store only notes that, as `job["done"] = True` does."""


@functools.lru_cache(256)
def unread_stores(code: CodeType) -> tuple[UnreadStore, ...]:
    """Return the stores into parameters that code does not read afterwards, if it returns nothing.

    Examples
    --------
    >>> def add_total(order):
    ...     order["tax"] = 0.2 * order["price"]
    ...     print(order["tax"])
    ...     order["total"] = order["price"] + order["tax"]
    >>> [unread.store.name for unread in unread_stores(add_total.__code__)]
    ['total']
    """
    if code.co_flags & (inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR):
        return ()
    body = _Body(code)
    return tuple(body.unread_stores()) if body.returns_nothing() else ()


class _Statement(NamedTuple):
    """A store, and the positions of the instructions that compute its value and make it."""

    store: Store
    positions: range


class _Body:
    """The instructions of a function, with the stores and reads among them. It does not change after `__init__`."""

    def __init__(self, code: CodeType) -> None:
        self._code = code
        self._steps = instructions(code)
        self._parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        self._statements: list[_Statement] = []
        self._reads: dict[int, Target] = {}
        """By position, what each load of a parameter or one of its parts reads, unless it begins a store."""
        self._find_uses()

    def _find_uses(self) -> None:
        steps = self._steps
        bindings = Counter(step.argval for step in steps if step.opname in _REBINDINGS)
        parts = {name: Target(name) for name in self._parameters if not bindings[name]}
        for at, step in enumerate(steps):
            if not (step.loads_variable and step.argval in parts):
                continue
            path, end = _path_from(steps, at + 1)
            target = parts[step.argval].extended(*path)
            if found := _store_from(steps, end, target):
                store, last = found
                self._statements.append(_Statement(store, range(statement_start(steps, at), last + 1)))
                continue
            self._reads[at] = target
            if steps[end].opname == "GET_ITER" and steps[end + 1].opname == "FOR_ITER":
                target = target.extended(Access("loop"))
                end += 2
            # At a jump's target the value may come from another branch, as in `row = default or rows[0]`.
            if steps[end].opname in _REBINDINGS and not steps[end].is_jump_target:
                name = steps[end].argval
                if bindings[name] == 1 and name not in (*self._parameters, *self._code.co_freevars):
                    parts[name] = target

    def returns_nothing(self) -> bool:
        """Return whether every result is None, or that of a store, as in `lambda row: row.update(total=0)`."""
        steps = self._steps
        stores = {positions[-1] for store, positions in self._statements if store.operation != "setdefault"}
        for at, step in enumerate(steps):
            if step.opname == "RETURN_VALUE":
                is_none = (steps[at - 1].opname, steps[at - 1].argval) == ("LOAD_CONST", None)
                if step.is_jump_target or not (is_none or at - 1 in stores):
                    return False
        return True

    def unread_stores(self) -> Iterator[UnreadStore]:
        """Yield the stores whose targets are never read after a store."""
        later = {statement: self._parameters_after(statement) for statement in self._statements}
        # The last store may only restore a value that the function has changed for its own use.
        read = {statement.store.target for statement, parameters in later.items() if parameters is None}
        for statement, parameters in later.items():
            store = statement.store
            if parameters is not None and store.target not in read and not self._is_kept(store.owner):
                beside = frozenset(each.store for each in self._statements_of(store.owner.parameter))
                yield UnreadStore(store, beside, parameters, self._is_mark(statement))

    def _statements_of(self, parameter: str) -> list[_Statement]:
        return [each for each in self._statements if each.store.owner.parameter == parameter]

    def _positions_of_stores(self, parameter: str) -> set[int]:
        return {at for statement in self._statements_of(parameter) for at in statement.positions}

    def _parameters_after(self, statement: _Statement) -> frozenset[str] | None:
        """Return the other parameters that matter after a store, or None if the function may read and use what it stored."""
        steps, target = self._steps, statement.store.target
        starts = [statement.positions.stop]
        may_raise = any(
            steps[at].loads_variable or steps[at].opname in ("LOAD_GLOBAL", "GET_ANEXT")
            for at in reachable(steps, starts)
        )
        if may_raise:
            starts += [at for at, step in enumerate(steps) if step.opname in _HANDLERS]
        # What flows only into the same argument is lost with it.
        following = reachable(steps, starts) - self._positions_of_stores(target.parameter)
        if not any(_has_effect(steps[at]) for at in following):
            return frozenset()
        if not _IMPLICIT_READERS.isdisjoint(self._code.co_names):
            return None
        parameters = set()
        for name in {steps[at].argval for at in following if steps[at].loads_variable}:
            loads = following & self._loads_before_assignment(starts, name)
            if not loads or name in self._code.co_freevars:
                continue
            if name in self._parameters and name != target.parameter:
                parameters.add(name)
            # Any other variable may hold the argument or a view of it.
            elif any(at not in self._reads or self._reads[at].overlaps(target) for at in loads):
                return None
        return frozenset(parameters)

    def _loads_before_assignment(self, starts: list[int], variable: str) -> set[int]:
        """Return the positions that can load the value that a variable has at some others."""
        steps = self._steps
        found = reachable(steps, starts, lambda step: step.opname in _REBINDINGS and step.argval == variable)
        return {at for at in found if steps[at].loads_variable and steps[at].argval == variable}

    def _is_kept(self, owner: Target) -> bool:
        """Return whether the function may hand an object to something that outlasts the statement, such as a global list."""
        own = self._positions_of_stores(owner.parameter)
        for at, read in self._reads.items():
            if at in own or len(read.path) > len(owner.path) or not read.overlaps(owner):
                continue
            *statement, last = statement_around(self._steps, at)
            is_added = any(
                step.opname == "LOAD_ATTR" and step.argval in _KEEPING_METHODS for step in statement
            )
            is_outside = last.opname == "STORE_DEREF" and last.argval in self._code.co_freevars
            if is_added or is_outside or last.opname in ("STORE_GLOBAL", *_ASSIGNMENTS, *WITH_ENTRIES):
                return True
        return False

    def _is_mark(self, statement: _Statement) -> bool:
        steps, store = self._steps, statement.store
        # The one variable is the target. A value that is computed from others is a result.
        is_computed = sum(steps[at].loads_variable for at in statement.positions) > 1
        if is_computed or store.name is None:
            return False
        own = self._positions_of_stores(store.owner.parameter)
        return any(
            step.opname == "POP_TOP" and at - 1 not in own and steps[at - 1].opname in _CALL_ENDS
            for at, step in enumerate(steps)
        )


def _has_effect(step: Instruction) -> bool:
    return step.opname.startswith(_EFFECTS) or is_in_place_operator(step)


def _path_from(steps: Sequence[Instruction], at: int) -> tuple[list[Access], int]:
    """Return the attributes and items that instructions take from the value on top of the stack, and where they end."""
    path = []
    while not steps[at].is_jump_target:
        step = steps[at]
        if step.opname == "LOAD_ATTR" and step.stack_effect == 0:  # a method takes a second place
            path.append(Access("attribute", step.argval))
            at += 1
        elif (end := _key_end(steps, at)) is not None and steps[end].opname == "BINARY_SUBSCR":
            path.append(Access("item", _literal_key(steps[at:end])))
            at = end + 1
        else:
            break
    return path, at


def _key_end(steps: Sequence[Instruction], start: int) -> int | None:
    """Return the position of the instruction that indexes the value on top of the stack, if a key begins here."""
    above = 0
    for at in range(start, len(steps)):
        step = steps[at]
        if (step.opname, above) in (("BINARY_SUBSCR", 1), ("STORE_SUBSCR", 1), ("STORE_SLICE", 2)):
            return at
        is_augmented = step.opname == "COPY" and above > 0 and step.argval == above + 1
        if is_augmented:
            return at
        above += step.stack_effect
        # A key begins with a load. Anything else takes the value itself.
        if (
            above < 1
            or step.is_jump
            or step.opname.startswith(("SWAP", "COPY", "STORE", "UNPACK", "LOAD_SPECIAL"))
        ):
            return None
        if at == start and step.opname == "LOAD_ATTR":
            return None
    return None


def _literal_key(key: Sequence[Instruction]) -> str | None:
    is_literal = len(key) == 1 and key[0].opname == "LOAD_CONST" and type(key[0].argval) is str
    return key[0].argval if is_literal else None


def _store_from(steps: Sequence[Instruction], at: int, owner: Target) -> tuple[Store, int] | None:
    """Return the store that instructions make into the value on top of the stack, and the position of its last one."""
    step = steps[at]
    if step.is_jump_target:  # the value may come from another branch
        return None
    if step.opname == "STORE_ATTR":
        return Store(owner, ATTRIBUTE_ASSIGNMENT, step.argval, step.line), at
    if step.opname == "LOAD_ATTR":
        method = IN_PLACE_METHOD if is_in_place_call(steps[at:]) else step.argval
        end = _discarded_call_end(steps, at) if method in WRITES else None
        return None if end is None else (Store(owner, method, None, step.line), end)
    if (step.opname, step.argval) == ("COPY", 1) and steps[at + 1].opname == "LOAD_ATTR":
        end = _augmented_end(steps, at)
        return (
            None if end is None else (Store(owner, ATTRIBUTE_ASSIGNMENT, steps[end].argval, step.line), end)
        )
    if (key_end := _key_end(steps, at)) is None:
        return None
    end = _augmented_end(steps, key_end) if steps[key_end].opname == "COPY" else key_end
    return (
        None if end is None else (Store(owner, ASSIGNMENT, _literal_key(steps[at:key_end]), step.line), end)
    )


def _augmented_end(steps: Sequence[Instruction], start: int) -> int | None:
    """Return the position of the store that ends an augmented assignment, such as `row["count"] += 1`."""
    for at in range(start, len(steps)):
        if steps[at].opname in _ASSIGNMENTS:
            is_swapped = steps[at - 1].opname == "SWAP"
            return at if is_swapped and any(map(is_in_place_operator, steps[at - 4 : at])) else None
        if steps[at].opname in ("POP_TOP", "RETURN_VALUE"):  # the copy had another purpose, as in `:=`
            break
    return None


def _discarded_call_end(steps: Sequence[Instruction], start: int) -> int | None:
    """Return the position at which a method that is loaded here is called, if its result is dropped or returned."""
    above = 0
    for at in range(start, len(steps)):
        above += steps[at].stack_effect
        if steps[at].is_jump:
            break
        if above < 1:
            return at if steps[at + 1].opname in ("POP_TOP", "RETURN_VALUE") else None
    return None
