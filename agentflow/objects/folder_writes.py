"""Atomic file writes for stores, and the errors for a folder that is full or missing.

Invariant: a file gets its final name only when it is complete. After a durable write, both its contents and
its name survive a power failure.
"""

from __future__ import annotations

import errno
import functools
import os
import shutil
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from secrets import token_hex
from typing import IO, Final

from agentflow._util.system.portable_files import open_descriptor, retry_in_use, sync_file, sync_folder
from agentflow.errors import StorageFailed
from agentflow.objects.base import StoreUnavailable

NEW: Final = ".new-"
"""The prefix of an incomplete file's name. The writer's process id follows it."""

NO_ROOM: Final = {
    errno.ENOSPC: "is full",
    errno.EDQUOT: "has no room within your quota",
    errno.EFBIG: "does not allow a file of this size (see `ulimit -f`)",
}


def write_file(
    path: str, parts: Iterable[bytes | memoryview], *, is_durable: bool, mode: int = 0o600
) -> None:
    """Write a file under a temporary name, then rename it.

    For a durable write of a new file, the file and its folder are synced concurrently, which costs one wait.
    """
    folder = os.path.dirname(path)
    new = os.path.join(folder, f"{NEW}{os.getpid()}-{token_hex(6)}")
    # Sync before renaming if a torn write could otherwise replace a durable file. Windows cannot rename an
    # open file.
    syncs_first = is_durable and (os.name == "nt" or os.path.exists(path))
    try:
        with open(new, "xb", opener=functools.partial(open_descriptor, mode=mode)) as file:
            file.writelines(parts)
            file.flush()
            _stamp(new)
            if syncs_first:
                sync_file(file.fileno())
            elif is_durable:
                os.replace(new, path)
                new = path
                with _syncing_folder(folder):
                    sync_file(file.fileno())
                return
        retry_in_use(os.replace, new, path)
        if is_durable:
            sync_folder(folder)
    except BaseException:
        with suppress(FileNotFoundError):
            os.unlink(new)
        raise


def chunks_of(file: IO[bytes]) -> Iterator[bytes]:
    """Iterate over the rest of a file in chunks, for `write_file`."""
    return iter(lambda: file.read(1 << 20), b"")


def create_small_file(path: str, data: bytes) -> bool:
    """Create a file of at most one page directly under its final name. Return False if it already exists.

    Readers see either all of the data or an empty file. This takes about 40% of the CPU time of `write_file`,
    which matters on Windows, where every small result gets its own file.
    """
    try:
        file = open_descriptor(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
    except FileExistsError:
        return False
    try:
        try:
            while data:  # after a short write the next one raises the reason
                data = data[os.write(file, data) :]
            if os.utime in os.supports_fd:
                _stamp(file)
        finally:
            os.close(file)
    except BaseException:
        os.unlink(path)
        raise
    return True


def check_folder(folder: str) -> None:
    """Raise `StoreUnavailable` if a store's folder is missing, in which case its values must not be treated as lost."""
    if not os.path.isdir(folder):
        raise StoreUnavailable(
            f"the folder of values {folder} is gone: it was deleted or moved, or its disk is not mounted; put it back "
            "and repeat the call; if the values are lost for good, create an empty folder there",
            path=folder,
            reason="the folder is gone",
        ) from None


def write_failed(folder: str, error: OSError) -> StorageFailed:
    """Return the error for a failed write. It names the folder and its disk, and suggests a remedy."""
    reason, place = error.strerror or str(error), Path(os.path.realpath(folder))
    disk = next(each for each in (place, *place.parents) if os.path.ismount(each) or each == each.parent)
    if error.errno in NO_ROOM:
        fact = f"the disk at {disk} {NO_ROOM[error.errno]}"
        with suppress(OSError):  # the message is complete without the figure
            fact += f", with {shutil.disk_usage(folder).free:,} bytes free"
        step = "make room there (run.release() deletes the values of a run)"
    elif error.errno in (errno.EMFILE, errno.ENFILE):
        fact, step = "this process cannot open another file", "close some, or raise the limit (`ulimit -n`)"
    else:
        fact, step = f"the disk at {disk} refused the write", "check the disk and the folder's permissions"
    return StorageFailed(
        f"a value could not be stored in {folder}: {fact} ({reason}); {step}, then repeat the call, or use "
        "run.retry() for tasks that failed",
        path=folder,
        reason=reason,
    )


@contextmanager
def _syncing_folder(folder: str) -> Iterator[None]:
    """Sync a folder in another thread while the block runs."""
    errors: list[OSError] = []

    def sync() -> None:
        try:
            sync_folder(folder)
        except OSError as error:
            errors.append(error)

    thread = threading.Thread(target=sync, name="agentflow-sync", daemon=True)
    try:
        thread.start()
    except RuntimeError:  # the interpreter is exiting and starts no threads
        sync()
    try:
        yield
    finally:
        if thread.ident is not None:
            thread.join()
    if errors:
        raise errors[0]


def _stamp(file: int | str) -> None:
    """Set a precise modification time.

    The system gives the same one to all files written within a few milliseconds.
    """
    now = time.time_ns()
    os.utime(file, ns=(now, now))
