"""Keeps large pieces of memory in temporary files, and equal ones only once."""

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
"""Some bytes, or the path of a file that has them."""

_SAMPLE_BYTES: Final = 1 << 12
_CHUNK_BYTES: Final = 1 << 18


class Blobs:
    """The files of one cluster that are still referenced. Any thread may add one; at worst it is then stored twice."""

    def __init__(self, new_path: Callable[[], str]) -> None:
        self._new_path = new_path
        self._files: weakref.WeakValueDictionary[object, TemporaryValue] = weakref.WeakValueDictionary()

    def add(self, data: memoryview) -> bytes | TemporaryValue:
        """Return a copy of some bytes. If they are many it is a file, which may be an earlier one."""
        if len(data) < LARGE_BUFFER_BYTES:
            return bytes(data)
        # Comparing is several times as fast as hashing, so a sample only finds the file to compare with.
        key = len(data), zlib.crc32(bytes(data[:: len(data) // _SAMPLE_BYTES | 1]))
        if (known := self._files.get(key)) is not None and _has_contents(known.path, data):
            return known
        if isinstance(stored := self.write(data), TemporaryValue):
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


def _has_contents(path: str, data: memoryview) -> bool:
    chunks = (data[at : at + _CHUNK_BYTES] for at in range(0, len(data), _CHUNK_BYTES))
    try:
        with open(path, "rb") as file:
            # `==` would compare with a view byte by byte.
            return all(file.read(_CHUNK_BYTES).startswith(chunk) for chunk in chunks)
    except FileNotFoundError:  # a cleaner of temporary files has removed it
        return False


def read_blob(blob: Blob) -> Any:
    """Return a private, writable buffer. That of a file takes memory only for the pages that are modified."""
    if isinstance(blob, bytes):
        return bytearray(blob)
    with open(blob, "rb") as file:
        return memoryview(contents_of(file, os.fstat(file.fileno()).st_size)).cast("B")
