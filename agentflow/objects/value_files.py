"""The self-checking file format of a stored value.

A reader gets exactly what was written, or `Damaged` is raised. The header holds the lengths and checksums, so
a reader needs no other information from the writer.

Large buffers, such as the data of arrays, follow the pickle out of band, and readers map them. Temporary
files omit the checksums of these buffers, because verifying them would read every page of the map.
"""

from __future__ import annotations

import io
import os
import pickle
import struct
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import IO, Any, Final, Protocol

from agentflow._util import stored_names
from agentflow._util.system.garbage import gc_paused
from agentflow.errors import Unpicklable
from agentflow.objects.lending import LARGE_BUFFER_BYTES
from agentflow.objects.shared_memory import ALIGNED, Pages, map_file
from agentflow.serialization.numpy_nan import plain_dumps

_MAGIC: Final = b"agentfl1"
_MAGIC_WITH_BUFFERS: Final = b"agentfl2"
"""Format 2 differs from format 1 only in the checksums of buffers, so only files with buffers have it."""

_HEAD: Final = struct.Struct("<8sIIQ")
"""The magic bytes, the checksum of the buffer table and the pickle, the number of buffers, and the pickle's length."""

HEAD_BYTES: Final = _HEAD.size

_BUFFER: Final = struct.Struct("<QQ")
"""Length and checksum of a buffer."""

_BLOCK_WORDS: Final = 256
"""Half a page, so that every disk page contains a whole block, whatever the buffer's offset."""

_PLAIN: Final = frozenset({type(None), bool, int, float, str, bytes})


class Damaged(Exception):
    """A file is truncated or fails its checksum."""


class Dumps(Protocol):
    """A function that pickles a value with protocol 5, like `pickle.dumps`."""

    def __call__(self, value: Any, /, *, buffer_callback: Callable[[pickle.PickleBuffer], Any]) -> bytes:
        """Return the pickle, without the buffers for which the callback returns False."""
        ...


def pickle_value(value: Any, dumps: Dumps) -> tuple[bytes, list[memoryview]]:
    """Return a value's pickle and its out-of-band buffers. The buffers are views of the value's memory."""
    if type(value) in _PLAIN:  # the common case; cloudpickle takes ten times as long
        return plain_dumps(value), []
    buffers: list[memoryview] = []

    def is_small(buffer: pickle.PickleBuffer) -> bool:
        raw = buffer.raw()
        if raw.nbytes >= LARGE_BUFFER_BYTES:
            buffers.append(raw)
        return raw.nbytes < LARGE_BUFFER_BYTES

    return dumps(value, buffer_callback=is_small), buffers


def pack_value(
    pickled: bytes, buffers: list[memoryview], *, checked: bool = True
) -> list[bytes | memoryview]:
    """Return the parts of a value's file in order. The buffers get checksums only if `checked` is true."""
    table = b"".join([_BUFFER.pack(each.nbytes, _checksum(each) if checked else 0) for each in buffers])
    checksum = zlib.crc32(pickled, zlib.crc32(table))
    parts: list[bytes | memoryview] = [
        _HEAD.pack(_MAGIC_WITH_BUFFERS if buffers else _MAGIC, checksum, len(buffers), len(pickled)),
        table,
        pickled,
    ]
    end = sum(map(len, parts))
    for each in buffers:
        parts += [bytes(-end % ALIGNED), each]
        end += -end % ALIGNED + each.nbytes
    return parts


def read_value(path: str, *, checked: bool = True) -> tuple[Any, os.stat_result, Pages | None]:
    """Read a value's file. Return the value, the file's status, and the pages that back its large arrays, if any.

    Writing to the arrays does not change the file. As long as the caller holds the pages, `lending.keep`
    stores these arrays without copying them.

    Raises
    ------
    FileNotFoundError
        If the file is missing.
    Damaged
        If it is truncated or fails a checksum.
    Unpicklable
        If this process cannot unpickle it, for example because a module is missing.
    """
    with open(path, "rb") as file:
        known, pages = os.fstat(file.fileno()), None
        if known.st_size >= LARGE_BUFFER_BYTES:
            with suppress(OSError):  # fall back to reading it
                pages = Pages(file.fileno(), known.st_size, path)
        whole = contents_of(file, known.st_size) if pages is None else pages.buffer
    value = unpack_value(whole, checked=checked)
    _, _, buffer_count, _ = _HEAD.unpack_from(whole)
    return value, known, pages if buffer_count else None


def contents_of(file: io.BufferedReader, size: int) -> Any:
    """Return a file's contents as a private writable buffer, which is a memory map if possible."""
    if size >= LARGE_BUFFER_BYTES:
        with suppress(OSError):  # fall back to reading it
            return map_file(file.fileno(), size)
    data = bytearray(size)
    del data[file.readinto(data) :]
    return data


