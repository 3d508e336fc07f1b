"""Lets a task in a worker process start its own processes with `multiprocessing`.

`multiprocessing` pickles functions and classes by name, but those of a notebook or of the program's
`__main__` cannot be imported anywhere else. This module makes them available to the task's child processes.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import pickle
import sys
from collections.abc import Iterator
from multiprocessing.reduction import ForkingPickler
from types import FunctionType, ModuleType
from typing import Any

from agentflow._util.patching import BORROWED
from agentflow.serialization.pickling import dumps

_mains: list[ModuleType] = []
"""The engine's original `__main__`, kept alive because its code is still running."""


def set_start_method(method: str | None) -> None:
    """Set this worker process's start method to the program's, and give it an empty `__main__`.

    Parameters
    ----------
    method : str or None
        The result of `multiprocessing.get_start_method` in the program; None if it has not been set there.
    """
    multiprocessing.set_start_method(method, force=True)
    # Otherwise each process would first import the module with which the engine started this one.
    _mains.append(sys.modules["__main__"])
    sys.modules["__main__"] = ModuleType("__main__")


@contextlib.contextmanager
def globals_in_main(call: Any) -> Iterator[None]:
    """Temporarily add a call's globals to `__main__` if it was defined there, so that pickle finds them by name.

    Parameters
    ----------
    call : callable
        A function, or a wrapper around one.
    """
    while not isinstance(call, FunctionType) and call is not None:
        call = getattr(call, "__wrapped__", None) or getattr(call, "func", None)
    known: dict[str, Any] = {}
    if call is not None and call.__module__ == "__main__":
        known = {name: value for name, value in call.__globals__.items() if name[:2] != "__"}
        known[call.__name__] = call
    space = vars(sys.modules["__main__"])
    space.update(known)
    try:
        yield
    finally:
        for name in known:
            space.pop(name, None)


def pickle_main_by_value() -> None:
    """Make `multiprocessing` pickle the functions and classes of `__main__` by value, in both directions."""
    BORROWED.set_attribute(ForkingPickler, "reducer_override", _by_value)


def _by_value(pickler: ForkingPickler, value: Any) -> Any:
    if isinstance(value, FunctionType | type) and value.__module__ == "__main__":
        return _taken, (dumps(value),)
    return NotImplemented


def _taken(data: bytes) -> Any:
    pickle_main_by_value()
    return pickle.loads(data)
