"""The installed packages: their releases on disk, and those that this process uses.

The two differ after an upgrade, since a process keeps the modules that it has imported. Releases are read from the names of
the metadata folders, so a look costs one `stat` for each folder of packages unless something was installed.
"""

from __future__ import annotations

import contextlib
import functools
import os
import re
import sys
import threading
from collections.abc import Mapping
from typing import Final, NamedTuple, TypeAlias

from agentflow._util.system.forks import free_in_children
from agentflow.errors.user_code import is_library

_METADATA: Final = re.compile(r"([^-]+)(?:-([^-]+).*)?\.(?:dist|egg)-info")
_MODULE_FILE: Final = re.compile(r"^([\w/]+?)(?:/__init__)?(?:\.[\w-]+)?\.(?:py|so|pyd),", re.MULTILINE)


class Release(NamedTuple):
    """A package's version, and the second of its installation, which tells two builds of one version apart."""

    version: str
    installed_at: int


Packages: TypeAlias = Mapping[str, Release]
"""Releases by the normalized name of their distribution."""


def installed_packages() -> Packages:
    """Return the packages on `sys.path`. The result is the same object until they change."""
    return _scan(_folders())[0]


def modules_of(package: str) -> frozenset[str]:
    """Return the full names of the modules of a package, as it is installed."""
    releases, metadata = _scan(_folders())
    return (
        _listed_modules(package, metadata[package], releases[package]) if package in releases else frozenset()
    )


def _folders() -> tuple[tuple[str, int], ...]:
    found = []
    for entry in sys.path:
        if isinstance(entry, str) and is_library(entry + os.sep):
            with contextlib.suppress(OSError):  # `sys.path` may name what does not exist
                found.append((entry, os.stat(entry).st_mtime_ns))
    return tuple(found)


@functools.lru_cache(1)
def _scan(folders: tuple[tuple[str, int], ...]) -> tuple[Packages, dict[str, str]]:
    """Return the releases in these folders, and the metadata folder of each."""
    releases, metadata = {}, {}
    for folder, _ in reversed(folders):
        with contextlib.suppress(NotADirectoryError, PermissionError), os.scandir(folder) as entries:
            for entry in entries:
                if found := _METADATA.fullmatch(entry.name):
                    with contextlib.suppress(FileNotFoundError):  # it is being uninstalled
                        name = found[1].lower().replace(".", "_")
                        releases[name] = Release(found[2] or "", int(entry.stat().st_mtime))
                        metadata[name] = entry.path
    return releases, metadata


@functools.lru_cache(256)
def _listed_modules(package: str, metadata: str, _release: Release) -> frozenset[str]:
    if record := _text_of(os.path.join(metadata, "RECORD")):
        return frozenset(each.replace("/", ".") for each in _MODULE_FILE.findall(record))
    return frozenset(_text_of(os.path.join(metadata, "top_level.txt")).split() or [package])


def _text_of(path: str) -> str:
    try:
        with open(path, encoding="utf-8", errors="replace") as file:
            return file.read()
    except (FileNotFoundError, NotADirectoryError):  # not every installer writes it
        return ""


class _InUse:
    """Remembers the releases that were replaced after this process had imported them. `_lock` guards it."""

    def __init__(self) -> None:
        self._lock = free_in_children(threading.RLock())
        self._packages = self._installed = installed_packages()
        self._imported = frozenset(sys.modules.copy())
        self._replaced: dict[str, Release] = {}

    def packages(self) -> Packages:
        """Return the release of each package that this process has imported, or would import."""
        with self._lock:
            if (installed := installed_packages()) is not self._installed or self._replaced:
                self._replaced = {
                    name: old
                    for name, old in self._packages.items()
                    if installed.get(name, old).version != old.version
                    and self._is_imported(name, old, installed[name])
                }
                # A package is absent for a moment during its upgrade, so none is forgotten.
                self._packages, self._installed = {**self._packages, **installed, **self._replaced}, installed
            if len(sys.modules) != len(self._imported):
                self._imported = frozenset(sys.modules.copy())
            return self._packages

    def version(self, module: str) -> str:
        """Return the version in use of a top-level module's package; "" if that is current and has another name."""
        with self._lock:
            packages = self.packages()
            name = next((each for each in self._replaced if module in modules_of(each)), module.lower())
            return packages[name].version if name in packages else ""

    def _is_imported(self, package: str, old: Release, new: Release) -> bool:
        """Return whether the modules of a package were imported before its upgrade, and not reloaded since."""
        if not (names := modules_of(package) & sys.modules.copy().keys()):
            return False
        version = getattr(sys.modules.get(min(names, key=len)), "__version__", None)
        if version in (old.version, new.version):
            return bool(version == old.version)
        return not names.isdisjoint(self._imported)


_in_use: Final = _InUse()
packages_in_use: Final = _in_use.packages
version_in_use: Final = _in_use.version
