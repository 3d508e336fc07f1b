"""A cluster's temporary folder, for values that were spilled or that pass between processes.

Law: the folder is made when it is first needed, only its owner can read it, and it does not outlive the program.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
import shutil
import sys
import tempfile
import threading
import time
import weakref
from pathlib import Path
from typing import Final

from agentflow._util import janitor
from agentflow._util.forks import Birthplace, free_in_children

__all__ = ["Scratch", "temporary_root"]

PREFIX: Final = "agentflow-values-"

STALE_SECS: Final = 60.0
"""A younger folder may be unlocked only because its program is about to lock it."""


class Scratch:
    """Hands out names of files in a temporary folder; any thread may use it.

    Examples
    --------
    >>> scratch = Scratch()
    >>> path = Path(scratch.new_path())
    >>> _ = path.write_bytes(b"value")
    >>> scratch.close()
    >>> path.parent.exists()
    False
    """

    def __init__(self) -> None:
        self._lock = free_in_children(threading.Lock())
        self._numbers = itertools.count(1)
        self._folder = ""
        self._remove: weakref.finalize[..., Scratch] | None = None
        self._is_closed = False

    def new_path(self) -> str:
        """Return a path at which there is no file yet; names that extend it by a dot and a suffix are free too.

        Raises
        ------
        OSError
            If the folder cannot be made, or was closed.
        """
        with self._lock:
            if self._is_closed:
                raise OSError("the cluster's temporary folder was closed")
            if not self._folder:
                root = temporary_root()
                _remove_stale(root)
                folder = tempfile.mkdtemp(prefix=PREFIX, dir=root)
                self._remove = weakref.finalize(self, _remove, folder, _lock(folder), Birthplace("", ""))
                janitor.register(folder)
                self._folder = folder
        return os.path.join(self._folder, str(next(self._numbers)))

    def close(self) -> None:
        """Delete the folder with everything in it."""
        with self._lock:
            self._is_closed = True
        if self._remove is not None:
            self._remove()


def temporary_root() -> str:
    """Return where temporary files go: Python's usual folder, unless that is in memory and nobody asked for it."""
    usual = tempfile.gettempdir()
    if usual == "/tmp" and not os.environ.get("TMPDIR") and _is_tmp_in_memory():
        return "/var/tmp"
    return usual


@functools.cache
def _is_tmp_in_memory() -> bool:
    """Whether /tmp is a tmpfs, as on many Linux desktops, while /var/tmp is on a disk."""
    if sys.platform != "linux" or not os.path.exists("/proc/mounts"):
        return False
    with open("/proc/mounts", encoding="utf-8", errors="replace") as mounts:
        kinds = dict(line.split()[1:3] for line in mounts)
    return (
        kinds.get("/tmp") == "tmpfs" and kinds.get("/var/tmp") != "tmpfs" and os.access("/var/tmp", os.W_OK)
    )


def _lock(folder: str) -> int | None:
    """Lock a folder for as long as the returned descriptor is open; None if it is locked, or there are no such locks."""
    if sys.platform == "win32":
        return None
    import fcntl

    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(descriptor)
        return None
    return descriptor


def _remove(folder: str, lock: int | None, birthplace: Birthplace) -> None:
    if birthplace.is_here:  # a forked child leaves the folder to its parent
        shutil.rmtree(folder, ignore_errors=True)
        janitor.unregister(folder)
    if lock is not None:
        os.close(lock)


def _remove_stale(root: str) -> None:
    """Delete the folders of programs that were killed together with their janitors, as by a power cut."""
    for folder in Path(root).glob(f"{PREFIX}*"):
        with contextlib.suppress(OSError):  # it is another user's, or went just now
            if folder.stat().st_mtime < time.time() - STALE_SECS and (lock := _lock(str(folder))) is not None:
                shutil.rmtree(folder, ignore_errors=True)
                os.close(lock)
