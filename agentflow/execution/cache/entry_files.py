"""An `Entry`, and the self-checking file that holds one with its value.

The file is a fixed head, the entry as MessagePack, padding, and a value in the format of `objects.value_files`. It is
never modified. Large values are stored like this, and in formats 1 and 2 all were.
"""

from __future__ import annotations

import os
import struct
import zlib
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import msgspec

from agentflow._util.system.portable_files import read_at
from agentflow.execution.cache.private_files import open_private
from agentflow.execution.file_facts.facts import Fact
from agentflow.objects.shared_memory import ALIGNED
from agentflow.objects.value_files import Damaged

_CHECKED_BYTES: Final = 8192
"""In a file of up to this size, the head's checksum includes the value. A larger value is checked when it is loaded."""

_HEAD: Final = struct.Struct("<8sIIQ")
"""The magic bytes, the checksum and length of the `Entry`, and the length of the value."""

_MAGIC: Final = b"afcache1"


# Stored in the cache as an array: the order of its fields must stay.
class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What the cache knows about a result, without its value.

    Attributes
    ----------
    key : bytes
        The key.
    digest, token, items
        As in `Receipt`.
    run : str
        Identifies the run that wrote it.
    workflow, task, function : str
        Names for people. An entry without a task is no result: it has the digest of a file, a step of a map's trail,
        or a note on the versions of its `function`.
    created, secs : float
        The Unix time at which it was written, and the duration of the call.
    versions : tuple of str
        The installed packages that the value's pickle refers to, as `version_of` names them.
    classes : tuple of bytes
        The digests of the user's classes that the pickle refers to.
    files : tuple
        The path and digest of each `File` in the value.
    checksums : bytes
        The encoded `KeyChecksums` of the key.
    call : bytes
        The `digest` of its `CallKey`. For a `Version` of a function, its `identity`.
    facts : tuple of Fact, optional
        The files that the call read, listed and wrote, and the variables that its libraries looked up; None if no call was observed.
    has_shared_variables : bool
        Whether the call is known to have had the program's own variables, and not copies; see `lost_writes`.
    arguments : bytes
        What is kept of the call's arguments; see `stored_arguments`.
    version_digest, owner
        As in its `CallKey`. The first is empty if an earlier release has computed it.
    seeded : tuple of str
        The global generators that the call has seeded.
    """

    key: bytes
    digest: bytes
    token: bytes = b""
    items: tuple[bytes, ...] | None = None
    run: str = ""
    workflow: str = ""
    task: str = ""
    function: str = ""
    created: float = 0.0
    secs: float = 0.0
    versions: tuple[str, ...] = ()
    classes: tuple[bytes, ...] = ()
    files: tuple[tuple[bytes, bytes], ...] = ()
    checksums: bytes = b""
    call: bytes = b""
    facts: tuple[Fact, ...] | None = None
    has_shared_variables: bool = False
    arguments: bytes = b""
    version_digest: bytes = b""
    owner: str = ""
    seeded: tuple[str, ...] = ()

    def is_of(self, function: str, owner: str) -> bool:
        """Return whether it may belong to the function with some name, in the class `owner` if that is given."""
        return self.function == function and (owner == self.owner or not (owner and self.owner))


class Found(NamedTuple):
    """An entry, its packed value if that is small, its size on disk, and the Unix time of its last use."""

    entry: Entry
    packed: bytes | None
    size: int
    used: float


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(Entry).decode


def entry_file(entry: Entry, value: Sequence[bytes | memoryview]) -> list[bytes | memoryview]:
    """Return the parts of an entry's file."""
    encoded = _encode(entry)
    length = sum(memoryview(part).nbytes for part in value)
    padding = bytes(-(_HEAD.size + len(encoded)) % ALIGNED)
    is_checked = _HEAD.size + len(encoded) + len(padding) + length <= _CHECKED_BYTES
    checksum = zlib.crc32(b"".join([encoded, padding, *value]) if is_checked else encoded)
    return [_HEAD.pack(_MAGIC, checksum, len(encoded), length) + encoded + padding, *value]


def read_entry(path: str, key: bytes) -> Found:
    """Return the entry in a file, or raise `OSError` or `Damaged`."""
    descriptor, status = open_private(path)
    try:
        return _read_head(descriptor, status, key)[0]
    finally:
        os.close(descriptor)


def read_packed(path: str, key: bytes) -> Any:
    """Return a private buffer with the value in a file, or raise `OSError` or `Damaged`."""
    import numpy as np

    descriptor, status = open_private(path)
    with open(descriptor, "rb", buffering=0) as file:
        start = _read_head(descriptor, status, key)[1]
        # Not a map: a result must not change if the file is damaged later. NumPy's memory need not be zeroed.
        left = whole = np.empty(status.st_size - start, np.uint8).data
        file.seek(start)
        while len(left):
            if not (count := file.readinto(left)):
                raise Damaged("it is cut short")
            left = left[count:]
    return whole


def _read_head(descriptor: int, status: os.stat_result, key: bytes) -> tuple[Found, int]:
    """Return an open file's entry and the offset of its value, or raise `Damaged`."""
    data = read_at(descriptor, _CHECKED_BYTES, 0)
    if len(data) < _HEAD.size:
        raise Damaged("it is cut short")
    magic, checksum, entry_bytes, value_bytes = _HEAD.unpack_from(data)
    end = _HEAD.size + entry_bytes
    start = end + -end % ALIGNED
    if magic != _MAGIC or start + value_bytes != status.st_size:
        raise Damaged("it has no valid header")
    encoded = data[_HEAD.size : end] if end <= len(data) else read_at(descriptor, entry_bytes, _HEAD.size)
    is_inline = len(data) == status.st_size
    checked = data[_HEAD.size :] if is_inline else encoded
    if zlib.crc32(checked) != checksum or (entry := _decode(encoded)).key != key:
        raise Damaged("its checksum does not match")
    return Found(entry, data[start:] if is_inline else None, status.st_size, status.st_mtime), start
