"""Writing the files of a store into a folder, and the errors of a folder that is full or gone.

Law: a file has its name only when it is complete. After a durable write its contents and its name survive a power cut.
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

from agentflow._util.portable_files import open_descriptor, retry_in_use, sync_file, sync_folder
from agentflow.errors import StorageFailed
from agentflow.objects.base import StoreUnavailable

__all__ = ["NEW", "NO_ROOM", "check_folder", "chunks_of", "create_small_file", "write_failed", "write_file"]

NEW: Final = ".new-"
"""How the name of an incomplete file begins; the writer's process id follows."""

NO_ROOM: Final = {
    errno.ENOSPC: "is full",
    errno.EDQUOT: "has no room within your quota",
    errno.EFBIG: "takes no file of this size (see `ulimit -f`)",
}


def write_file(
    path: str, parts: Iterable[bytes | memoryview], *, is_durable: bool, mode: int = 0o600
) -> None:
    """Write a file under a temporary name and rename it.

    A durable write of a new file waits for one sync: those of the file and of its folder run at the same time.
    """
    folder = os.path.dirname(path)
    new = os.path.join(folder, f"{NEW}{os.getpid()}-{token_hex(6)}")
    # What a power cut leaves of this write must not replace a durable file. Windows cannot rename an open file.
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
    """Read the rest of a file in parts for `write_file`."""
    return iter(lambda: file.read(1 << 20), b"")


def create_small_file(path: str, data: bytes) -> bool:
    """Write a file of at most one page under its own name; return False if there is one.

    Readers see all of it or nothing. That takes a third of the time of `write_file`.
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
    """Raise `StoreUnavailable` if a store's folder is not there: then a missing file is not a lost value."""
    if not os.path.isdir(folder):
        raise StoreUnavailable(
            f"the folder of values {folder} is gone: it was deleted or moved, or its disk is not mounted; put it back "
            "and repeat the call; if the values are lost for good, create an empty folder there",
            path=folder,
            reason="the folder is gone",
        ) from None


def write_failed(folder: str, error: OSError) -> StorageFailed:
    """Make the error for a value that could not be written, with the folder, its disk and the next step."""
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
    """Give a file a time of its own: the system's is the same for all that are written within some milliseconds."""
    now = time.time_ns()
    os.utime(file, ns=(now, now))
