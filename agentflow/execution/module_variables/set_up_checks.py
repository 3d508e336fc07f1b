"""Warns if a process has set up for itself another value than the program holds.

A process keeps its own set-up, since a copy would lack what its loader did besides. That is right after a trial call in the
program, and wrong after an assignment or an edit. Two loads of a model may differ in any way, so without a sign of those in
the program's source only plain data is compared.
"""

from __future__ import annotations

import ast
from collections.abc import Collection
from types import FunctionType
from typing import Any, Final, NamedTuple

from agentflow.execution.module_variables.import_values import varying_in
from agentflow.execution.module_variables.loader_arguments import Loaders
from agentflow.execution.module_variables.program_writes import ProgramWrites
from agentflow.execution.reach.finding import (
    ModuleVariable,
    UsedVariables,
    Written,
    is_blank,
    module_of,
)
from agentflow.execution.reach.plain_data import (
    MAX_ITEMS_PER_RUN,
    NONE,
    NOT_PLAIN,
    PlainParts,
    plain_parts,
    plain_without,
)
from agentflow.execution.reach.remembered import remembered_by
from agentflow.execution.task_context.once_per_process import OncePerProcess, version_here
from agentflow.introspection.memoized import MEMOIZED
from agentflow.introspection.statements import chain_of, definition_of, writes_in

_REMEDY: Final = "af.Cluster(initializer=...), or run the calls on threads"


class SetUpCheck(NamedTuple):
    """What the program holds in a variable that the calls set up, or in a memoized function.

    Attributes
    ----------
    parts : PlainParts
        Its plain data, without what each load makes anew.
    has_all_parts : bool
        Whether a process must have all of those. Memos have other entries.
    is_chosen : bool
        Whether the program seems to have assigned or edited it.
    """

    parts: PlainParts
    has_all_parts: bool = False
    is_chosen: bool = False

    def is_due(self, variable: ModuleVariable) -> bool:
        """Return whether the calls in this process have set the variable up, or need not have."""
        value = variable.read()
        if type(value) in (MEMOIZED, OncePerProcess):
            return bool(_parts_of(value))
        return self.is_chosen or not is_blank(value)

    def warning(self, variable: ModuleVariable, *, is_equal: bool) -> str:
        """Return the warning for this process, or "". `is_equal` says that its whole value equals the program's."""
        own = _parts_of(variable.read())
        # None stands for a part that only one side has loaded so far.
        known = {path: digest for path, digest in own.items() if digest not in (NONE, NOT_PLAIN)}
        differing = (
            path
            for path, digest in self.parts.items()
            if known.get(path, digest) != digest
            or (self.has_all_parts and path not in own and len(path) == 1)
        )
        path = None if is_equal else next(differing, None)
        if path is None and (is_equal or not self.is_chosen):
            return ""
        verb = "may have" if path is None else "has"
        what = f"`{path[-1]}`" if path and path[-1].isidentifier() else "value"
        return (
            f"`{variable}` {verb} another {what} in your program than in a process, where the calls set it up for "
            f"themselves. If you have changed it, do that in {_REMEDY}"
        )


def check_of(variable: ModuleVariable, used: UsedVariables, *, can_be_sent: bool) -> SetUpCheck | None:
    """Return the check of a variable that a process may keep for itself, or None if there is nothing to compare."""
    value, written = variable.read(), used.written.get(variable)
    if type(value) in (MEMOIZED, OncePerProcess):
        parts = _comparable(_parts_of(value), variable, [variable], used.attributes_set_up())
        return SetUpCheck(parts) if parts else None
    if written is None or is_blank(value) or any(_accumulates(fn, variable) for fn in written.writers):
        return None
    loaders = list(filter(None, map(_variable_named_after, written.writers)))
    all_parts = _parts_of(value)
    parts = _comparable(all_parts, variable, loaders, used.attributes_set_up())
    # A number or a list of words shows by itself whether it differs.
    is_shown_by_parts = can_be_sent and parts == all_parts
    is_chosen = _is_chosen(variable, written, used)
    if not (parts or is_chosen):
        return None
    return SetUpCheck(parts, has_all_parts=is_shown_by_parts and not written.fillers, is_chosen=is_chosen)


def _parts_of(value: Any) -> PlainParts:
    if type(value) is MEMOIZED:
        values = remembered_by(value)
    elif type(value) is OncePerProcess:
        version = version_here(*value._identity())
        values = version.remembered() if version else []
    else:
        return plain_parts(value, MAX_ITEMS_PER_RUN)
    return {
        ("#" + each.arguments.hex(), *path): digest for each in values for path, digest in each.parts.items()
    }


def _comparable(
    parts: PlainParts, variable: ModuleVariable, loaders: Collection[ModuleVariable], state: Collection[str]
) -> PlainParts:
    """Leave out the parts that are not plain, are private or are state, and those that may differ with each load."""
    varying = varying_in(loaders)
    has_varying = variable.name in varying.names

    def is_comparable(path: tuple[str, ...]) -> bool:
        name = path[-1] if path else ""
        is_constant = name in varying.constants if has_varying else name not in varying.names
        return is_constant and not any(each.startswith("_") for each in path)

    plain = plain_without(parts, state)
    return {path: digest for path, digest in plain.items() if digest != NONE and is_comparable(path)}


def _accumulates(fn: FunctionType, variable: ModuleVariable) -> bool:
    definition = definition_of(fn.__code__)
    writes = writes_in(definition) if definition else ()
    return any(write.accumulates for write in writes if variable.name in write.chain)


def _is_chosen(variable: ModuleVariable, written: Written, used: UsedVariables) -> bool:
    """Return whether the program's source writes a variable, other than as a trial call would."""
    program, names = ProgramWrites(variable.module), {each.name for each in used.written}
    getters = [
        getter for fn in written.writers if _returns(fn, variable) and (getter := _variable_named_after(fn))
    ]
    if any(map(program.has_statement, getters)):  # as in `get_model().rate = 10`
        return True
    harmless = [
        fn
        for fn in written.writers
        if not Loaders([fn, *used.called], names).may_depend_on_arguments(variable, Written([fn], []))
    ]
    return program.writes(variable, harmless)


def _returns(fn: FunctionType, variable: ModuleVariable) -> bool:
    """Return whether a function returns the value of a variable or an entry of it, and not something computed from that."""
    nodes = ast.walk(definition) if (definition := definition_of(fn.__code__)) else ()
    values = [node.value for node in nodes if isinstance(node, ast.Return) and node.value]
    return any(variable.name in chain_of(value) for value in values if not isinstance(value, ast.Call))


def _variable_named_after(fn: FunctionType) -> ModuleVariable | None:
    """Return the variable that a function's `def` has bound. It may hold a decorator's wrapper."""
    module = module_of(fn)
    return ModuleVariable(module, tuple(fn.__code__.co_qualname.split("."))) if module else None
