"""Prepares processes, so that calls neither wait for imports nor fail because of them.

Before `executor="auto"` sends a function's calls to a process, the process pool *loads* the function there: it runs
`loading_call` in the process, and passes the outcome to `why_not_loaded`. If that gives a reason, the calls stay on
threads. This happens, for example, if the program has assigned a connection to `mylib.db`, which cannot be sent.
"""

from __future__ import annotations

import functools
import importlib
from collections.abc import Callable, Sequence

from agentflow.execution.cache.ambient import Ambient, ambient_mismatch, ambient_of
from agentflow.execution.module_variables.following import ModuleValues
from agentflow.execution.placement.function_placement import FunctionPlacement
from agentflow.execution.processes.process_batch import prepare_process
from agentflow.executors.base import CallOutcome


def loading_call(placements: Sequence[FunctionPlacement]) -> Callable[[], str]:
    """Return a call that loads these functions in the process to which it is sent."""
    snapshots = []
    all_values = []
    imports: list[str] = []
    module_variables: list[tuple[str, str]] = []
    for placement in placements:
        snapshot = placement.snapshot  # read once, because another thread drops it when the run ends
        if snapshot:
            # Unpickling the wrapper loads the snapshot. Only that effect is needed, so it wraps no value.
            snapshots.append(snapshot.around(None))
        if offered := placement.offered:
            all_values.append(offered.values)
        imports += placement.needs.imports
        module_variables += placement.needs.module_variables
    return functools.partial(_load, snapshots, all_values, imports, ambient_of(module_variables))


def _load(
    _snapshots: object,
    all_values: Sequence[ModuleValues],
    imports: Sequence[str],
    program_modules: Sequence[Ambient],
) -> str:
    """Import modules in a process, and return the name of one that differs from the program's, or "".

    The process has already loaded `_snapshots`, by unpickling this call. Each `Ambient` is the digest of some variables
    of one module, as the program has them.
    """
    prepare_process()  # installs the hooks that calls need, as the start of a batch does
    for name in imports:
        importlib.import_module(name)
    for ambient in program_modules:
        importlib.import_module(ambient.module)
    for values in all_values:
        if unsent := values.follow().unsent:
            return unsent[0].variable.module
    # They are compared after all imports, since importing one module may change another.
    for ambient in program_modules:
        if ambient_mismatch([ambient]):
            return ambient.module
    return ""


def why_not_loaded(outcome: CallOutcome) -> str:
    """Given the outcome of a `loading_call`, return why the calls must stay on threads, or "" if they need not."""
    if outcome.error is not None:
        return f"a process could not load them ({type(outcome.error).__name__}: {outcome.error})"
    differing_module = outcome.value
    if differing_module:
        return f"a process would have other variables or code in the module {differing_module}"
    return ""
