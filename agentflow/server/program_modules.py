"""Tracks the modules that a process has imported for runs, and decides whether it can accept another run.

Invariants:

* A process accepts a run only if every module that it has imported is the one that the run would import.
* While tasks are running, neither `sys.path` nor any module that they may use is replaced.
* A project's modules are dropped only for another version of the same project, or for a `handover`. Imports have side
  effects that cannot be undone, so a different project with a conflicting module needs another process.
"""

from __future__ import annotations

import enum
import importlib
import os
import sys
from collections.abc import Mapping, Sequence
from importlib.machinery import ModuleSpec, PathFinder

import agentflow
from agentflow.errors.user_code import is_installed
from agentflow.execution.processes.importer import IMPORTER, is_current
from agentflow.execution.processes.run_code import RunCode
from agentflow.execution.reach.local_code import Source
from agentflow.executors.own_modules import OwnModules, module_attribute
from agentflow.serialization.versions import python_here


class Decision(enum.Enum):
    """The outcome of `ProgramModules.admit`."""

    REFUSED = enum.auto()
    """The run needs another process."""
    KEPT = enum.auto()
    """The run is accepted, and the imported modules are unchanged."""
    DROPPED = enum.auto()
    """The run is accepted after dropping modules, so objects that depend on them must be loaded again."""


class ProgramModules:
    """Directs the importer of a home's process that runs tasks. `admit` is not thread-safe.

    Attributes
    ----------
    path : tuple of str or None
        The import path of the admitted runs; None before the first.
    generation : int
        Incremented whenever runs that were admitted earlier must be admitted again.
    """

    def __init__(self) -> None:
        self.path: tuple[str, ...] | None = None
        self.generation = 0
        self._installed = [each for each in sys.path if is_installed(each)]
        self._own = OwnModules()
        IMPORTER.install()

    def path_for(self, code: RunCode) -> tuple[str, ...]:
        """Return a program's import path, with this process's installed packages in front of the program's."""
        first = next((at for at, each in enumerate(code.path) if each in code.installed), len(code.path))
        rest = [
            each for each in code.path[first:] if code.python == python_here() or each not in code.installed
        ]
        ours = [each for each in self._installed if each not in rest]
        # Processes that this one starts import agentflow by this path.
        beside = os.path.dirname(agentflow.__path__[0])
        return tuple(dict.fromkeys([*code.path[:first], *ours, *rest, beside]))

    def admit(
        self,
        path: tuple[str, ...],
        sources: Mapping[str, Source],
        *,
        is_idle: bool,
        force: bool = False,
        must_drop: bool = False,
    ) -> Decision:
        """Switch this process's imports to those of a run, if possible.

        Parameters
        ----------
        path, sources
            The run's import path, and the sources that it carries.
        is_idle : bool
            Whether no task is running in this process.
        force : bool
            Whether to drop conflicting modules of any project, as in a process that was started for this run.
        must_drop : bool
            Whether an idle process has to import the program's modules again, even if they are unchanged.
        """
        if path != self.path and not is_idle:
            return Decision.REFUSED
        importlib.invalidate_caches()
        conflicts = [] if path == self.path else _found_elsewhere(path, sources)
        if conflicts and not force:
            return Decision.REFUSED
        # Running tasks may still import what came with their runs.
        held = IMPORTER.loaded() if is_idle else {**IMPORTER.sources, **IMPORTER.loaded()}
        is_edited = any(not _is_current(source, sources.get(name)) for name, source in held.items())
        shadowed = [name for name in sources.keys() - held.keys() if _is_other_file(name, sources[name].file)]
        if (is_edited or shadowed) and not (is_idle and (path == self.path or force)):
            return Decision.REFUSED
        is_dropped = bool(conflicts or is_edited or shadowed or must_drop)
        if is_dropped:
            self._drop({*conflicts, *shadowed})
        if is_dropped or path != self.path or (is_idle and sources != IMPORTER.sources):
            self.generation += 1
        IMPORTER.sources = dict(sources) if is_idle else {**IMPORTER.sources, **sources}
        if path != self.path:
            self.path, sys.path[:] = path, path
        return Decision.DROPPED if is_dropped else Decision.KEPT

    def _drop(self, others: set[str]) -> None:
        """Unload these packages and all of the program's own modules, which may refer to each other."""
        inside = [name for name in sys.modules.copy() if name.partition(".")[0] in others]
        IMPORTER.unload({*self._own.files(), *others, *inside})
        self._own = OwnModules()


def _is_current(held: Source, wanted: Source | None) -> bool:
    """Return whether a loaded source equals the run's source or, if the run has none, the file's contents."""
    return is_current(held) if wanted is None else held == wanted


def _is_other_file(name: str, file: str) -> bool:
    return name in sys.modules and module_attribute(sys.modules.get(name), "__file__") != file


def _found_elsewhere(path: Sequence[str], sources: Mapping[str, Source]) -> list[str]:
    """Return the imported top-level modules that this path would not find, or would find elsewhere."""
    folders = [each for each in path if not is_installed(each)]
    conflicts = []
    for name, module in sys.modules.copy().items():
        spec = module_attribute(module, "__spec__")
        if "." in name or name == agentflow.__name__ or not isinstance(spec, ModuleSpec) or spec.name != name:
            continue
        locations = _locations(spec)
        if not locations or (name in sources and sources[name].file in locations):
            continue
        if all(map(is_installed, locations)):
            own = PathFinder.find_spec(name, folders)
            if own is None or not own.has_location:
                continue
        if _locations(PathFinder.find_spec(name, path)) != locations:
            conflicts.append(name)
    return conflicts


def _locations(spec: ModuleSpec | None) -> list[str]:
    """Return a module's file or a namespace package's folders; empty for a built-in module."""
    if spec is None:
        return []
    if spec.has_location and spec.origin:
        return [os.path.normpath(spec.origin)]
    return [] if spec.origin else list(spec.submodule_search_locations or ())
