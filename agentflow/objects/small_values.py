"""Stores many small results in one file, because creating a file takes longer than running most short tasks.

A value is visible to every process as soon as `put` returns, and is read either intact or not at all. The
result of an attempt is written only once.

Each process appends records to its own file, and starts another when that is full. It holds a lock on the
file for as long as it may append, so readers know which files they need not scan again. Each reader keeps an
index of the records. A value is deleted by zeroing its checksum in place, and a file is removed when it has
no values left. If a power failure has zeroed part of a file, a reader finds the next record by searching for
a valid checksum.

A few long-lived values would keep a whole file, and its part of every reader's index. So the process that deletes most
of a file moves the rest to a file of moved values. They are synced there before the old file is removed, and move only once.
"""

from __future__ import annotations

import errno
import os
import re
import struct
import sys
import threading
import zlib
from collections.abc import Sequence
from contextlib import suppress
from tempfile import mkstemp
from typing import Final

from agentflow._util.system.forks import free_in_children
from agentflow._util.system.portable_files import (
    lock,
    open_descriptor,
    read_at,
    sync_file,
    sync_folder,
    try_lock,
    write_at,
)

_MAX_PICKLE_BYTES: Final = 4096

SMALL_BYTES: Final = 0 if sys.platform == "win32" else _MAX_PICKLE_BYTES
"""The size limit for a pickle in a shared file. It is zero on Windows, which cannot rename or remove an open file."""

MAX_OPEN_FILES: Final = 32
"""The number of complete files that are kept open, the most recently read. There may be thousands in all."""

_FILE_BYTES: Final = 1 << 22
_FILE_RECORDS: Final = 1 << 13
"""A file is full at either limit. Readers index its records, even deleted ones, until the whole file is removed."""

_CHUNK_BYTES: Final = 1 << 18

_HEAD: Final = struct.Struct("<4sIQ")
"""A record's header: the checksum (zero once deleted), the length of the pickle that follows, and the attempt."""

_LENGTH: Final = re.compile(rb"(?=(?:[^\x00][\x00-\x0f]|\x00[\x01-\x10])\x00\x00)")
"""Matches bytes that could be the length field of a header: 1 to `_MAX_PICKLE_BYTES`."""

_DELETED: Final = bytes(4)
_NEW: Final = ".new-"
_MOVED: Final = ".moved"

_SPARSE: Final = 16
"""The values of a file are moved when only one in this many is left."""


class _File:
    """One file of records."""

    __slots__ = ("count", "descriptor", "end", "is_complete", "is_torn", "left", "path")

    def __init__(self, path: str, descriptor: int = -1) -> None:
        self.path = path
        self.descriptor = descriptor
        """The descriptor, or -1 while the file is closed."""
        self.end = 0
        """The offset up to which the file has been scanned or written."""
        self.count = 0
        """The number of records that have been scanned, deleted or not."""
        self.left = 0
        """The number of values that have not been deleted."""
        self.is_complete = False
        """Whether the writer has finished with the file."""
        self.is_torn = False
        """Whether `end` is inside damaged bytes, so that the next record must be searched for."""

    @property
    def is_full(self) -> bool:
        """Whether its writer must start another file."""
        return self.end >= _FILE_BYTES or self.left >= _FILE_RECORDS

    def open(self) -> int:
        """Open the file if necessary, and return its descriptor."""
        if self.descriptor < 0:
            self.descriptor = open_descriptor(self.path, os.O_RDWR)
        return self.descriptor

    def close(self) -> None:
        descriptor, self.descriptor = self.descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)

    def __del__(self) -> None:
        with suppress(OSError):
            self.close()


