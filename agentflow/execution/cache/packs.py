"""A pack: a file with the records of many entries.

It is a head, a table with a row for each record, the time of each record's last use, and the records. The head has the
checksum of the table. A record has its own, so a reader that knows its row reads nothing else.

Invariant: no record is added to a pack, moved or changed. Only two things are written in place, and neither needs a
lock. A time of use only orders eviction, so it has no checksum. An erased record is overwritten with zeros, and from
then on fails its checksum like any damaged one.
"""

from __future__ import annotations

import itertools
import os
import struct
import time
import zlib
from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple, Self

import msgspec

from agentflow._util.system.portable_files import read_at, write_at
from agentflow.execution.cache.entry_files import Entry
from agentflow.execution.cache.private_files import open_private
from agentflow.objects.value_files import Damaged

_HEAD: Final = struct.Struct("<8sII")
"""The magic bytes, the checksum of the table, and the number of records."""

_ROW: Final = struct.Struct("<IIQQQ")
_COLUMNS: Final = [("prefix", "<u4"), ("length", "<u4"), ("start", "<u8"), ("id", "<u8"), ("file", "<u8")]
_USE: Final = struct.Struct("<Q")
"""Nanoseconds since the epoch; 0 for an erased record."""

_MAGIC: Final = b"afpack01"
_CHECKSUM_BYTES: Final = 4
_ROW_AND_USE_BYTES: Final = _ROW.size + _USE.size

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[Entry, bytes | None]).decode


def prefix_of(key: bytes) -> int:
    """Return the part of a key by which its record is looked up. Other keys may have the same."""
    return int.from_bytes(key[:4])


class Record(msgspec.Struct, frozen=True, gc=False):
    """An entry as a pack holds it.

    Attributes
    ----------
    prefix : int
        The `prefix_of` its key.
    id : int
        Identifies this write of the entry. A copy in another pack has the same.
    file_size : int
        The size of the file that holds the value; 0 if the record does.
    used : int
        The time of its last use, in nanoseconds since the epoch.
    data : bytes
        A checksum, and the entry with its packed value as MessagePack.
    """

    prefix: int
    id: int
    file_size: int
    used: int
    data: bytes

    @classmethod
    def of(cls, entry: Entry, packed: bytes | None, *, record_id: int, file_size: int, used: int) -> Self:
        """Return the record of an entry."""
        body = _encode((entry, packed))
        return cls(prefix_of(entry.key), record_id, file_size, used, _checksum(body) + body)

    @property
    def size(self) -> int:
        """The bytes that the entry takes on disk."""
        return _ROW_AND_USE_BYTES + len(self.data) + self.file_size

    def decode(self) -> tuple[Entry, bytes | None] | None:
        """Return the entry and its packed value; None if a later release wrote an entry that this one cannot read."""
        try:
            return _decode(self.data[_CHECKSUM_BYTES:])
        except msgspec.DecodeError:
            return None


def pack_file(records: Sequence[Record]) -> bytes:
    """Return the contents of a pack."""
    first = _HEAD.size + len(records) * _ROW_AND_USE_BYTES
    starts = itertools.accumulate([len(record.data) for record in records], initial=first)
    rows = [
        _ROW.pack(record.prefix, len(record.data), start, record.id, record.file_size)
        for record, start in zip(records, starts, strict=False)
    ]
    table = b"".join(rows)
    uses = [_USE.pack(record.used) for record in records]
    head = _HEAD.pack(_MAGIC, zlib.crc32(table), len(records))
    return b"".join([head, table, *uses, *[record.data for record in records]])


class PackTable(NamedTuple):
    """The fields of a pack's records as NumPy arrays, including the erased ones, whose `used` is 0."""

    prefix: Any
    id: Any
    file_size: Any
    used: Any
    size: Any


