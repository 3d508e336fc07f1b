"""Stores the parts of snapshots: large ones in temporary files, and equal ones only once.

A *blob* is one pickle, or the memory of one array. `snapshot` adds blobs at submission, and each thread or process that
loads the snapshot reads them. A notebook that maps ten times over one large global therefore writes it once, and all
readers map the same file. A file is deleted when nothing refers to its `TemporaryValue` any more.
"""

from __future__ import annotations

import os
import weakref
import zlib
from collections.abc import Callable
from typing import Any, Final, TypeAlias

from agentflow.objects.lending import LARGE_BUFFER_BYTES
from agentflow.objects.temporary_values import TemporaryValue
from agentflow.objects.value_files import contents_of

Blob: TypeAlias = bytes | str
"""The bytes themselves, or the path of the file that contains them."""

_SAMPLE_BYTES: Final = 1 << 12
"""About this many bytes of a blob are hashed, whatever its size."""

_CHUNK_BYTES: Final = 1 << 18
"""A file is compared in pieces of this size, so that the comparison needs little memory."""


class Blobs:
    """The files of one cluster that are still referenced.

    Any thread may add a blob, without a lock. If two threads add equal ones at once, at worst each writes a file.
    """

    def __init__(self, new_path: Callable[[], str]) -> None:
        self._new_path = new_path
        self._files: weakref.WeakValueDictionary[object, TemporaryValue] = weakref.WeakValueDictionary()
        """The latest file for each `_sample_key`."""

    def add(self, data: memoryview) -> bytes | TemporaryValue:
        """Return a copy of small data. For large data return a file: an existing one with equal contents, or a new one."""
        if len(data) < LARGE_BUFFER_BYTES:
            return bytes(data)
        # Comparing is several times as fast as hashing everything, so the key only finds the file to compare with.
        key = _sample_key(data)
        existing = self._files.get(key)
        if existing is not None and _has_contents(existing.path, data):
            return existing
        stored = self.write(data)
        if isinstance(stored, TemporaryValue):
            self._files[key] = stored
        return stored

    def write(self, data: memoryview) -> bytes | TemporaryValue:
        """Return a new file with some bytes, or a copy in memory if the disk has no room."""
        try:
            stored = TemporaryValue(self._new_path(), len(data))
            with open(stored.path, "xb") as file:
                file.write(data)
        except OSError:
            return bytes(data)
        return stored


def _sample_key(data: memoryview) -> tuple[int, int]:
    """Return the length of some data, and a checksum of evenly spaced bytes. Different data may have the same key."""
    # The step is odd, because an even one might hit only bytes that are zero in every number of an array.
    step = (len(data) // _SAMPLE_BYTES) | 1
    return len(data), zlib.crc32(bytes(data[::step]))


def _has_contents(path: str, data: memoryview) -> bool:
    chunks = (data[at : at + _CHUNK_BYTES] for at in range(0, len(data), _CHUNK_BYTES))
    try:
        with open(path, "rb") as file:
            # `startswith` compares whole blocks of memory, whereas `==` with a memoryview goes byte by byte.
            return all(file.read(_CHUNK_BYTES).startswith(chunk) for chunk in chunks)
    except FileNotFoundError:  # a cleaner of temporary files has removed it
        return False


def read_blob(blob: Blob) -> Any:
    """Return a private, writable buffer. A file is mapped, so only the pages that the reader modifies take memory."""
    if isinstance(blob, bytes):
        return bytearray(blob)
    with open(blob, "rb") as file:
        return memoryview(contents_of(file, os.fstat(file.fileno()).st_size)).cast("B")