class SmallValues:
    """The small results in a folder. It is safe to use from several threads and processes.

    Parameters
    ----------
    folder : str
        The folder. It is created when the first value is written.

    Examples
    --------
    >>> from tempfile import TemporaryDirectory
    >>> folder = TemporaryDirectory()
    >>> mine, yours = SmallValues(folder.name), SmallValues(folder.name)
    >>> _ = mine.put(7, b"seven")
    >>> yours.get(7), yours.delete(7), mine.get(7)
    (b'seven', True, None)
    >>> folder.cleanup()
    """

    def __init__(self, folder: str) -> None:
        self._folder = folder
        self._lock = free_in_children(threading.Lock())
        self._writing: _File | None = None
        self._moving_to: _File | None = None
        self._files: dict[str, _File] = {}
        self._recent: dict[_File, None] = {}
        """The complete files that are open, least recently read first."""
        self._index: dict[int, tuple[_File, int, int]] = {}
        """For each attempt, the file, offset and length of its record."""

    def put(self, attempt: int, pickled: bytes) -> int:
        """Append the result of an attempt, and return the number of bytes written."""
        return self.put_all([attempt], [pickled])[0]

    def put_all(self, attempts: Sequence[int], pickles: Sequence[bytes]) -> list[int]:
        """Append the results of attempts in one write, and return the number of bytes that each takes."""
        records = [
            _HEAD.pack(_checksum(attempt, pickled), len(pickled), attempt) + pickled
            for attempt, pickled in zip(attempts, pickles, strict=True)
        ]
        data = b"".join(records)
        with self._lock:
            mine = self._writing
            if mine is None or not os.fstat(mine.descriptor).st_nlink:  # readers cannot see a deleted file
                mine = self._writing = self._begin()
            written = os.write(mine.descriptor, data)
            mine.end += written
            mine.left += len(records)
            if written < len(data) or mine.is_full:
                self._writing = None
        if written < len(data):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), self._folder)
        return list(map(len, records))

    def get(self, attempt: int) -> bytes | None:
        """Return the result of an attempt, or None if it is missing or damaged."""
        with self._lock:
            place = self._find(attempt)
            if place is None:
                return None
            file, at, length = place
            record = read_at(file.descriptor, _HEAD.size + length, at)
        pickled = record[_HEAD.size :]
        return pickled if record.startswith(_checksum(attempt, pickled)) else None

    def get_all(self, attempts: Sequence[int]) -> list[bytes | None]:
        """Return the results of attempts, reading neighbours together. For a None, `get` may still find a moved one."""
        found: list[bytes | None] = [None] * len(attempts)
        source, start, data = None, 0, b""
        with self._lock:
            self._scan()
            for row, attempt in enumerate(attempts):
                if (place := self._index.get(attempt)) is None:
                    continue
                file, at, length = place
                end = at + _HEAD.size + length
                if file is not source or at < start or end > start + len(data):
                    try:
                        source, start, data = file, at, read_at(self._opened(file), 2 * _MAX_PICKLE_BYTES, at)
                    except FileNotFoundError:  # another process has deleted or moved the file's last values
                        continue
                pickled = data[end - length - start : end - start]
                if data.startswith(_checksum(attempt, pickled), at - start):
                    found[row] = pickled
        return found

    def delete(self, attempt: int) -> bool:
        """Remove the result of an attempt, and return whether it existed."""
        with self._lock:
            place = self._find(attempt)
            if place is not None and not os.fstat(place[0].descriptor).st_nlink:
                self._scan()  # the value may have been moved, and its copy must be deleted
                place = self._find(attempt)
            if place is None:
                return False
            del self._index[attempt]
            file, at, _ = place
            file.left -= 1
            was_there = read_at(file.descriptor, len(_DELETED), at) != _DELETED
            write_at(file.descriptor, _DELETED, at)
            if file.is_complete and not file.left:
                self._drop_empty()
            elif file.is_complete and file.left * _SPARSE <= file.count and not file.path.endswith(_MOVED):
                self._move_values(file)
        return was_there

    def sizes(self) -> list[int]:
        """Return the sizes of all values. It rescans the folder, to account for deletions by other processes."""
        now = SmallValues(self._folder)
        now._scan()
        return [length for _, _, length in now._index.values()]

    def _move_values(self, file: _File) -> None:
        """Copy the remaining values of a complete file, and remove it."""
        file.count = 0  # so that a move that fails is not tried again at every deletion
        target, self._moving_to = self._moving_to, None
        try:
            # Scanned afresh, since other processes may have deleted values too.
            now = SmallValues(self._folder)
            now._scan_file(_File(file.path))
            data = read_at(file.descriptor, file.end, 0)
            data = b"".join([data[at : at + _HEAD.size + length] for _, at, length in now._index.values()])
            if target is None or not os.fstat(target.descriptor).st_nlink:
                target = self._begin(_MOVED)
                sync_folder(self._folder)
            if os.write(target.descriptor, data) < len(data):
                return
            sync_file(target.descriptor)
            os.unlink(file.path)
        except OSError:
            return  # deleting must work on a full disk, and the values are still where they were
        target.end += len(data)
        target.left += len(now._index)
        if not target.is_full:
            self._moving_to = target

    def _begin(self, suffix: str = "") -> _File:
        """Start a new file. It is locked before it gets its final name, so that no reader takes it for complete."""
        with suppress(FileExistsError):
            os.mkdir(self._folder, 0o700)  # not its parents: the store may be on a disk that is not mounted
        descriptor, path = mkstemp(suffix, prefix=_NEW, dir=self._folder)
        mine = _File(os.path.join(self._folder, os.path.basename(path).removeprefix(_NEW)), descriptor)
        lock(descriptor)
        os.rename(path, mine.path)
        return mine

    def _opened(self, file: _File) -> int:
        """Return the descriptor of a file, and close another one if too many are open."""
        descriptor = file.open()
        if file.is_complete:
            self._recent.pop(file, None)
            self._recent[file] = None
            if len(self._recent) > MAX_OPEN_FILES:
                oldest = next(iter(self._recent))
                del self._recent[oldest]
                oldest.close()
        return descriptor

    def _find(self, attempt: int) -> tuple[_File, int, int] | None:
        """Return the place of a record, in a file that is open."""
        if attempt not in self._index:
            self._scan()
        while (place := self._index.get(attempt)) is not None:
            try:
                self._opened(place[0])
            except FileNotFoundError:  # another process has deleted or moved the file's last values
                del self._index[attempt]
                self._scan()
            else:
                break
        return place

    def _scan(self, *, may_repeat: bool = True) -> None:
        """Index the records that were added since the last scan."""
        try:
            names = {name for name in os.listdir(self._folder) if not name.startswith(_NEW)}
        except FileNotFoundError:
            return
        gone = {self._files.pop(name) for name in self._files.keys() - names}
        if gone:
            self._recent = {file: None for file in self._recent if file not in gone}
            self._index = {each: place for each, place in self._index.items() if place[0] not in gone}
        for name in names - self._files.keys():
            self._files[name] = _File(os.path.join(self._folder, name))
        has_missed = False
        for file in self._files.values():
            if not file.is_complete:
                try:
                    self._scan_file(file)
                except FileNotFoundError:
                    has_missed = True
        self._drop_empty()
        if has_missed and may_repeat:  # its values may have moved since the folder was listed
            self._scan(may_repeat=False)

    def _scan_file(self, file: _File) -> None:
        """Index the records that were appended to one file."""
        index, size, descriptor = self._index, _HEAD.size, file.open()
        while True:
            # A file whose lock is free is complete. Check this before reading, or records appended in between
            # would be missed.
            file.is_complete = try_lock(descriptor, shared=True)
            data = read_at(descriptor, _CHUNK_BYTES, file.end)
            at, end = 0, len(data) - size
            while at <= end:
                checksum, length, attempt = _HEAD.unpack_from(data, at)
                if file.is_torn or not 0 < length <= _MAX_PICKLE_BYTES:
                    found = _next_record(data, at)
                    file.is_torn = found is None
                    if found is None:
                        at = max(at, end - _MAX_PICKLE_BYTES)  # a record may begin there and end after `data`
                        break
                    at = found
                    continue
                if at + length > end:
                    break
                if checksum != _DELETED:
                    # During a move both records exist, and only the moved one will stay.
                    if attempt not in index or not index[attempt][0].path.endswith(_MOVED):
                        index[attempt] = file, file.end + at, length
                    file.left += 1
                file.count += 1
                at += size + length
            file.end += at
            if not at:
                self._opened(file)
                return

    def _drop_empty(self) -> None:
        """Remove the complete files that have no values left."""
        for name in [name for name, file in self._files.items() if file.is_complete and file.left <= 0]:
            with suppress(FileNotFoundError):
                os.unlink(os.path.join(self._folder, name))
            self._recent.pop(self._files.pop(name), None)


def _next_record(data: bytes, start: int) -> int | None:
    """Return the offset of the first complete record with a valid checksum at or after `start`, or None."""
    for match in _LENGTH.finditer(data, start + len(_DELETED)):
        at = match.start() - len(_DELETED)
        body = at + _HEAD.size
        if body <= len(data):
            checksum, length, attempt = _HEAD.unpack_from(data, at)
            if body + length <= len(data) and checksum == _checksum(attempt, data[body : body + length]):
                return at
    return None


def _checksum(attempt: int, pickled: bytes) -> bytes:
    return (zlib.crc32(pickled, attempt & 0xFFFFFFFF) or 1).to_bytes(4, "little")
