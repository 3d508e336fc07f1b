"""Installs the hooks on global state, for each library when it is imported."""

from __future__ import annotations

import functools
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final

from agentflow._util.patching import FOR_TASKS
from agentflow.execution.global_state.calls import RunningCall, call_here, current, lending_turn
from agentflow.execution.global_state.figures import follow_pyplot
from agentflow.execution.global_state.numpy_generator import NUMPY, follow_numpy
from agentflow.execution.global_state.python_generator import follow_python
from agentflow.execution.global_state.rc_params import follow_settings
from agentflow.execution.global_state.torch_generator import follow_torch
from agentflow.execution.slot_lending import follow_threads

__all__ = ["follow_global_state", "lend_turn_for"]

_FOLLOWERS: Final[dict[str, Callable[[], None]]] = {
    "random": follow_python,
    NUMPY: functools.partial(follow_numpy, FOR_TASKS),
    "torch.random": follow_torch,
    "matplotlib": follow_settings,
    "matplotlib.pyplot": follow_pyplot,
}


def follow_global_state() -> None:
    """Prepare this process for calls that overlap. Calling this again has no effect."""
    follow_threads()
    FOR_TASKS.once(_submit, FOR_TASKS.wrap, ThreadPoolExecutor, "submit", _submit)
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


def _submit(submit: Any, pool: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Make a function a part of the current call, also in a pool whose threads another call has started."""
    if (call := call_here()) is not None and args:
        args = (functools.partial(_as_part_of, call, args[0]), *args[1:])
    return submit(pool, *args, **kwargs)


def _as_part_of(call: RunningCall, fn: Any, /, *args: Any, **kwargs: Any) -> Any:
    token = current.set(call)
    try:
        return fn(*args, **kwargs)
    finally:
        current.reset(token)
