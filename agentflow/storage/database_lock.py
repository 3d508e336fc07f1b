"""An SQLite connection with exclusive access to its file.

SQLite's own POSIX locks are released when the process closes any descriptor of the file, for example after
copying it (sqlite.org/howtocorrupt.html, 2.2). So SQLite's locking is disabled, and the file is locked
through a separate descriptor, with a lock that other SQLite programs respect. On Windows, SQLite's locks
belong to its handle and are sufficient.

The lock is held until the connection is closed or its process dies. A forked child does not inherit it.
"""

from __future__ import annotations

import errno
import os
import sqlite3
import struct
import sys
import time
import weakref
from pathlib import Path
from typing import Final

from agentflow._util.system.forks import in_children
from agentflow._util.system.portable_files import POLL_SECS, open_descriptor, try_lock, unlock

_F_OFD_SETLK: Final = 37
"""Linux's command for locks of an open file description; `fcntl` lacks the name if Python was built for an old glibc."""


class ExclusiveConnection(sqlite3.Connection):
    """A connection that releases the lock of its file when it is closed."""

    descriptor: int | None = None

    def close(self) -> None:
        """Close the database, then release its lock."""
        super().close()
        if self.descriptor is not None:
            _set_lock(self.descriptor, is_held=False)  # a child between fork and exec has a copy
        self.close_descriptor()

    def close_descriptor(self) -> None:
        """Close this process's descriptor of the lock."""
        descriptor, self.descriptor = self.descriptor, None
        if descriptor is not None:
            os.close(descriptor)

    def __del__(self) -> None:
        if self.descriptor is not None:
            self.close()


_connections: Final[weakref.WeakSet[ExclusiveConnection]] = weakref.WeakSet()


def connect_exclusively(path: Path, wait_secs: float) -> ExclusiveConnection:
    """Open an existing file in autocommit mode, for use by one thread at a time.

    The caller's first statement must be `PRAGMA locking_mode = EXCLUSIVE`.

    Raises
    ------
    BlockingIOError
        Another connection still has the file after `wait_secs`. On Windows the first read fails instead.
    """
    if sys.platform == "win32":
        return _connect(path, "", wait_secs)
    descriptor = open_descriptor(path, os.O_RDWR)
    try:
        limit = time.monotonic() + wait_secs
        while not _set_lock(descriptor, is_held=True):
            if time.monotonic() >= limit:
                raise BlockingIOError(errno.EAGAIN, "the database is locked", str(path))
            time.sleep(POLL_SECS)
        connection = _connect(path, "?vfs=unix-none", wait_secs)
    except BaseException:
        os.close(descriptor)
        raise
    connection.descriptor = descriptor
    _connections.add(connection)
    return connection


def _connect(path: Path, options: str, wait_secs: float) -> ExclusiveConnection:
    return sqlite3.connect(
        path.absolute().as_uri() + options if options else path,
        uri=bool(options),
        timeout=wait_secs,
        isolation_level=None,
        check_same_thread=False,
        factory=ExclusiveConnection,
    )


def _set_lock(descriptor: int, *, is_held: bool) -> bool:
    """Take or release the lock without waiting; return whether that succeeded."""
    # On Linux, unlike macOS and BSD, `flock` does not conflict with SQLite's locks.
    if sys.platform == "linux":
        import fcntl

        whole_file = struct.pack("hhqqi4x", fcntl.F_WRLCK if is_held else fcntl.F_UNLCK, os.SEEK_SET, 0, 0, 0)
        try:
            fcntl.fcntl(descriptor, _F_OFD_SETLK, whole_file)
        except BlockingIOError:
            return False
        except OSError as error:
            if error.errno != errno.EINVAL:  # a kernel without such locks, like WSL 1, gets `flock`
                raise
        else:
            return True
    if is_held:
        return try_lock(descriptor)
    unlock(descriptor)
    return True


def _leave_locks_to_parent() -> None:
    for connection in list(_connections):
        connection.close_descriptor()


in_children(_leave_locks_to_parent)
