"""Tells when imports begin and end, without changing how a module is found or loaded."""

from __future__ import annotations

import contextlib
import importlib
import sys
import threading
import weakref
from collections.abc import Callable
from typing import Any


class ImportWatch:
    """A finder for `sys.meta_path` that finds nothing, but runs each outermost import inside `around()`.

    Any thread may import, and changes only its own entry of `_importing`.
    """

    def __init__(self, around: Callable[[], contextlib.AbstractContextManager[None]]) -> None:
        self._around = around
        self._importing: set[int] = set()

    def install(self) -> None:
        """Watch this process's imports from now on."""
        sys.meta_path.insert(0, self)

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> None:
        """Note that an import has begun."""
        thread = threading.get_ident()
        if thread in self._importing or (lock := _lock_of(name)) is None:
            return
        self._importing.add(thread)
        with contextlib.ExitStack() as stack:
            stack.callback(self._importing.discard, thread)
            stack.enter_context(self._around())
            # Python has no hook for the end of an import, but frees the module's lock then. A wrapper around the loader
            # would show in tracebacks, in the locations of warnings, and to code that examines loaders.
            weakref.finalize(lock, stack.pop_all().close).atexit = False


def _lock_of(module: str) -> object:
    """Return the lock that Python holds while it imports a module, or None if the module is only being looked for."""
    reference = importlib._bootstrap._module_locks.get(module)  # type: ignore[attr-defined]
    return None if reference is None else reference()