def seek_pickle(file: IO[bytes]) -> None:
    """Advance from the start of a value's file to its pickle, or to the end if it is truncated.

    Nothing is verified.
    """
    if len(head := file.read(_HEAD.size)) == _HEAD.size:
        file.seek(_HEAD.unpack(head)[2] * _BUFFER.size, os.SEEK_CUR)


def unpack_value(data: Any, *, checked: bool = True) -> Any:
    """Rebuild a value from the contents of its file, which then back its large arrays. Raises like `read_value`."""
    return unpickle(*split_value(data, checked))


def is_whole(path: str) -> bool:
    """Return whether a value's file exists and passes all checksums, without unpickling it."""
    try:
        with open(path, "rb") as file:
            split_value(contents_of(file, os.fstat(file.fileno()).st_size), checked=True)
    except (FileNotFoundError, Damaged):
        return False
    return True


def split_value(data: Any, checked: bool) -> tuple[memoryview, list[memoryview]]:
    """Return the pickle and the buffers in the bytes of a file, or raise `Damaged`."""
    whole = memoryview(data).cast("B")
    if len(whole) < _HEAD.size:
        raise Damaged("it is cut short")
    magic, checksum, count, length = _HEAD.unpack_from(whole)
    if magic not in (_MAGIC, _MAGIC_WITH_BUFFERS):
        raise Damaged("it has no valid header")
    end = _HEAD.size + count * _BUFFER.size + length
    if end > len(whole) or (not count and end != len(whole)):
        raise Damaged("it is cut short")
    body = whole[_HEAD.size : end]
    if zlib.crc32(body) != checksum:
        raise Damaged("its checksum does not match")
    table = list(_BUFFER.iter_unpack(body[: count * _BUFFER.size]))
    return body[count * _BUFFER.size :], list(_buffers(whole, end, table, checked, magic))


def unpickle(pickled: bytes | memoryview, buffers: Sequence[memoryview] = ()) -> Any:
    """Unpickle a value, or raise `Unpicklable` with an explanation of what this process lacks."""
    try:
        if len(pickled) < LARGE_BUFFER_BYTES:
            return stored_names.loads(pickled, buffers)
        with gc_paused():  # for many small containers, the collections would take longer than the unpickling
            return stored_names.loads(pickled, buffers)
    except (Damaged, MemoryError, Unpicklable):
        raise
    except ModuleNotFoundError as error:
        raise Unpicklable(
            f"this process cannot import the module {error.name!r}, which a function or value comes from; start it in the "
            "folder that has the module, or install the module for it",
            culprit=str(error.name),
        ) from error
    except Exception as error:
        raise Unpicklable(
            f"this process cannot rebuild a function or value: {type(error).__name__}: {error}; it needs the same "
            "packages and modules as the process that wrote it",
            culprit=type(error).__name__,
        ) from error


def _buffers(
    whole: memoryview, end: int, table: list[tuple[int, int]], checked: bool, magic: bytes
) -> Iterator[memoryview]:
    for length, checksum in table:
        begin = end + -end % ALIGNED
        end = begin + length
        part = whole[begin:end]
        if part.nbytes != length:
            raise Damaged("it is cut short")
        if checked and (_sum_of_words if magic == _MAGIC else _checksum)(part) != checksum:
            raise Damaged("the checksum of an array does not match")
        yield part


def _checksum(data: memoryview) -> int:
    """Return a CRC of the sums of a large buffer's blocks. A CRC of all its bytes would take four times as long.

    A block whose sum is already 0, such as four times the float 2.0, keeps that sum when it is zeroed. To
    detect this, the checksum also counts the nonzero words from the first such block to the last.
    """
    import numpy as np

    words = np.frombuffer(data, np.uint64, data.nbytes // (8 * _BLOCK_WORDS) * _BLOCK_WORDS)
    blocks = words.reshape(-1, _BLOCK_WORDS)
    sums = np.add.reduce(blocks, axis=1)
    unsure = np.flatnonzero(sums == 0)
    count = int(np.count_nonzero(blocks[unsure[0] : unsure[-1] + 1])) if len(unsure) else 0
    return (count << 32 | zlib.crc32(data[words.nbytes :], zlib.crc32(sums.data))) % (1 << 64)


def _sum_of_words(data: memoryview) -> int:
    """Return the checksum of a buffer in format 1."""
    import numpy as np

    words = np.frombuffer(data, np.uint64, data.nbytes // 8)
    return (int(np.add.reduce(words)) + zlib.crc32(data[words.nbytes :])) % (1 << 64)
