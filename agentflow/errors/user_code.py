"""Distinguishes the user's own code from agentflow, the standard library and installed packages."""

from __future__ import annotations

import functools
import os
import site
import sys
from types import FrameType
from typing import Final

_OURS: Final = os.path.join(os.path.dirname(os.path.dirname(__file__)), "")


def module_of(frame: FrameType) -> str:
    """Return the name of a frame's module."""
    return str(frame.f_globals.get("__name__"))


def our_path(*parts: str) -> str:
    """Return a path inside agentflow's package."""
    return os.path.join(_OURS, *parts)


def is_ours(file: str) -> bool:
    """Return whether a file belongs to agentflow."""
    return file.startswith(_OURS)


@functools.lru_cache(maxsize=4096)
def is_library(file: str) -> bool:
    """Return whether a file belongs to the standard library or to a package installed in any environment.

    Examples
    --------
    >>> is_library(functools.__file__), is_library("analysis.py")
    (True, False)
    """
    return (
        file.startswith(("<frozen ", "<__array_function__", *_library_folders()))
        or file.endswith((".pyx", ".pxi"))  # compiled by Cython; the source is not installed
        or f"{os.sep}site-packages{os.sep}" in file
        or f"{os.sep}dist-packages{os.sep}" in file
    )


@functools.lru_cache(4096)
def is_users(file: str) -> bool:
    """Return whether a file has the user's own code."""
    return not is_library(file) and not is_ours(file)


def is_library_module(name: str) -> bool:
    """Return whether a module belongs to a library. The file decides, since a script may be named like one."""
    file = getattr(sys.modules.get(name), "__file__", None)
    if isinstance(file, str):
        return is_library(file)
    return name.partition(".")[0] in sys.stdlib_module_names


def is_installed(path: str) -> bool:
    """Return whether a file or folder is part of this interpreter's installation, or of agentflow.

    Unlike `is_library`, this is false for the packages of another environment.
    """
    return (os.path.abspath(path) + os.sep).startswith(installation_folders())


@functools.cache
def is_user_source(file: str) -> bool:
    """Return whether a file is Python source that the user may edit."""
    return file.endswith(".py") and not is_installed(file) and not is_library(file)


@functools.cache
def _library_folders() -> tuple[str, ...]:
    import sysconfig

    folders = [sysconfig.get_path(name) for name in ("stdlib", "platstdlib", "purelib", "platlib")]
    return tuple({os.path.join(folder, "") for folder in (*folders, *map(os.path.realpath, folders))})


@functools.cache
def installation_folders() -> tuple[str, ...]:
    """Return the folders of `is_installed`, each with a separator at its end."""
    import sysconfig

    # On Windows the site folders include the prefix itself, which may contain the user's project. Pyodide has no user folder.
    folders = {*site.getsitepackages(), site.getusersitepackages() or sys.prefix} - {sys.prefix}
    folders |= {sysconfig.get_path("scripts"), os.path.join(sys.base_prefix, "DLLs"), os.path.abspath(_OURS)}
    return (*_library_folders(), *(os.path.join(folder, "") for folder in folders))
