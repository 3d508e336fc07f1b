"""Warns of the program's changes to module variables where the workers get no values.

That is so at a home, on other machines and on an engine. Such a worker may serve several runs at once with one copy of a
module, and on another machine its own paths and keys are usually the right ones. So only a variable that the module's file
sets to a literal, or does not set, is compared: the program finds those that it has otherwise, and a worker checks its own.

Stored runs refer to `ChangedVariable` by name.
"""

from __future__ import annotations

import ast
import functools
import os
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from agentflow.execution.cache.fingerprints.copy_hash import digest_of_copy
from agentflow.execution.cache.unstored import warning_at
from agentflow.execution.module_variables.finding import (
    CodeSearch,
    ModuleVariable,
    import_module,
    variables_reached,
)
from agentflow.introspection.reach import ABSENT, items_of
from agentflow.task_output.captured_output import show_in_task
from agentflow.task_output.task_warnings import UNSENT

_DEFINITIONS: Final = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)


class ChangedVariable(NamedTuple):
    """A variable whose value in the program is not the literal in its file, and the `digest_of_copy` of that value."""

    variable: ModuleVariable
    digest: bytes


def changed_variables(code: Iterable[Any], initializer: Any) -> tuple[ChangedVariable, ...]:
    """Return the changed variables that some code reads, unless it or the initializer may set them in a worker."""
    search = CodeSearch(code)
    used = [variable for variable in search.new_variables() if variable not in search.written]
    of_initializer = variables_reached([initializer]) if used else set()
    changed = []
    for variable in used:
        in_file = _digest_in_file(variable)
        if in_file is not None and variable not in of_initializer and not _is_registry(variable.read()):
            digest = _digest(variable.read())
            if digest != in_file:
                changed.append(ChangedVariable(variable, digest))
    return tuple(changed)


def warn_of_changed(changed: Sequence[ChangedVariable], fn: Any) -> None:
    """Warn at a function of the variables that this worker has otherwise. An import may have made the same change here."""
    for variable, digest in changed:
        if import_module(variable.module) and _digest(variable.read()) != digest:
            text = (
                f"your program has changed `{variable}`, but the workers of a home, of other machines and of an engine "
                "import its module from the file, so the calls do not see that. Pass the value as an argument, or set it "
                "in an initializer="
            )
            show_in_task(warning_at(fn, text, UNSENT))


def _is_registry(value: Any) -> bool:
    """Return whether a value is a table of code. Imports fill those, and a worker imports only what its calls need."""
    return any(map(callable, items_of(value)[:1]))


def _digest(value: Any) -> bytes:
    return b"" if value is ABSENT else digest_of_copy(value).digest


def _digest_in_file(variable: ModuleVariable) -> bytes | None:
    """Return the digest of the literal to which a variable's file sets it, or None if the file may set it otherwise."""
    file = vars(sys.modules[variable.module])["__file__"]
    try:
        literals = _literals_in(file, os.stat(file).st_mtime_ns)
    except (OSError, SyntaxError):  # the file was removed or is being edited, so nothing is known
        return None
    is_unset = len(variable.path) == 1 and ("*",) not in literals
    return literals.get(variable.path, _digest(ABSENT) if is_unset else None)


@functools.lru_cache(256)
def _literals_in(file: str, _modified_ns: int) -> dict[tuple[str, ...], bytes | None]:
    """Return the paths of all that a file binds, each with a digest if it is bound once, and to a literal."""
    with open(file, "rb") as opened:
        return dict(_bindings(ast.parse(opened.read()).body, ()))


def _bindings(body: list[ast.stmt], owner: tuple[str, ...]) -> Iterator[tuple[tuple[str, ...], bytes | None]]:
    counts = Counter(name for statement in body for name in _names_bound(statement))
    yield from (((*owner, name), None) for name in counts)
    for statement in body:
        match statement:
            case ast.ClassDef(name=name, body=inside):
                yield from _bindings(inside, (*owner, name))
            case (
                ast.Assign(targets=[ast.Name(id=name)], value=value)
                | ast.AnnAssign(target=ast.Name(id=name), value=ast.expr() as value)
            ) if counts[name] == 1:
                yield (*owner, name), _digest_of_literal(value)


def _names_bound(node: ast.AST) -> Iterator[str]:
    if isinstance(node, _DEFINITIONS):
        yield node.name
    elif isinstance(node, ast.alias):
        yield node.asname or node.name.partition(".")[0]
    elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
        yield node.id
    else:
        for child in ast.iter_child_nodes(node):
            yield from _names_bound(child)


def _digest_of_literal(node: ast.expr) -> bytes | None:
    try:
        return _digest(ast.literal_eval(node))
    except (ValueError, TypeError):  # it is computed
        return None
