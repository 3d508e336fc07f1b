"""The program's own modules: those that people edit while they work.

Law: what is installed is not among them, and neither is agentflow itself.
"""

from __future__ import annotations

import importlib
import os
import sys
import threading
import time
from collections.abc import Mapping
from typing import Any, Final

from agentflow._util.user_code import is_user_source

__all__ = ["EditedModules", "OwnModules", "Reloads", "fact_of"]

_NO_MODULES: Final = ("__main__", "__mp_main__")


def fact_of(module: object, name: str) -> Any:
    """Read an attribute of a module without loading one that waits to be loaded; None if it has none."""
    try:
        return object.__getattribute__(module, "__dict__").get(name)
    except AttributeError:
        return None  # something else that a program put among the modules


class OwnModules:
    """The names of the program's own modules that were imported, with their files."""

    def __init__(self) -> None:
        self._seen: set[str] = set(_NO_MODULES)
        self._files: dict[str, str] = {}

    def files(self) -> dict[str, str]:
        """Look for new ones; only at those that were not there before, for there are thousands of modules."""
        if not sys.modules.keys() <= self._seen:
            modules = sys.modules.copy()
            for name in modules.keys() - self._seen:
                file = fact_of(modules[name], "__file__")
                if isinstance(file, str) and is_user_source(file):
                    self._files[name] = file
            self._seen.update(modules)
        return self._files


class Reloads:
    """Counts how often modules of the program's own were loaded again, by `importlib.reload` or `%autoreload`.

    Examples
    --------
    >>> reloads = Reloads()
    >>> reloads.count()
    0
    """

    def __init__(self) -> None:
        self._own = OwnModules()
        self._specs: dict[str, object] = {}
        self._edited_at: dict[str, float] = {}
        self._count = 0

    def count(self) -> int:
        """Return how many there have been since it was first asked."""
        reloaded_at = _autoreloaded()
        for name, file in self._own.files().items():
            if name not in self._edited_at:
                self._edited_at[name] = _edited_at(file)
            if reloaded_at.get(name, 0.0) > self._edited_at[name]:
                self._edited_at[name] = reloaded_at[name]
                self._count += 1
            if (module := sys.modules.get(name)) is not None:
                spec = fact_of(module, "__spec__")
                self._count += self._specs.setdefault(name, spec) is not spec
                self._specs[name] = spec
        return self._count


def _autoreloaded() -> Mapping[str, float]:
    """Return the times of the files that `%autoreload` has read last, by module.

    From IPython 9 on it patches edited functions in place, so the module itself shows no sign of it.
    """
    if "IPython.extensions.autoreload" not in sys.modules:
        return {}
    shell = sys.modules["IPython"].get_ipython()
    magics = None if shell is None else shell.magics_manager.registry.get("AutoreloadMagics")
    return {} if magics is None else magics._reloader.modules_mtimes


def _edited_at(file: str) -> float:
    try:
        return os.stat(file).st_mtime
    except OSError:
        return 0.0  # it was removed, or lies in an archive


class EditedModules:
    """Has the program's own modules imported anew once one of them was edited; any thread may use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._own = OwnModules()
        self._versions: dict[str, tuple[int, int]] = {}
        self._looked = time.time_ns()

    def forget(self) -> list[str]:
        """Forget all of them if a file is not as it was when it was imported; return the names of those that were edited.

        What has one of them already keeps it: a function goes on with the module that it was defined in.
        """
        with self._lock:
            files = self._own.files()
            own = {name: module for name in files if (module := sys.modules.get(name)) is not None}
            if any(getattr(fact_of(module, "__spec__"), "_initializing", False) for module in own.values()):
                return []  # another thread is importing one; next time is soon enough
            before, self._looked = self._looked, time.time_ns()
            edited = [name for name in own if self._is_edited(name, files[name], before)]
            if edited:
                for name in own:
                    sys.modules.pop(name, None)
                self._own = OwnModules()
                importlib.invalidate_caches()
            return edited

    def _is_edited(self, name: str, file: str, before: int) -> bool:
        try:
            status = os.stat(file)
        except OSError:
            return False  # what was removed is as it was
        version = status.st_mtime_ns, status.st_size
        known, self._versions[name] = self._versions.get(name), version
        # One that was imported since the last look may have been edited since, too.
        return known != version if known else version[0] > before
