"""A cluster's temporary folder, for values that are spilled or passed between processes.

The folder is created on first use and again if it is removed. It is readable only by its owner, and
does not outlive the program.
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

from agentflow._util.system import janitor
from agentflow._util.system.forks import Process, free_in_children, this_process
from agentflow._util.system.git_ignore import ignore_in_git
from agentflow._util.system.mounts import file_system

PREFIX: Final = "agentflow-values-"

STALE_SECS: Final = 60.0
"""The age from which an unlocked folder is deleted. A younger one may be about to be locked."""


class Scratch:
    """Allocates file names in a temporary folder. It is thread-safe.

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
        self._owner = -1
        self._remove: weakref.finalize[..., Scratch] | None = None
        self._is_closed = False

    def new_path(self) -> str:
        """Return an unused path. The names formed by appending a dot and a suffix to it are unused too.

        Raises
        ------
        OSError
            If the folder cannot be created, or has been closed.
        """
        with self._lock:
            if self._is_closed:
                raise OSError("the cluster's temporary folder was closed")
            if _owner_of(self._folder) != self._owner:
                # A cleaner of temporary files may have removed it. Another user could then take its name, so the
                # new folder gets a new one.
                if self._remove is not None:
                    self._remove()
                root = temporary_root()
                _remove_stale(root)
                os.makedirs(root, 0o700, exist_ok=True)
                self._adopt(tempfile.mkdtemp(prefix=PREFIX, dir=root))
        return os.path.join(self._folder, str(next(self._numbers)))

    def restore(self) -> None:
        """Create a removed folder again under its name, which other processes know. Raise `OSError` if that is taken."""
        with self._lock:
            if self._is_closed:
                raise OSError("the cluster's temporary folder was closed")
            if self._remove is not None and _owner_of(self._folder) != self._owner:
                self._remove()
                os.makedirs(self._folder, 0o700)
                self._adopt(self._folder)

    def _adopt(self, folder: str) -> None:
        self._remove = weakref.finalize(self, _remove, folder, _lock(folder), this_process())
        janitor.register(folder)
        ignore_in_git(folder, "*")  # TMPDIR may be inside a project
        self._folder, self._owner = folder, os.lstat(folder).st_uid

    def close(self) -> None:
        """Delete the folder and its contents."""
        with self._lock:
            self._is_closed = True
        if self._remove is not None:
            self._remove()


def _owner_of(path: str) -> int | None:
    """Return the user who owns a path, or None if it does not exist."""
    try:
        return os.lstat(path).st_uid
    except FileNotFoundError:
        return None


def temporary_root() -> str:
    """Return the folder for temporary files. Use /var/tmp if /tmp is in memory and TMPDIR is not set."""
    usual = tempfile.gettempdir()
    if usual == "/tmp" and not os.environ.get("TMPDIR") and _is_tmp_in_memory():
        return "/var/tmp"
    return usual


@functools.cache
def _is_tmp_in_memory() -> bool:
    """Return whether /tmp is a tmpfs, as on many Linux desktops, while /var/tmp is on disk."""
    return (
        file_system(Path("/tmp")) == "tmpfs"
        and file_system(Path("/var/tmp")) != "tmpfs"
        and os.access("/var/tmp", os.W_OK)
    )


def _lock(folder: str) -> int | None:
    """Lock a folder until the returned descriptor is closed. Return None if it is locked already, or on Windows."""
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


def _remove(folder: str, lock: int | None, origin: Process) -> None:
    if origin.is_here:  # a forked child leaves the folder to its parent
        shutil.rmtree(folder, ignore_errors=True)
        janitor.unregister(folder)
    if lock is not None:
        os.close(lock)


def _remove_stale(root: str) -> None:
    """Delete the folders of programs that died together with their janitors, as in a power failure."""
    for folder in Path(root).glob(f"{PREFIX}*"):
        with contextlib.suppress(OSError):  # it belongs to another user, or was just deleted
            if folder.stat().st_mtime < time.time() - STALE_SECS and (lock := _lock(str(folder))) is not None:
                shutil.rmtree(folder, ignore_errors=True)
                os.close(lock)
