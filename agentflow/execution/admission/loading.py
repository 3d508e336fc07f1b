"""Prepares processes, so that calls neither wait for imports nor fail because of them.

Before `executor="auto"` sends a function's calls to a process, the process pool *loads* the function there: it runs
`loading_call` in the process, and passes the outcome to `why_not_loaded`. If that gives a reason, the calls stay on
threads. This happens, for example, if the program has assigned a connection to `mylib.db`, which cannot be sent.
"""

from __future__ import annotations

import functools
import importlib
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from agentflow.execution.module_variables.digests import digest_of_variables
from agentflow.execution.placement.function_placement import FunctionPlacement
from agentflow.execution.processes.process_batch import prepare_process
from agentflow.execution.reach.finding import is_imported
from agentflow.executors.base import CallOutcome

if TYPE_CHECKING:
    from agentflow.execution.module_variables.following import ModuleValues


def loading_call(placements: Sequence[FunctionPlacement]) -> Callable[[], str]:
    """Return a call that loads these functions in the process to which it is sent."""
    snapshots = []
    all_values = []
    imports: list[str] = []
    names_by_module: dict[str, list[str]] = {}
    for placement in placements:
        snapshot = placement.snapshot  # read once, because another thread drops it when the run ends
        if snapshot:
            # Unpickling the wrapper loads the snapshot. Only that effect is needed, so it wraps no value.
            snapshots.append(snapshot.around(None))
        if offered := placement.offered:
            all_values.append(offered.values)
        imports += placement.needs.imports
        for module, name in placement.needs.module_variables:
            if is_imported(module):
                names_by_module.setdefault(module, []).append(name)
    in_program = [
        (module, names, digest_of_variables(module, names)) for module, names in names_by_module.items()
    ]
    return functools.partial(_load, snapshots, all_values, imports, in_program)


def _load(
    _snapshots: object,
    all_values: Sequence[ModuleValues],
    imports: Sequence[str],
    in_program: Sequence[tuple[str, list[str], bytes]],
) -> str:
    """Import modules in a process, and return the name of one that differs from the program's, or "".

    The process has already loaded `_snapshots`, by unpickling this call. Each row of `in_program` has a module, the names
    of some of its variables, and their digest in the program.
    """
    prepare_process()  # installs the hooks that calls need, as the start of a batch does
    for name in imports:
        importlib.import_module(name)
    for module, _, _ in in_program:
        importlib.import_module(module)
    for values in all_values:
        if unsent := values.follow().unsent:
            return unsent[0].variable.module
    # They are compared after all imports, since importing one module may change another.
    for module, names, digest in in_program:
        if digest_of_variables(module, names) != digest:
            return module
    return ""


def why_not_loaded(outcome: CallOutcome) -> str:
    """Given the outcome of a `loading_call`, return why the calls must stay on threads, or "" if they need not."""
    if outcome.error is not None:
        return f"a process could not load them ({type(outcome.error).__name__}: {outcome.error})"
    differing_module = outcome.value
    if differing_module:
        return f"a process would have other variables or code in the module {differing_module}"
    return ""
