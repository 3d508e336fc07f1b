"""Files that only this user can have written, and that appear whole. Reading a cached result can run code."""

from __future__ import annotations

import errno
import os
import stat
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from agentflow._util.system.own_group import has_access_list, is_own_group
from agentflow._util.system.portable_files import open_descriptor, sync_file
from agentflow.errors import InvalidConfig
from agentflow.objects.value_files import Damaged


class TrustedPath(str):
    """A path in a folder whose permissions are not checked, because of `Cache(trusted=True)`.

    As a type, the choice reaches every process that gets the path. Stored runs refer to this class by name.
    """

    __slots__ = ()

    def __add__(self, name: str) -> TrustedPath:
        return TrustedPath(super().__add__(name))


def open_private(path: str, flags: int = os.O_RDONLY) -> tuple[int, os.stat_result]:
    """Return the descriptor and the status of a file. Raise `Damaged` unless only this user can have written it."""
    try:
        descriptor = open_descriptor(path, flags)
    except PermissionError:
        if sys.platform == "win32":  # it is being deleted
            raise FileNotFoundError(path) from None
        raise Damaged("this user may not open it") from None
    try:
        status = os.fstat(descriptor)
        is_trusted = type(path) is TrustedPath
        if not (stat.S_ISREG(status.st_mode) and (is_trusted or _is_private(descriptor, status))):
            raise Damaged("others can have written it")
    except BaseException:
        os.close(descriptor)
        raise
    return descriptor, status


@contextmanager
def stale_as_missing() -> Iterator[None]:
    """Raise `FileNotFoundError` for a file that another machine has deleted. NFS reports that even while it is open."""
    try:
        yield
    except OSError as error:
        if error.errno == errno.ESTALE:
            raise FileNotFoundError(errno.ENOENT, error.strerror, error.filename) from error
        raise


def write_atomically(path: str, parts: Iterable[bytes | memoryview]) -> None:
    """Write a file under a temporary name, and rename it. It is not synced."""
    new = f"{path}.{os.urandom(8).hex()}.new"
    try:
        write_file(new, parts, os.O_CREAT | os.O_EXCL)
        os.replace(new, path)
    except BaseException:
        unlink(new)
        raise


def write_file(
    path: str, parts: Iterable[bytes | memoryview], flags: int = 0, *, syncs: bool = False
) -> None:
    """Write to an empty file. A file object would make three more system calls, and each passes the GIL on."""
    descriptor = open_descriptor(path, os.O_WRONLY | flags)
    try:
        for part in parts:
            left = memoryview(part)
            while left:
                left = left[os.write(descriptor, left) :]
        if syncs:
            sync_file(descriptor)
    finally:
        os.close(descriptor)


def names_in(folder: str) -> list[str]:
    """List a folder, which may be missing: deleting the cache is a way to clear it."""
    try:
        with stale_as_missing():
            return os.listdir(folder)
    except FileNotFoundError:
        return []


def unlink(path: str) -> bool:
    """Delete a file, and return whether it is gone."""
    try:
        os.unlink(path)
    except OSError as error:  # Windows cannot delete a file that is being read
        return isinstance(error, FileNotFoundError)
    return True


def is_mine(status: os.stat_result) -> bool:
    """Return whether a file belongs to this user."""
    return sys.platform == "win32" or status.st_uid == os.geteuid()


def _is_private(file: int | str, status: os.stat_result) -> bool:
    """Return whether only this user can write a file. Windows has access lists instead, which are not checked."""
    if sys.platform == "win32":
        return True
    if not is_mine(status) or status.st_mode & stat.S_IWOTH:
        return False
    group_can_write = status.st_mode & stat.S_IWGRP
    return not group_can_write or (is_own_group(status.st_gid) and not has_access_list(file))


def check_private(folder: str) -> None:
    """Raise `InvalidConfig` unless only this user can write to a folder."""
    status = os.stat(folder)
    if type(folder) is not TrustedPath and not _is_private(folder, status):
        path = Path(folder)
        if is_mine(status):
            fact = f"others can write to {path}"
            advice = "run chmod -R go-rwx on it if you trust what is there, or name another folder"
        else:
            fact, advice = f"{path} belongs to another user", "name a folder of your own"
        raise InvalidConfig(
            f"{fact}, and reading a cached result can run code; {advice}. On a drive with fixed permissions, as under WSL, "
            "pass cache=af.Cache(folder, trusted=True) if you trust everyone who can write to it",
            field="cache",
        )
