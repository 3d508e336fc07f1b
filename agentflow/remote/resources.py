"""Checks of what a process needs from its machine: file descriptors and disk space."""

from __future__ import annotations

import os
import shutil
import tempfile
from pathlib import Path
from typing import Final

from agentflow.transport.tcp.listener import NO_FILES

__all__ = ["free_bytes", "is_out_of_files", "write_error"]

PROBE_BYTES: Final = 8192
"""Too much for a file system to keep in the file's inode."""


def is_out_of_files() -> bool:
    """Whether this process has reached its own limit of open files, or the system's."""
    try:
        os.close(os.open(os.devnull, os.O_RDONLY))
    except OSError as error:
        return error.errno in NO_FILES
    return False


def free_bytes(folder: Path) -> int | None:
    """Return the free space on a folder's disk; None if the file system does not report it."""
    try:
        usage = shutil.disk_usage(folder)
    except OSError:
        return None
    return usage.free if usage.total else None


def write_error(folder: Path) -> OSError | None:
    """Write a temporary file in a folder and return the error, if any. Unlike `free_bytes`, this notices a quota."""
    try:
        with tempfile.TemporaryFile(dir=folder, prefix=".probe-") as file:
            file.write(bytes(PROBE_BYTES))
    except OSError as error:
        return error
    return None
