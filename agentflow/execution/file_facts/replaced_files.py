"""Finds a file that has been replaced while xarray goes on reading the old one.

From 2026.12 on, all datasets of one netCDF-4 path share the handle that was opened first, until the last is closed.
A result from the old contents must not be stored under the state of the new file.
"""

from __future__ import annotations

import contextlib
import glob
import os
import sys
from collections.abc import Iterable

from agentflow.execution.file_facts.facts import display_path, files_of
from agentflow.introspection.late_annotations import signature_of


def replaced_file_reason(sources: Iterable[str]) -> str:
    """Return the reason if xarray may read an old file for one of these paths or patterns, or ""."""
    manager = sys.modules["xarray"].backends.CachingFileManager
    if "share" not in signature_of(manager).parameters:
        return ""
    open_files = _open_files()
    for source in sources:
        for file in files_of(source)[1]:
            if f"{os.path.realpath(file)} (deleted)" in open_files:
                return (
                    f"xarray still reads {display_path(file)} from before it was replaced; "
                    "close its earlier datasets, or restart the kernel"
                )
    return ""


def _open_files() -> set[str]:
    """Return the files that this process has open, as Linux names them. Elsewhere the set is empty."""
    names = set()
    for link in glob.glob("/proc/self/fd/*"):
        with contextlib.suppress(FileNotFoundError):  # it was closed since the listing
            names.add(os.readlink(link))
    return names
