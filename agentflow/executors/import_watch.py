"""Tells when imports begin and end, without changing how a module is found or loaded."""

from __future__ import annotations

import contextlib
import sys
import threading
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from typing import Any, ClassVar


class ImportWatch:
    """A finder for `sys.meta_path` that asks the later ones, and runs each outermost import inside `around()`.

    A process has at most one. Any thread may import, and changes only its own entry of `_importing`.
    """

    def __init__(self, around: Callable[[], contextlib.AbstractContextManager[None]]) -> None:
        self._around = around
        self._importing: dict[int, tuple[ModuleSpec, contextlib.ExitStack]] = {}

    def install(self) -> None:
        """Watch this process's imports from now on."""
        _WatchedSpec.watch = self
        sys.meta_path.insert(0, self)

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        """Return the spec that the later finders give, which then reports its import."""
        finders = sys.meta_path.copy()
        if threading.get_ident() in self._importing or self not in finders:
            return None
        later = (each for each in finders[finders.index(self) + 1 :] if hasattr(each, "find_spec"))
        spec = next(filter(None, (each.find_spec(name, path, target) for each in later)), None)
        if type(spec) is ModuleSpec:
            spec.__class__ = _WatchedSpec
        return spec

    def begin(self, spec: ModuleSpec) -> None:
        """Note that this thread is about to execute a module."""
        if (thread := threading.get_ident()) not in self._importing:
            stack = contextlib.ExitStack()
            self._importing[thread] = spec, stack
            stack.callback(self._importing.pop, thread)
            stack.enter_context(self._around())

    def end(self, spec: ModuleSpec) -> None:
        """Note that this thread has executed a module, or failed to."""
        if (entry := self._importing.get(threading.get_ident())) and entry[0] is spec:
            entry[1].close()


class _WatchedSpec(ModuleSpec):
    """A spec until its module has been executed. Python has no hook for that, but sets `_initializing` meanwhile.

    A wrapper around the loader would show in tracebacks, in the locations of warnings, and to code that examines loaders.
    The module's lock lives for as long as any other thread waits for it, so its end would come too late.
    """

    watch: ClassVar[ImportWatch]

    def __setattr__(self, name: str, value: Any) -> None:
        super().__setattr__(name, value)
        if name != "_initializing":
            return
        if value:
            _WatchedSpec.watch.begin(self)
        else:
            object.__setattr__(self, "__class__", ModuleSpec)
            _WatchedSpec.watch.end(self)


def first_watched_position() -> int:
    """Return the first position in `sys.meta_path` at which a finder does not hide its modules from a watch."""
    return next((at + 1 for at, each in enumerate(sys.meta_path) if isinstance(each, ImportWatch)), 0)
