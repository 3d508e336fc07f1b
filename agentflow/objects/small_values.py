"""Small values of attempts: many in one file, because making a file takes longer than most brief tasks.

Law: a value is there for every process as soon as `put` has returned, and is read as it was written or not at all. The
value of an attempt is written once.

Each process appends to a file of its own and begins another when that is full. It holds a lock on the file as long as it
may add to it, so the others know which files they need not look at again. A reader notes where each value lies. To delete
one is to strike out its checksum in its place, which every process sees; a file without values is removed. After bytes
that a power cut has zeroed, a reader searches for the next record by its checksum.
"""

from __future__ import annotations

import errno
import os
import re
import struct
import sys
import threading
import zlib
from contextlib import suppress
from tempfile import mkstemp
from typing import Final

from agentflow._util.forks import free_in_children
from agentflow._util.portable_files import lock, open_descriptor, read_at, try_lock, write_at

__all__ = ["SMALL_BYTES", "SmallValues"]

_LONGEST: Final = 4096

SMALL_BYTES: Final = 0 if sys.platform == "win32" else _LONGEST
"""A longer pickle gets a file of its own. On Windows each does: a file that is open cannot be renamed or removed."""

OPEN_AT_MOST: Final = 32
"""So many files that nobody adds to stay open, those that were read last; there may be thousands."""

_FULL: Final = 1 << 22
_AT_ONCE: Final = 1 << 18

_HEAD: Final = struct.Struct("<4sIQ")
"""Checksum, or zeros once it is deleted; length of the pickle that follows, attempt."""

_LENGTH: Final = re.compile(rb"(?=(?:[^\x00][\x00-\x0f]|\x00[\x01-\x10])\x00\x00)")
"""Finds what may be the length in a head: 1 to `_LONGEST`."""

_STRUCK_OUT: Final = bytes(4)
_NEW: Final = ".new-"


class _File:
    """One of the files."""

    __slots__ = ("descriptor", "end", "is_complete", "is_torn", "left", "path")

    def __init__(self, path: str, descriptor: int = -1) -> None:
        self.path = path
        self.descriptor = descriptor
        """-1 while it is not open."""
        self.end = 0
        """Up to where it was read, or written."""
        self.left = 0
        """How many values it holds."""
        self.is_complete = False
        """Whether nobody adds to it any more."""
        self.is_torn = False
        """Whether `end` lies in damaged bytes, so that the next record must be searched for."""

    def open(self) -> int:
        """Return its descriptor."""
        if self.descriptor < 0:
            self.descriptor = open_descriptor(self.path, os.O_RDWR)
        return self.descriptor

    def close(self) -> None:
        """Keep it open no more."""
        descriptor, self.descriptor = self.descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)

    def __del__(self) -> None:
        with suppress(OSError):
            self.close()