class Pack:
    """An open pack, as a context manager. The thread that opened it owns it.

    Raises
    ------
    FileNotFoundError
        If it was merged into another, or deleted.
    Damaged
        If it has no valid head, or others can have written it.
    """

    def __init__(self, path: str) -> None:
        try:
            self._descriptor, status = open_private(path, os.O_RDWR)
        except (OSError, Damaged):  # a folder that cannot be written still serves its results
            self._descriptor, status = open_private(path)
        try:
            head = read_at(self._descriptor, _HEAD.size, 0).ljust(_HEAD.size)
            magic, self._checksum, self.count = _HEAD.unpack(head)
            if magic != _MAGIC or _HEAD.size + self.count * _ROW_AND_USE_BYTES > status.st_size:
                raise Damaged("it has no valid header")
        except BaseException:
            os.close(self._descriptor)
            raise
        self.path, self.size = path, status.st_size
        self._uses_at = _HEAD.size + self.count * _ROW.size

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self._descriptor)

    def table(self) -> PackTable:
        """Return the table, or raise `Damaged`."""
        import numpy as np

        data = self._read(_HEAD.size, self.count * _ROW_AND_USE_BYTES)
        rows = np.frombuffer(data, _COLUMNS, self.count)
        if zlib.crc32(memoryview(data)[: rows.nbytes]) != self._checksum:
            raise Damaged("its checksum does not match")
        # A damaged time must not keep an entry for ever.
        used = np.frombuffer(data, "<u8", self.count, rows.nbytes).clip(max=time.time_ns())
        size = rows["file"] + rows["length"] + _ROW_AND_USE_BYTES
        return PackTable(rows["prefix"], rows["id"], rows["file"], used, size)

    def records(self, rows: Sequence[int]) -> dict[int, Record]:
        """Return the intact records in some rows, which are in ascending order, or raise `Damaged`."""
        found, now = {}, time.time_ns()
        for span in _spans(rows):
            fields = self._rows(span)
            uses = _USE.iter_unpack(self._read(self._uses_at + span.start * _USE.size, len(span) * _USE.size))
            first, (_, last_length, last, _, _) = fields[0][2], fields[-1]
            # The first records of a file that was cut short are still intact.
            end = min(last + last_length, self.size)
            data = self._read(first, end - first) if first < end else b""
            for row, row_fields, (used,) in zip(span, fields, uses, strict=True):
                prefix, length, start, record_id, file_size = row_fields
                own = data[start - first : start - first + length]
                if _checksum(own[_CHECKSUM_BYTES:]) == own[:_CHECKSUM_BYTES] and len(own) > _CHECKSUM_BYTES:
                    found[row] = Record(prefix, record_id, file_size, min(used, now), own)
        return found

    def set_used(self, rows: Sequence[int], used: int) -> None:
        """Write the time of use of some rows, which are in ascending order."""
        for span in _spans(rows):
            self._write(self._uses_at + span.start * _USE.size, _USE.pack(used) * len(span))

    def erase(self, rows: Sequence[int]) -> None:
        """Overwrite some of the rows that `records` has returned."""
        for span in _spans(rows):
            fields = self._rows(span)
            self._write(fields[0][2], bytes(sum(row[1] for row in fields)))
        self.set_used(rows, 0)

    def _rows(self, span: range) -> list[tuple[int, int, int, int, int]]:
        if span.stop > self.count:
            raise Damaged("it has lost rows")
        return list(_ROW.iter_unpack(self._read(_HEAD.size + span.start * _ROW.size, len(span) * _ROW.size)))

    def _read(self, start: int, length: int) -> bytes:
        data = read_at(self._descriptor, length, start)
        if len(data) < length:
            raise Damaged("it is cut short")
        return data

    def _write(self, start: int, data: bytes) -> None:
        if write_at(self._descriptor, data, start) < len(data):
            raise OSError(f"{self.path} was written only in part")


def _checksum(body: bytes) -> bytes:
    return zlib.crc32(body).to_bytes(_CHECKSUM_BYTES)


def _spans(rows: Sequence[int]) -> Iterator[range]:
    """Yield the runs of consecutive numbers.

    Examples
    --------
    >>> list(_spans([1, 2, 3, 7]))
    [range(1, 4), range(7, 8)]
    """
    first = 0
    for at in range(1, len(rows) + 1):
        if at == len(rows) or rows[at] != rows[at - 1] + 1:
            yield range(rows[first], rows[at - 1] + 1)
            first = at
