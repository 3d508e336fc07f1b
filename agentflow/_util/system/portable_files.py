"""File operations that differ between POSIX and Windows.

On Windows, descriptors translate line endings by default, there is no `pread`, and an open file cannot be
replaced or deleted. A lock there covers the file's first byte, which other processes then cannot read.

A lock is held until its descriptor is closed or its process dies. On POSIX it must be `flock`: the running nodes of
a home are found by their locks, also when they are of another release and have to be stopped.
"""

from __future__ import annotations

import contextlib
import errno
import os
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, ParamSpec, TypeVar

from agentflow.errors import Refused

Given = ParamSpec("Given")
Returned = TypeVar("Returned")

AFTER_LOCK: Final = 1 if sys.platform == "win32" else 0
"""The first offset in a locked file that other processes can read."""

IN_USE_SECS: Final = 5.0
"""How long an operation waits on Windows for others to close a file."""

POLL_SECS: Final = 0.002


def open_descriptor(path: str | os.PathLike[str], flags: int, mode: int = 0o600) -> int:
    """Open a binary file; a new one is private unless `mode` says otherwise."""
    return os.open(path, flags | getattr(os, "O_BINARY", 0), mode)


def read_at(descriptor: int, size: int, position: int) -> bytes:
    """Read up to `size` bytes at a position. On Windows this moves the descriptor's own position."""
    if sys.platform == "win32":
        os.lseek(descriptor, position, os.SEEK_SET)
        return os.read(descriptor, size)
    return os.pread(descriptor, size, position)


def write_at(descriptor: int, data: bytes | memoryview, position: int) -> int:
    """Write at a position; return how many bytes were written. On Windows this moves the descriptor's own position."""
    if sys.platform == "win32":
        os.lseek(descriptor, position, os.SEEK_SET)
        return os.write(descriptor, data)
    return os.pwrite(descriptor, data, position)


def sync_file(descriptor: int) -> None:
    """Flush a file to disk."""
    if sys.platform == "darwin":  # its `fsync` leaves the data in the drive's cache
        import fcntl

        with contextlib.suppress(OSError):  # not every file system has it; `fsync` reports a failing disk too
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
    os.fsync(descriptor)


def sync_folder(folder: str | os.PathLike[str]) -> None:
    """Make the names in a folder durable. Windows and some network file systems have no such operation."""
    if sys.platform != "win32":
        descriptor = os.open(folder, os.O_RDONLY)
        try:
            sync_file(descriptor)
        except OSError as error:
            if error.errno not in (errno.EINVAL, errno.ENOTSUP):
                raise
        finally:
            os.close(descriptor)


def make_folder(folder: Path, mode: int = 0o700) -> None:
    """Create a folder and its missing parents durably; `mode` is that of the folder itself."""
    missing = [each for each in (folder, *folder.parents) if not each.is_dir()]
    folder.mkdir(mode=mode, parents=True, exist_ok=True)
    for each in missing:
        if os.access(each.parent, os.R_OK):  # a folder that cannot be read cannot be synced
            sync_folder(each.parent)


def retry_in_use(operation: Callable[Given, Returned], *args: Given.args, **kwargs: Given.kwargs) -> Returned:
    """Call a file operation; on Windows, retry it while another reader or writer has the file open."""
    if sys.platform == "win32":
        limit = time.monotonic() + IN_USE_SECS
        while time.monotonic() < limit:
            with contextlib.suppress(PermissionError):  # the last try, below, raises it
                return operation(*args, **kwargs)
            time.sleep(POLL_SECS)
    return operation(*args, **kwargs)


@contextlib.contextmanager
def locked(path: str | os.PathLike[str], mode: int = 0o600) -> Iterator[int]:
    """Open or create a file, wait for its exclusive lock, and yield its descriptor.

    Examples
    --------
    >>> from tempfile import TemporaryDirectory
    >>> with TemporaryDirectory() as folder, locked(f"{folder}/turn"), open(f"{folder}/turn") as other:
    ...     try_lock(other.fileno())
    False
    """
    descriptor = open_descriptor(path, os.O_RDWR | os.O_CREAT, mode)
    try:
        lock(descriptor)
        try:
            yield descriptor
        finally:
            unlock(descriptor)
    finally:
        os.close(descriptor)


if sys.platform == "win32":
    import filelock

    def lock(descriptor: int) -> None:
        """Wait for the exclusive lock of a file."""
        filelock.lock_descriptor(descriptor, poll_interval=POLL_SECS)

    def try_lock(descriptor: int, *, shared: bool = False) -> bool:
        """Take the lock of a file if that is possible at once. Here a shared lock is exclusive too."""
        return filelock.lock_descriptor(descriptor, blocking=False)

    def unlock(descriptor: int) -> None:
        """Release the lock of a file; after closing it, Windows may take a while for that."""
        filelock.unlock_descriptor(descriptor)

else:
    # Not filelock: it has no shared locks, which are needed to test whether a node is alive, and it waits by polling.

    def lock(descriptor: int) -> None:
        """Wait for the exclusive lock of a file."""
        _flock(descriptor, "LOCK_EX")

    def try_lock(descriptor: int, *, shared: bool = False) -> bool:
        """Take the lock of a file if that is possible at once."""
        try:
            _flock(descriptor, "LOCK_SH" if shared else "LOCK_EX", "LOCK_NB")
        except BlockingIOError:
            return False
        return True

    def unlock(descriptor: int) -> None:
        """Release the lock of a file."""
        _flock(descriptor, "LOCK_UN")

    def _flock(descriptor: int, *flags: str) -> None:
        try:
            import fcntl
        except ImportError as error:
            raise Refused(
                "this Python has no fcntl and so no file locks, which homes and fenced files need; "
                "use af.Cluster() without home=, or another Python"
            ) from error
        fcntl.flock(descriptor, sum(getattr(fcntl, flag) for flag in flags))
