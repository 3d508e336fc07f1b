"""Reports the program's changes to module variables where the workers get no values.

That is so at a home, on other machines and on an engine. Such a worker may serve several runs at once with one copy of a
module. The program lists the variables that it may have changed: those whose `value_in_file` is another, and those that its
source writes. A worker compares them with its own, since an import may have made the same change there.

At a home, calls that would read other plain data are refused. On another machine its own paths and keys are often the right
ones, so there is a warning.

Stored runs refer to `ChangedVariable` by name.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Collection, Sequence
from types import FunctionType, ModuleType
from typing import Any, Final, NamedTuple

from agentflow.errors import InvalidConfig
from agentflow.execution.fingerprints.code_origin import unloaded_edit
from agentflow.execution.fingerprints.copy_hash import digest_of_copy
from agentflow.execution.fingerprints.value_hash import digest_of
from agentflow.execution.module_variables.import_values import UNKNOWN, value_in_file, varying_in
from agentflow.execution.module_variables.program_writes import ProgramWrites, is_written_in_modules
from agentflow.execution.reach.finding import (
    FILLABLE,
    ModuleVariable,
    UsedVariables,
    import_module,
    is_blank,
    setters_of,
)
from agentflow.execution.reach.function_warnings import warning_at
from agentflow.execution.reach.plain_data import (
    MAX_ITEMS_PER_RUN,
    entries_of,
    plain_parts,
    plain_without,
)
from agentflow.execution.reach.search import Search
from agentflow.introspection.reach import ABSENT, items_of
from agentflow.task_output.captured_output import show_in_task
from agentflow.task_output.task_warnings import UNSENT

_REMEDY: Final = "Pass the value as an argument, or set it in an initializer="


class ChangedVariable(NamedTuple):
    """A variable that the program may have changed, and the digest of its value.

    If it `is_required`, that is the digest of its plain data without the `ignored` parts, and a worker must have the same.
    """

    variable: ModuleVariable
    digest: bytes
    is_required: bool = False
    ignored: frozenset[str] = frozenset()

    def differs_here(self) -> bool:
        """Return whether this process has another value."""
        value = self.variable.read()
        return self.digest != (_plain_digest(value, self.ignored) if self.is_required else _digest(value))


def changed_variables(
    search: Search, code: Sequence[Any], initializer: Any, *, is_at_home: bool = False
) -> tuple[ChangedVariable, ...]:
    """Return the variables that some code reads and the program may have changed, unless the initializer uses them.

    Raises
    ------
    InvalidConfig
        If the workers of a home are sure to have other plain data.
    """
    used = UsedVariables(search, code)
    used.follow_memos()
    of_initializer = set(UsedVariables(search, [initializer]).variables) if used.variables else set()
    writes_to = functools.cache(ProgramWrites)
    changed = []
    for variable in used.variables:
        value = variable.read()
        if variable in of_initializer or type(value) is ModuleType or _is_registry(value):
            continue
        in_file = value_in_file(variable)
        if in_file is not UNKNOWN and _digest(in_file) == _digest(value):
            continue
        differs = in_file is not UNKNOWN and variable not in used.written
        if is_at_home and (
            required := _as_required(variable, used, writes_to(variable.module), differs=differs)
        ):
            changed.append(required)
        elif differs:
            changed.append(ChangedVariable(variable, _digest(value)))
    return tuple(changed)


def _as_required(
    variable: ModuleVariable, used: UsedVariables, program: ProgramWrites, *, differs: bool
) -> ChangedVariable | None:
    """Describe a variable if it has plain data that the program may have assigned. It `differs` from its `value_in_file`."""
    value = variable.read()
    # The workers get a file as it is, so an edit that the program has not reloaded is meant for them.
    if type(value) is FunctionType or unloaded_edit(vars(sys.modules[variable.module])):
        return None
    if (written := used.written.get(variable)) is not None:
        # A trial call runs the loaders.
        loaders = [fn for fn in written.writers if fn not in setters_of(variable, written)]
        is_assigned = not is_blank(value) and program.writes(variable, harmless=loaders)
    else:
        # A trial call may have filled a container in a way that the source does not show.
        is_replaced = differs and not isinstance(value, FILLABLE)
        is_reset = value is None and program.resets(variable)
        may_be_computed = program.has_computed_names and variable.name not in varying_in([variable]).names
        is_assigned = is_replaced or is_reset or may_be_computed or program.writes(variable)
    if not is_assigned:
        return None
    ignored = used.attributes_set_up()
    if entries_of(value):
        made_anew = varying_in([variable]).names - {variable.name}
        ignored |= {name for name in made_anew if not program.writes_part(name)}
    if not (digest := _plain_digest(value, ignored)):
        return None
    if differs and program.has_statement(variable) and not is_written_in_modules(variable):
        raise _refusal(variable, "nothing was submitted")
    return ChangedVariable(variable, digest, is_required=True, ignored=ignored)


def check_changed(changed: Sequence[ChangedVariable], fn: Any) -> None:
    """Raise or warn at a function if this worker has some variables otherwise."""
    for each in changed:
        if not (import_module(each.variable.module) and each.differs_here()):
            continue
        if each.is_required:
            raise _refusal(each.variable, "the function was not called")
        text = (
            f"your program has changed `{each.variable}`, but the workers of a home, of other machines and of an engine "
            f"import its module from the file, so the calls do not see that. {_REMEDY}"
        )
        show_in_task(warning_at(fn, text, UNSENT))


def _refusal(variable: ModuleVariable, consequence: str) -> InvalidConfig:
    return InvalidConfig(
        f"`{variable}` has another value in your program than in its module's file, from which the workers of a home "
        f"import it, so {consequence}. {_REMEDY}. If you have edited the file, reload the module",
        field="home",
    )


def _is_registry(value: Any) -> bool:
    """Return whether a value is a table of code. Imports fill those, and a worker imports only what its calls need."""
    return any(map(callable, items_of(value)[:1]))


def _digest(value: Any) -> bytes:
    return b"" if value is ABSENT else digest_of_copy(value).digest


def _plain_digest(value: Any, ignored: Collection[str]) -> bytes:
    """Return the digest of the plain data in a value, or empty bytes if it has none."""
    parts = plain_without(plain_parts(value, MAX_ITEMS_PER_RUN), ignored)
    return digest_of(sorted(parts.items())) if parts else b""
