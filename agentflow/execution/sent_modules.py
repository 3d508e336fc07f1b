"""Imports the user's own modules, in a worker of Dask or Ray, from the sources that come with a call.

Other people may use that process, so `sys.path` is left alone, and the sources are offered only while a call runs.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import os
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType
from typing import Final

from agentflow._util.patching import Patches
from agentflow.execution.run_code import Source, SourceLoader, unpack_code
from agentflow.executors.own_modules import module_attribute

__all__ = ["importing_from"]

_ENGINES: Final = ("dask", "distributed", "ray")
"""In a checkout or on `PYTHONPATH` these look like the user's own, but a second copy would not know its worker."""


class _Finder:
    """Finds modules in the sources of the call that began last.

    `_lock` guards the replacement of the sources, which any importing thread reads.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._sources: Mapping[str, Source] = {}
        self._patches = Patches()

    @contextlib.contextmanager
    def importing_from(self, code: bytes) -> Iterator[None]:
        """Offer the modules of a packed `RunCode` for the duration of a call."""
        sources = _sources_in(code)
        with self._lock:
            if sources is not self._sources:
                self._sources = sources
                if any(_differs(sys.modules.get(name), source) for name, source in sources.items()):
                    _drop(sources)
        self._patches.hold(call := object())
        try:
            if sources:
                self._patches.add_finder(self)
            yield
        finally:
            self._patches.release(call)

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        sources = self._sources
        if (source := sources.get(name)) is not None:
            # If this machine has a copy, the module's data files and other submodules are beside that.
            if (here := PathFinder.find_spec(name, path)) is not None and here.origin:
                source = source._replace(file=here.origin)
            return importlib.util.spec_from_file_location(
                name, source.file, loader=SourceLoader(name, source)
            )
        if any(each.startswith(f"{name}.") for each in sources) and not PathFinder.find_spec(name, path):
            return ModuleSpec(name, None, is_package=True)  # a folder without `__init__.py`
        return None


@functools.lru_cache(maxsize=16)
def _sources_in(code: bytes) -> dict[str, Source]:
    sources = unpack_code(code).sources
    return {name: each for name, each in sources.items() if name.partition(".")[0] not in _ENGINES}


def _differs(module: ModuleType | None, source: Source) -> bool:
    """Return whether a module was imported from another source."""
    loader = module_attribute(module, "__loader__")
    if isinstance(loader, SourceLoader):
        return loader.source.text != source.text
    if (file := module_attribute(module, "__file__")) is None:
        return False
    try:
        import psutil

        # The engine has imported it, at some time since this process started.
        with open(file, "rb") as opened:
            is_edited = os.stat(file).st_mtime > psutil.Process().create_time() + 1.0
            return is_edited or opened.read() != source.text
    except OSError:
        return True


def _drop(sources: Mapping[str, Source]) -> None:
    """Unload all of these modules, since they may refer to each other."""
    for name in sources:
        sys.modules.pop(name, None)
        parent, _, child = name.rpartition(".")
        # `from package import module` would find it there.
        if parent not in sources and isinstance(package := sys.modules.get(parent), ModuleType):
            vars(package).pop(child, None)


importing_from: Final = _Finder().importing_from
