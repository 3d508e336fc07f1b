"""Tries a function in a process before `executor="auto"` sends calls there, so that none waits for imports or fails for them."""

from __future__ import annotations

import functools
import importlib
from collections.abc import Callable, Sequence
from typing import Any

from agentflow.execution.cache.ambient import Ambient, ambient_mismatch, ambient_of
from agentflow.execution.placement.places import Place
from agentflow.execution.processes.process_batch import prepare_process
from agentflow.executors.base import CallOutcome


def loading_call(places: Sequence[Place]) -> Callable[[], str]:
    """Return the call for the process."""
    snapshots = [snapshot.around(None) for place in places if (snapshot := place.snapshot)]
    imports = [name for place in places for name in place.imports]
    variables = (variable for place in places for variable in place.modules)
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
