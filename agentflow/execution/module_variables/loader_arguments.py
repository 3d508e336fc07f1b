"""Tells whether what calls set up in a module may depend on their arguments.

After `if _model is None: _model = load(size)`, all calls use the size of the first, and no key describes that. A key does
describe a value that is made from code and globals alone, and an entry of a memo that is made from its own key.

Invariant: what is not understood, such as a function without source, may depend on its arguments.
"""

from __future__ import annotations

import ast
from collections.abc import Collection, Iterable, Iterator, Sequence
from types import FunctionType
from typing import Any, Final

from agentflow.execution.reach.finding import ModuleVariable, Written, has_parameters
from agentflow.execution.reach.search import accesses_of
from agentflow.introspection.code_reading import reading_of
from agentflow.introspection.late_annotations import signature_of
from agentflow.introspection.statements import (
    Definition,
    Write,
    definition_of,
    name_called,
    names_in,
    writes_in,
)

_CLASS: Final = "cls"


class Loaders:
    """The functions that some calls reach, beginning with their own, and the names of all variables that these write."""

    def __init__(self, functions: Sequence[FunctionType], written: Collection[str]) -> None:
        self._functions = functions
        self._written = written

    def may_depend_on_arguments(self, variable: ModuleVariable, written: Written) -> bool:
        """Return whether a call may read in a variable what the arguments of another have put there."""
        if not any(_may_read(fn, variable.name) for fn in self._functions):
            return False
        if any(self._finishes_with_arguments(fn, written) for fn in self._functions):
            return True
        ways: dict[str, set[tuple[str, ast.AST]]] = {}
        for fn in dict.fromkeys(written.writers):
            definition, varying = definition_of(fn.__code__), self._varying_names(fn)
            writes = (
                [each for each in writes_in(definition) if variable.name in each.chain] if definition else []
            )
            if definition is None or not writes:
                if varying:
                    return True
                continue
            for write in (each for each in writes if not each.is_reset):
                block = self._block_of(write, definition) if varying else definition
                unknown = varying | _bound_outside(block, definition)
                if _uses_any(block, unknown, exempt=_keys_of(write, definition)):
                    return True
                if not isinstance(write.node, ast.Call):
                    ways.setdefault(ast.unparse(write.target), set()).add((_text_of(write.values), block))
        # An argument may also choose between two loaders, neither of which takes it.
        return any(len(dict(each)) > 1 and len({block for _, block in each}) > 1 for each in ways.values())

    def constant_arguments(self, written: Written) -> list[Any]:
        """Return the source of the arguments with which the writers of a variable are called, and the globals in it."""
        found: list[Any] = []
        for fn in filter(has_parameters, written.assigners):
            if not (calls := self._constant_calls(fn)):
                continue
            caller, call = calls[0]
            arguments = [*call.args, *call.keywords]
            names = set[str]().union(*map(names_in, arguments))
            found.append(_text_of(arguments))
            for access in accesses_of(caller):
                use = access.use
                if use.path is not None and names.issuperset((use.name, *use.path)):
                    found.append(access.target)
        return found

    def _finishes_with_arguments(self, fn: FunctionType, written: Written) -> bool:
        """Return whether a function uses its arguments in a branch that has a loader called, as to configure the model."""
        loaders = {each.__name__ for each in written.assigners}
        if loaders.isdisjoint(reading_of(fn.__code__).names):
            return False
        if (definition := definition_of(fn.__code__)) is None:
            return False
        guards = self._guards_among(ast.walk(definition))
        for statements in (branch for guard in guards for branch in (guard.body, guard.orelse)):
            branch = ast.Module(statements, [])
            if loaders & names_in(branch) and (varying := self._varying_names(fn)):
                # What it returns from there is its own result.
                steps = [each for each in statements if not isinstance(each, ast.Return)]
                if any(_uses_any(each, varying | _bound_outside(branch, definition)) for each in steps):
                    return True
        return False

    def _varying_names(self, fn: FunctionType) -> set[str]:
        """Return the variables of a function that may differ between its calls from the start."""
        names = set(fn.__code__.co_freevars) - {"__class__"}
        if has_parameters(fn) and self._constant_calls(fn) is None:
            names |= signature_of(fn, follow_wrapped=False).parameters.keys() - {_CLASS}
        return names

    def _constant_calls(self, fn: FunctionType) -> list[tuple[FunctionType, ast.Call]] | None:
        """Return the calls of a helper, or None unless all have the same arguments, without a variable of their caller."""
        name, found = fn.__name__, []
        if fn is self._functions[0] or fn.__code__.co_varnames[:1] == ("self",):
            return None
        for caller in self._functions:
            if name not in reading_of(caller.__code__).names:
                continue
            if (definition := definition_of(caller.__code__)) is None:
                return None
            nodes = list(ast.walk(definition))
            calls = [node for node in nodes if isinstance(node, ast.Call) and name_called(node) == name]
            own = {*_bound_in(nodes), *caller.__code__.co_freevars}
            arguments = [argument for call in calls for argument in (*call.args, *call.keywords)]
            if len(_mentions_of(name, nodes)) != len(calls) or any(
                _uses_any(each, own) for each in arguments
            ):
                return None
            found += [(caller, call) for call in calls]
        texts = {_text_of([*call.args, *call.keywords]) for _, call in found}
        return found if len(texts) == 1 else None

    def _block_of(self, write: Write, definition: Definition) -> ast.AST:
        """Return the part of a function that loads: the `if` that tests the set-up, else an `except`, else all of it."""
        has_test = any(isinstance(value, ast.BoolOp | ast.IfExp) for value in write.values)
        if has_test and any(write.chain[-1] in names_in(value) for value in write.values):
            return write.node  # it has its own test, as in `_model = _model or load()`
        around = [node for node in ast.walk(definition) if write.node in ast.walk(node)]
        handlers = (node for node in around if isinstance(node, ast.ExceptHandler))
        return next(self._guards_among(around), None) or next(handlers, None) or definition

    def _guards_among(self, nodes: Iterable[ast.AST]) -> Iterator[ast.If]:
        """Yield the `if` statements that test a variable of the set-up."""
        branches = (node for node in nodes if isinstance(node, ast.If))
        return (node for node in branches if not names_in(node.test).isdisjoint(self._written))


