"""Tracks the user's own modules, which may be edited while the program runs.

Installed packages and agentflow itself are not tracked.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Mapping
from typing import Any, Final

from agentflow.errors.user_code import is_user_source
from agentflow.introspection.cells import autoreload_magics

_NO_MODULES: Final = ("__main__", "__mp_main__")


def module_attribute(module: object, name: str) -> Any:
    """Return a module's attribute, or None, without triggering the import of a lazily loaded module."""
    try:
        return object.__getattribute__(module, "__dict__").get(name)
    except AttributeError:
        return None  # `sys.modules` may contain objects that are not modules


class OwnModules:
    """Finds the user's modules in `sys.modules`."""

    def __init__(self) -> None:
        self._seen: set[str] = set(_NO_MODULES)
        self._files: dict[str, str] = {}

    def files(self) -> dict[str, str]:
        """Return the file of each of the user's modules, by name.

        Of the thousands of modules, only new ones are examined.
        """
        if not sys.modules.keys() <= self._seen:
            modules = sys.modules.copy()
            for name in modules.keys() - self._seen:
                file = module_attribute(modules[name], "__file__")
                if isinstance(file, str) and is_user_source(file):
                    self._files[name] = file
            self._seen.update(modules)
        return self._files


class Reloads:
    """Counts reloads of the user's modules by `importlib.reload` or `%autoreload`.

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
        """Return the number of reloads since the first call."""
        reloaded_at = _autoreloaded(files := self._own.files())
        for name, file in files.items():
            if name not in self._edited_at:
                self._edited_at[name] = _edited_at(file)
            if reloaded_at.get(name, 0.0) > self._edited_at[name]:
                self._edited_at[name] = reloaded_at[name]
                self._count += 1
            if (module := sys.modules.get(name)) is not None:
                spec = module_attribute(module, "__spec__")
                self._count += self._specs.setdefault(name, spec) is not spec
                self._specs[name] = spec
        return self._count


def _autoreloaded(files: Mapping[str, str]) -> Mapping[str, float]:
    """Return the modification time of each module's file as `%autoreload` last saw it.

    From IPython 9 on, autoreload patches edited functions in place, so the module itself shows no sign of a
    reload.
    """
    magics = autoreload_magics()
    try:
        return {} if magics is None else magics._reloader.modules_mtimes
    except AttributeError:  # this version does not tell, so every edit counts as reloaded
        return {name: _edited_at(file) for name, file in files.items()}


def _edited_at(file: str) -> float:
    try:
        return os.stat(file).st_mtime
    except OSError:
        return 0.0  # it was deleted, or is inside an archive
