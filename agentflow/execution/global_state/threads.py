"""Makes the threads that a task starts, and the calls that it gives to a thread pool, a part of that task.

They begin with an empty context, so they get the task's values of the `inherited` variables. A pool's thread may outlive
the cluster, so such a value must not keep that alive once its task has ended.
"""

from __future__ import annotations

import functools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from typing import Any, Final

from agentflow._util.patching import Patches

_MARK: Final = "_agentflow_of_task"

_PATCHES: Final = Patches()
"""Both the workers' threads and observed calls hold it."""

_variables: Final[list[ContextVar[Any]]] = []


def inherited(name: str) -> ContextVar[Any]:
    """Create a context variable that a task's threads inherit. It is None outside tasks."""
    _variables.append(variable := ContextVar[Any](name, default=None))
    return variable


def is_started_by_task(thread: threading.Thread) -> bool:
    """Return whether a task, or one of its threads, has started a thread. The task may have ended."""
    return hasattr(thread, _MARK)


def follow_threads(patches: Patches) -> None:
    """Hook threads and pools for as long as some other patches last. Another call repairs a hook that was removed."""
    patches.include(_PATCHES)
    _PATCHES.wrap(threading.Thread, "start", _start)
    _PATCHES.wrap(ThreadPoolExecutor, "submit", _submit)


def _start(start: Any, thread: threading.Thread, /, *args: Any, **kwargs: Any) -> Any:
    if any(values := [each.get() for each in _variables]):
        run = thread.run

        def run_in_task(*_: Any) -> None:  # Sentry takes it for a method, and passes the thread
            vars(thread).pop("run", None)  # it refers to the thread
            _call_with(values, run)

        vars(thread).update({"run": run_in_task, _MARK: True})
    return start(thread, *args, **kwargs)


def _submit(submit: Any, pool: Any, /, *args: Any, **kwargs: Any) -> Any:
    # Another task, or the program, may have started the pool's threads.
    if args and any(values := [each.get() for each in _variables]):
        args = (functools.partial(_call_with, values, args[0]), *args[1:])
    return submit(pool, *args, **kwargs)


def _call_with(values: list[Any], fn: Any, /, *args: Any, **kwargs: Any) -> Any:
    tokens = list(map(ContextVar.set, _variables, values))
    try:
        return fn(*args, **kwargs)
    finally:
        for token in tokens:
            token.var.reset(token)
