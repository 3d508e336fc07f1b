"""Imports the user's modules in a process that runs the tasks of other programs.

Such a process outlives edits and upgrades, and may serve several programs. The importer loads what it is offered and knows
what it has loaded. When to switch is decided by `sent_modules` on Dask and Ray, and by `server.program_modules` at a home.
"""

from __future__ import annotations

import contextlib
import importlib.util
import os
import sys
from collections.abc import Collection, Mapping, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Final

from agentflow._util.system.packages import Packages, installed_packages, modules_of
from agentflow.errors import Refused
from agentflow.errors.user_code import is_installed, is_user_source
from agentflow.execution.reach.local_code import Source, SourceLoader
from agentflow.executors.import_watch import first_watched_position
from agentflow.executors.own_modules import module_attribute

_ENGINES: Final = ("dask", "distributed", "ray")

_FOR_WORKERS: Final = frozenset(
    ["agentflow_cluster", "cloudpickle", "cryptography", "loky", "msgspec", "psutil", "threadpoolctl"]
)
"""The packages that a worker imports for itself. An upgrade of agentflow must not fail the stored runs."""


class Importer:
    """A finder for `sys.meta_path`. Any thread may import; one at a time sets the attributes and unloads.

    Attributes
    ----------
    sources : mapping
        The sources that came with the running tasks, by module name.
    packages : mapping
        The releases that these tasks expect. Importing another version raises `Refused`.
    program : str
        On Dask and Ray, the program whose calls are running.
    has_submitted : bool
        Whether these calls have submitted calls of their own.
    """

    def __init__(self) -> None:
        self.sources: Mapping[str, Source] = {}
        self.packages: Packages = {}
        self.program = ""
        self.has_submitted = False
        self._found: set[str] = set()
        self._compared: tuple[Packages, Packages, list[str]] = {}, {}, []
        is_installed(os.sep)  # its first call imports modules, which must not happen inside `find_spec`

    def install(self) -> None:
        """Handle this process's imports from now on."""
        if self not in sys.meta_path:
            sys.meta_path.insert(first_watched_position(), self)

    def loaded(self) -> dict[str, Source]:
        """Return the source of each module that it has loaded."""
        loaders = {name: module_attribute(sys.modules.get(name), "__loader__") for name in self._found.copy()}
        return {name: loader.source for name, loader in loaders.items() if isinstance(loader, SourceLoader)}

    def unload(self, others: Collection[str] = ()) -> dict[str, ModuleType]:
        """Remove and return all modules that it has loaded, since they may refer to each other, and these others."""
        names, self._found = {*self._found.copy(), *others}, set()
        removed = {name: module for name in names if (module := sys.modules.pop(name, None)) is not None}
        for name in removed:
            parent, _, child = name.rpartition(".")
            if isinstance(package := sys.modules.get(parent), ModuleType):
                vars(package).pop(child, None)  # `from package import module` would find it there
        return removed

    def restore(self, modules: Mapping[str, ModuleType]) -> None:
        """Undo `unload`."""
        self._found.update(modules)
        sys.modules.update(modules)
        for name, module in modules.items():
            parent, _, child = name.rpartition(".")
            if parent not in modules and isinstance(package := sys.modules.get(parent), ModuleType):
                setattr(package, child, module)

    def unload_edited(self) -> list[str]:
        """Unload everything if a file was edited, and return the edited modules. Running functions keep theirs."""
        specs = [module_attribute(sys.modules.get(name), "__spec__") for name in self._found.copy()]
        if any(getattr(spec, "_initializing", False) for spec in specs):
            return []  # another thread is importing one; the next call checks again
        if edited := sorted(name for name, source in self.loaded().items() if not is_current(source)):
            self.unload()
            importlib.invalidate_caches()
        return edited

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Load a module from the source that was sent, or else from its file, whose contents are recorded."""
        sources = self.sources
        if is_engine(name) or self not in sys.meta_path:
            return None
        if (source := sources.get(name)) is not None:
            self._found.add(name)
            file = source.file
            # If only this machine's copy exists, the module's data files and other submodules are beside that.
            if not os.path.exists(file) and (here := PathFinder.find_spec(name, path)) and here.origin:
                file = here.origin
            return importlib.util.spec_from_file_location(name, file, loader=SourceLoader(name, source, file))
        spec = self.find_own(name, path, target)
        if spec is None:
            if any(source.startswith(f"{name}.") for source in sources):  # a folder without `__init__.py`
                self._found.add(name)
                return ModuleSpec(name, None, is_package=True)
        elif type(spec.loader) is SourceFileLoader and is_user_source(file := spec.loader.path):
            self._found.add(name)
            spec.loader = SourceLoader(name, Source(file, spec.loader.get_data(file)), file)
        elif self.packages:
            self._check_version(name)
        return spec

    def find_own(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Find a module as this process would without the sources that were sent."""
        finders = sys.meta_path.copy()
        first = finders.index(self) + 1 if self in finders else 0
        later = (finder for finder in finders[first:] if hasattr(finder, "find_spec"))
        return next(filter(None, (finder.find_spec(name, path, target) for finder in later)), None)

    def _check_version(self, module: str) -> None:
        wanted, installed, (known, seen, changed) = self.packages, installed_packages(), self._compared
        if wanted is not known or installed is not seen:
            shared = (wanted.keys() & installed.keys()) - _FOR_WORKERS
            changed = [name for name in shared if wanted[name].version != installed[name].version]
            self._compared = wanted, installed, changed
        for name in changed:
            if module in modules_of(name):
                # Not an `ImportError`, on which code that can do without the package would go on.
                raise Refused(
                    f"the program that submitted this run had {name} {wanted[name].version}, but {name} "
                    f"{installed[name].version} is installed now, so {module} was not imported. Install the earlier "
                    "version again and call run.retry(), or restart the program and submit the work again"
                )


IMPORTER: Final = Importer()


def is_engine(module: str) -> bool:
    """Return whether a module belongs to Dask or Ray.

    In a checkout or on `PYTHONPATH` they look like the user's own, but a second copy would not know its worker.
    """
    return module.partition(".")[0] in _ENGINES


def is_current(source: Source) -> bool:
    """Return whether a source equals the contents of its file."""
    with contextlib.suppress(OSError), open(source.file, "rb") as file:
        return file.read() == source.text
    return True  # a module whose file was removed stays as it was
