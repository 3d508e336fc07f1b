"""Prepares processes, so that calls do not wait for imports or fail for them.

The first ones start with their cluster, and `executor="auto"` tries a function in a process before it sends calls there.
"""

from __future__ import annotations

import functools
import importlib
import logging
from collections.abc import Callable, Sequence
from typing import Any, Final

from agentflow.execution.cache.ambient import Ambient, ambient_mismatch, ambient_of
from agentflow.execution.placement.function_placement import FunctionPlacement
from agentflow.execution.processes.process_batch import prepare_process
from agentflow.executors.base import CallOutcome
from agentflow.executors.processes import ProcessRunner

_log = logging.getLogger("agentflow")

EARLY_PROCESSES: Final = 4
"""So many start with a cluster. Each takes about 30 MB, so the others wait until a job needs them."""


def start_early(runners: Sequence[ProcessRunner]) -> None:
    """Start a process for each of these, which imports what every batch needs."""
    try:
        for runner in runners:
            runner.start_idle_process(preload=__name__)
    except (OSError, AssertionError, RuntimeError) as error:
        # `multiprocessing` allows no children in a daemonic process, nor in one that is still importing its main module.
        _log.info(
            "no process could start with the cluster (%s); the first call that needs one tries again", error
        )


def loading_call(placements: Sequence[FunctionPlacement]) -> Callable[[], str]:
    """Return the call for the process."""
    snapshots = [snapshot.around(None) for placement in placements if (snapshot := placement.snapshot)]
    imports = [name for placement in placements for name in placement.needs.imports]
    variables = (variable for placement in placements for variable in placement.needs.module_variables)
    return functools.partial(_load, snapshots, imports, ambient_of(variables))


def _load(_unpickled: Any, imports: Sequence[str], modules: Sequence[Ambient]) -> str:
    """Return the name of a module that differs from the program's, or ""."""
    prepare_process()
    for name in (*imports, *(ambient.module for ambient in modules)):
        importlib.import_module(name)
    return next((ambient.module for ambient in modules if ambient_mismatch([ambient])), "")


def why_not_loaded(outcome: CallOutcome) -> str:
    """Return the reason to stay on threads, or ""."""
    if outcome.error is not None:
        return f"a process could not load them ({type(outcome.error).__name__}: {outcome.error})"
    if outcome.value:
        return f"a process would have other variables or code in the module {outcome.value}"
    return ""
