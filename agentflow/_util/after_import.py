"""Patches a library when the user's code imports it, so that agentflow need not import it."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection
from importlib.machinery import ModuleSpec
from typing import Any


class AfterImport:
    """An import hook that passes the names of some modules to a function after they have been executed."""

    def __init__(self, names: Collection[str], patch: Callable[[str], None]) -> None:
        self._names = names
        self._patch = patch

    def find_spec(self, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        if name not in self._names or self not in (finders := sys.meta_path):
            return None
        later = finders[finders.index(self) + 1 :]
        specs = (each.find_spec(name, path, target) for each in later if hasattr(each, "find_spec"))
        spec = next(filter(None, specs), None)
        if spec is not None and spec.loader is not None:
            spec.loader = _PatchingLoader(spec.loader, self._patch)  # type: ignore[assignment]
        return spec


class _PatchingLoader:
    """A loader that delegates to another one, and then patches the module."""

    def __init__(self, loader: Any, patch: Callable[[str], None]) -> None:
        self._loader = loader
        self._patch = patch

    def exec_module(self, module: Any) -> None:
        module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        self._patch(module.__spec__.name)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)