def _may_read(fn: FunctionType, name: str) -> bool:
    """Return whether a function uses a variable for more than to count or to log in it."""
    if name not in reading_of(fn.__code__).names:
        return False
    if (definition := definition_of(fn.__code__)) is None:
        return True
    discarded = {node.value for node in ast.walk(definition) if isinstance(node, ast.Expr)}
    writes = (
        each for each in writes_in(definition) if isinstance(each.node, ast.stmt) or each.node in discarded
    )
    targets = {node for write in writes for node in _spine_of(write.target)}
    return not targets.issuperset(_mentions_of(name, list(ast.walk(definition))))


def _mentions_of(name: str, nodes: Sequence[ast.AST]) -> list[ast.AST]:
    variables = (node for node in nodes if isinstance(node, ast.Name) and node.id == name)
    return [*variables, *(node for node in nodes if isinstance(node, ast.Attribute) and node.attr == name)]


def _spine_of(node: ast.AST) -> Iterator[ast.AST]:
    """Yield an expression, and those of which it is an attribute, an item or a call."""
    yield node
    if isinstance(node, ast.Attribute | ast.Subscript):
        yield from _spine_of(node.value)
    elif isinstance(node, ast.Call):
        yield from _spine_of(node.func)


def _keys_of(write: Write, definition: Definition) -> set[str]:
    """Return the source of the expressions that the key of a memo's entry determines."""
    keys: list[ast.expr] = []
    for node in _spine_of(write.node if isinstance(write.node, ast.Call) else write.target):
        if isinstance(node, ast.Subscript):
            keys.append(node.slice)
        elif isinstance(node, ast.Call) and name_called(node) == "setdefault":
            keys += node.args[:1]
    found: set[str] = set()
    for key in keys:
        if (text := ast.unparse(key)) in found:
            continue
        found.add(text)
        assigned = [each.node for each in writes_in(definition) if ast.unparse(each.target) == text]
        match key, assigned:
            case ast.Tuple(elts=parts), _:
                keys += parts
            case ast.Name(), [ast.Assign(targets=[ast.Name()], value=value)]:
                keys.append(value)
    return found


def _uses_any(node: ast.AST, names: Collection[str], exempt: Collection[str] = ()) -> bool:
    """Return whether some source has one of these variables outside the `exempt` expressions."""
    if exempt and isinstance(node, ast.expr) and ast.unparse(node) in exempt:
        return False
    if isinstance(node, ast.Name):
        return node.id in names
    return any(_uses_any(child, names, exempt) for child in ast.iter_child_nodes(node))


def _bound_outside(block: ast.AST, definition: Definition) -> set[str]:
    """Return the local variables that a function assigns outside a block. They may be computed from its arguments."""
    inside = set(ast.walk(block))
    nodes = [node for node in ast.walk(definition) if node not in inside]
    declared = {name for node in ast.walk(definition) if isinstance(node, ast.Global) for name in node.names}
    return _bound_in(nodes) - declared


def _bound_in(nodes: Sequence[ast.AST]) -> set[str]:
    stored = {node.id for node in nodes if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store)}
    captured = {node.name for node in nodes if isinstance(node, ast.MatchAs | Definition) and node.name}
    return (stored | captured | {node.arg for node in nodes if isinstance(node, ast.arg)}) - {_CLASS}


def _text_of(nodes: Sequence[ast.AST]) -> str:
    return ", ".join(map(ast.unparse, nodes))