class SmallValues:
    """The small values in a folder, which several processes use at once; any thread may call it.

    Parameters
    ----------
    folder : str
        Where; it is made with the first value.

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
        self._mine: _File | None = None
        self._files: dict[str, _File] = {}
        self._recent: dict[_File, None] = {}
        """Those that are open though nobody adds to them, the one that was read last at the end."""
        self._places: dict[int, tuple[_File, int, int]] = {}
        """Where the value of an attempt lies: its file, the position there, and its length."""

    def put(self, attempt: int, pickled: bytes) -> int:
        """Write the value of an attempt; return how many bytes that took."""
        record = _HEAD.pack(_checksum(attempt, pickled), len(pickled), attempt) + pickled
        with self._lock:
            mine = self._mine
            if mine is None or not os.fstat(mine.descriptor).st_nlink:  # nobody finds a deleted file
                mine = self._begin()
            written = os.write(mine.descriptor, record)
            mine.end += written
            if written < len(record) or mine.end >= _FULL:
                self._mine = None
        if written < len(record):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), self._folder)
        return written

    def get(self, attempt: int) -> bytes | None:
        """Return the value of an attempt; None if it is not here as it was written."""
        with self._lock:
            place = self._find(attempt)
            if place is None:
                return None
            file, at, length = place
            try:
                record = read_at(self._opened(file), _HEAD.size + length, at)
            except FileNotFoundError:  # somebody has deleted all that was in it
                return None
        pickled = record[_HEAD.size :]
        return pickled if record.startswith(_checksum(attempt, pickled)) else None

    def delete(self, attempt: int) -> bool:
        """Remove the value of an attempt; return whether there was one."""
        with self._lock:
            place = self._find(attempt)
            if place is None:
                return False
            del self._places[attempt]
            file, at, _ = place
            file.left -= 1
            try:
                descriptor = self._opened(file)
            except FileNotFoundError:
                return False
            was_there = read_at(descriptor, len(_STRUCK_OUT), at) != _STRUCK_OUT
            write_at(descriptor, _STRUCK_OUT, at)
            if file.is_complete and not file.left:
                self._drop_empty()
        return was_there

    def sizes(self) -> list[int]:
        """Return the lengths of all values, whoever wrote or deleted them."""
        now = SmallValues(self._folder)
        now._look()
        return [length for _, _, length in now._places.values()]

    # --- how ----------------------------------------------------------------------------------------------

    def _begin(self) -> _File:
        """Begin a file, which gets its name once its lock is held."""
        with suppress(FileExistsError):
            os.mkdir(self._folder, 0o700)  # not its parents: the store may be on a disk that is not mounted
        descriptor, path = mkstemp(prefix=_NEW, dir=self._folder)
        mine = _File(os.path.join(self._folder, os.path.basename(path).removeprefix(_NEW)), descriptor)
        lock(descriptor)
        os.rename(path, mine.path)
        self._mine = mine  # not before: without its name nobody finds what is in it
        return mine

    def _opened(self, file: _File) -> int:
        """Return the descriptor of a file, and close another one if too many are open."""
        descriptor = file.open()
        if file.is_complete:
            self._recent.pop(file, None)
            self._recent[file] = None
            if len(self._recent) > OPEN_AT_MOST:
                oldest = next(iter(self._recent))
                del self._recent[oldest]
                oldest.close()
        return descriptor

    def _find(self, attempt: int) -> tuple[_File, int, int] | None:
        if attempt not in self._places:
            self._look()
        return self._places.get(attempt)

    def _look(self) -> None:
        """Note what was added since the last look."""
        try:
            names = {name for name in os.listdir(self._folder) if not name.startswith(_NEW)}
        except FileNotFoundError:
            return
        gone = {self._files.pop(name) for name in self._files.keys() - names}
        if gone:
            self._recent = {file: None for file in self._recent if file not in gone}
            self._places = {each: place for each, place in self._places.items() if place[0] not in gone}
        for name in names - self._files.keys():
            self._files[name] = _File(os.path.join(self._folder, name))
        for file in self._files.values():
            if not file.is_complete:
                with suppress(FileNotFoundError):
                    self._read_on(file)
        self._drop_empty()

    def _read_on(self, file: _File) -> None:
        """Note where the values lie that were added to a file."""
        places, size, descriptor = self._places, _HEAD.size, file.open()
        while True:
            # Nobody adds to a file whose lock is free. Asked first: what is added later is then seen later.
            file.is_complete = try_lock(descriptor, shared=True)
            data = read_at(descriptor, _AT_ONCE, file.end)
            at, end = 0, len(data) - size
            while at <= end:
                checksum, length, attempt = _HEAD.unpack_from(data, at)
                if file.is_torn or not 0 < length <= _LONGEST:
                    found = _next_record(data, at)
                    file.is_torn = found is None
                    if found is None:
                        at = max(at, end - _LONGEST)  # a record may begin there and end after `data`
                        break
                    at = found
                    continue
                if at + length > end:
                    break
                if checksum != _STRUCK_OUT:
                    places[attempt] = file, file.end + at, length
                    file.left += 1
                at += size + length
            file.end += at
            if not at:
                self._opened(file)
                return

    def _drop_empty(self) -> None:
        """Remove the files that hold no value and get none."""
        for name in [name for name, file in self._files.items() if file.is_complete and file.left <= 0]:
            with suppress(FileNotFoundError):
                os.unlink(os.path.join(self._folder, name))
            self._recent.pop(self._files.pop(name), None)


def _next_record(data: bytes, start: int) -> int | None:
    """Return where the first whole record with a right checksum begins, from `start` on."""
    for match in _LENGTH.finditer(data, start + len(_STRUCK_OUT)):
        at = match.start() - len(_STRUCK_OUT)
        body = at + _HEAD.size
        if body <= len(data):
            checksum, length, attempt = _HEAD.unpack_from(data, at)
            if body + length <= len(data) and checksum == _checksum(attempt, data[body : body + length]):
                return at
    return None


def _checksum(attempt: int, pickled: bytes) -> bytes:
    return (zlib.crc32(pickled, attempt & 0xFFFFFFFF) or 1).to_bytes(4, "little")
