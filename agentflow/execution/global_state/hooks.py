"""Installs the hooks on global state, for each library when it is imported."""

from __future__ import annotations

import functools
import random
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final

from agentflow._util.patching import FOR_TASKS
from agentflow.execution.global_state.calls import call_here, lending_turn
from agentflow.execution.global_state.figures import follow_pyplot
from agentflow.execution.global_state.numpy_generator import NUMPY, follow_numpy, numpy_state
from agentflow.execution.global_state.python_generator import follow_python
from agentflow.execution.global_state.rc_params import follow_settings
from agentflow.execution.global_state.threads import follow_threads
from agentflow.execution.global_state.torch_generator import follow_torch

PYTHON: Final = "random"

STATES: Final[dict[str, Callable[[], object]]] = {PYTHON: random.getstate, NUMPY: numpy_state}
"""For each global generator, the function that returns its state, for comparison."""

_FOLLOWERS: Final[dict[str, Callable[[], None]]] = {
    PYTHON: follow_python,
    NUMPY: functools.partial(follow_numpy, FOR_TASKS),
    "torch.random": follow_torch,
    "matplotlib": follow_settings,
    "matplotlib.pyplot": follow_pyplot,
}


def follow_global_state() -> None:
    """Prepare this process for calls that overlap. Calling this again has no effect."""
    FOR_TASKS.once(follow_threads, follow_threads, FOR_TASKS)
    FOR_TASKS.patch_modules(_FOLLOWERS, _patch)


def lend_turn_for(future: Future[Any]) -> None:
    """Make the current call lend its turn when it waits for the future of another task."""
    if call_here() is not None:
        future.__class__ = _LendingFuture


class _LendingFuture(Future[Any]):
    def result(self, timeout: float | None = None) -> Any:
        with lending_turn():
            return super().result(timeout)

    def exception(self, timeout: float | None = None) -> BaseException | None:
        with lending_turn():
            return super().exception(timeout)


def _patch(modules: list[str]) -> None:
    for name in modules:
        FOR_TASKS.once(_FOLLOWERS[name], _FOLLOWERS[name])
