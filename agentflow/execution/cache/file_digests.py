"""The digest of a `File` in the cache, which counts by its contents."""

from __future__ import annotations

import hashlib
import os
import stat
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import msgspec

from agentflow.errors import InvalidConfig
from agentflow.execution.cache.entry_files import Entry
from agentflow.execution.cache.folder import CacheFolder
from agentflow.execution.file_facts.facts import secs_to_settle
from agentflow.execution.file_facts.folder_watch import WATCH
from agentflow.execution.fingerprints.value_parts import Incomparable

REMEMBERED_BYTES: Final = 1 << 18
"""The digest of a file of this size is kept in the cache, so that the file is read again only after a change."""


def file_digest(path: bytes, folder: CacheFolder) -> bytes:
    """Return the digest of a file's contents, or of the names and contents of all files in a folder; empty if it is missing.

    Raises
    ------
    Incomparable
        If it cannot be read, or is a device or a pipe.
    """
    try:
        status = os.stat(path)
        if stat.S_ISDIR(status.st_mode):
            names = sorted(os.listdir(path))
            inside = [(name, file_digest(os.path.join(path, name), folder)) for name in names]
            return hashlib.sha256(b"folder" + msgspec.msgpack.encode(inside)).digest()
        if stat.S_ISREG(status.st_mode):
            is_small = status.st_size < REMEMBERED_BYTES
            return _contents(path) if is_small else _remembered(path, status, folder)
        why = "is not a regular file"
    except FileNotFoundError:
        return b""
    except OSError as error:
        why = f"cannot be read ({error.strerror})"
    raise Incomparable(f"{os.fsdecode(path)} {why}", "pass the data instead")


def changed_file(files: Iterable[tuple[bytes, bytes]], folder: CacheFolder) -> str:
    """Return the first of these paths whose file does not have the digest beside it, or ""."""
    for path, digest in files:
        try:
            if file_digest(path, folder) != digest:
                return os.fsdecode(path)
        except Incomparable:
            return os.fsdecode(path)
    return ""


def _remembered(path: bytes, status: os.stat_result, folder: CacheFolder) -> bytes:
    version = (path, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    key = hashlib.sha256(ascii(version).encode()).digest()
    if (found := folder.find(key)) is not None:
        return found.entry.digest
    is_settled = not secs_to_settle(status.st_mtime_ns, status.st_ctime_ns)
    digest = _contents(path)
    if is_settled:  # otherwise it can change again and keep these timestamps
        with suppress(OSError, InvalidConfig):  # the file is then read again next time
            folder.write_all([(Entry(key, digest), ())], max_bytes=None)
    return digest


def _contents(path: bytes) -> bytes:
    WATCH.explain(os.fsdecode(path))
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").digest()
