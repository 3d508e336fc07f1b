"""Checks the operating system resources that a process needs: file descriptors and disk space."""

from __future__ import annotations

import os
import shutil
import tempfile
from pathlib import Path
from typing import Final

from agentflow.transport.tcp.listener import NO_FILES

PROBE_BYTES: Final = 8192
"""Large enough that a file system cannot store the data in the inode."""


def is_out_of_files() -> bool:
    """Return whether this process has reached its own or the system's limit of open files."""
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
