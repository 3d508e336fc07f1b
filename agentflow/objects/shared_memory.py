"""Memory that many readers share until they write to it: large arrays are lent without a copy.

Law: no reader sees what another writes, and writing costs only the memory pages that it touches. The operating system
provides this: the bytes lie in a file, and each reader maps it privately.

The files are ordinary temporary files, not `/dev/shm` or `memfd_create`: those are small or missing on many machines, and
the operating system cannot page them out without swap. On Windows a mapped file cannot be deleted, so nothing is mapped
there and readers get copies.
"""

from __future__ import annotations

import ctypes
import functools
import mmap
import os
import sys
import tempfile
import weakref
from typing import Any, Final

from agentflow._util.portable_files import write_at
from agentflow.objects.scratch import temporary_root

MIN_CAPACITY: Final = 1 << 24
"""The size of a value's first file. It is sparse, so unused room costs nothing."""

ALIGNED: Final = 64
"""Arrays begin at a multiple of so many bytes."""

MAX_OPEN_FILES: Final = 64
"""So many files stay open to be mapped again; up to as many more if they are large."""

_AT_ONCE: Final = 1 << 30
"""macOS refuses a write of 2 GiB or more."""

_open: weakref.WeakSet[Pages] = weakref.WeakSet()


def can_map() -> bool:
    """Whether files are mapped on this platform."""
    return sys.platform not in ("win32", "emscripten")


def map_file(descriptor: int, size: int, *, shared: bool = False) -> Any:
    """Map the first `size` bytes of a file and return them as a writable buffer; it needs no open file afterwards.

    Writes go to the file only if the map is `shared`. `mmap.mmap` is not used because it keeps a descriptor open before
    Python 3.13, and a task may take more values than a process may open files.

    Raises
    ------
    OSError
        If the file cannot be mapped: the caller then reads or copies.
    """
    if sys.platform == "win32" or not can_map():  # type checkers understand only the first
        raise OSError(f"files are not mapped on {sys.platform}")
    libc = _libc()
    flags = mmap.MAP_SHARED if shared else mmap.MAP_PRIVATE
    address = libc.mmap(None, size, mmap.PROT_READ | mmap.PROT_WRITE, flags, descriptor, 0)
    if address == ctypes.c_void_p(-1).value:
        raise OSError(number := ctypes.get_errno(), os.strerror(number))
    buffer = (ctypes.c_ubyte * size).from_address(address)
    # Not at exit: other threads may still read it then.
    weakref.finalize(buffer, libc.munmap, address, size).atexit = False
    return buffer


@functools.cache
def _libc() -> ctypes.CDLL:
    libc = ctypes.CDLL(None, use_errno=True)
    number, pointer, size = ctypes.c_int, ctypes.c_void_p, ctypes.c_size_t
    libc.mmap.argtypes = (pointer, size, number, number, number, ctypes.c_long)
    libc.mmap.restype = pointer
    libc.munmap.argtypes = (pointer, size)
    return libc


def pages_of(buffer: Any) -> Pages | None:
    """Return the `Pages` whose `buffer` this is, if they are still in use."""
    reference = getattr(buffer, "pages", None) if isinstance(buffer, ctypes.Array) else None
    return None if reference is None else reference()


class Pages:
    """A file that holds arrays, and a map of it to which nobody writes any more once an array is in place.

    Parameters
    ----------
    descriptor : int
        The file. It is held open, or opened again by its path if too many are open already.
    capacity : int
        Its size in bytes.
    path : str
        Its name; empty for a file that has none, to which arrays are still to be added.

    Attributes
    ----------
    owner : object
        Whatever must stay alive for the file to keep its name.

    Raises
    ------
    OSError
        If it cannot be mapped, or too many files without a name are open: the caller then copies.

    Examples
    --------
    >>> pages = Pages.temporary(100)
    >>> at = pages.add(memoryview(b"first"))
    >>> mine, yours = pages.private(), pages.private()
    >>> mine[at : at + 5] = b"other"
    >>> bytes(yours[at : at + 5])
    b'first'
    """

    def __init__(self, descriptor: int, capacity: int, path: str = "") -> None:
        is_held = len(_open) <= MAX_OPEN_FILES + min(capacity >> 20, MAX_OPEN_FILES)
        if not (is_held or path):
            raise OSError("too many files are open to lend another value without a copy")
        self.buffer = map_file(descriptor, capacity, shared=not path)
        self.buffer.pages = weakref.ref(self)
        self.address = ctypes.addressof(self.buffer)
        self.capacity = capacity
        self.owner: object = None
        self._end = capacity if path else 0
        self._path, self._version = path, version_of(os.fstat(descriptor))
        self._descriptor = os.dup(descriptor) if is_held else -1
        if is_held:
            weakref.finalize(self, os.close, self._descriptor).atexit = False
            _open.add(self)

    @classmethod
    def temporary(cls, capacity: int) -> Pages:
        """Make empty pages in a file without a name, which goes with its last map, even if the process is killed."""
        if not can_map():
            raise OSError(f"files are not mapped on {sys.platform}")
        with tempfile.TemporaryFile(buffering=0, dir=temporary_root()) as file:
            file.truncate(capacity)
            return cls(file.fileno(), capacity)

    def has_room(self, size: int) -> bool:
        """Whether so many bytes can be added."""
        return self._end + size <= self.capacity

    def add(self, data: memoryview) -> int:
        """Append bytes, for which there is room; return where they begin.

        They are written to the file and not to the map: on a full disk that is an `OSError`, and not the end of the process.
        """
        begin, written = self._end, 0
        while written < len(data):
            written += write_at(self._descriptor, data[written : written + _AT_ONCE], begin + written)
        self._end = begin + -(-len(data) // ALIGNED) * ALIGNED
        return begin

    def private(self) -> Any:
        """Map everything once more, for a reader who may write into it; raise `OSError` if that is not possible."""
        if self._descriptor >= 0:
            return map_file(self._descriptor, min(self._end, self.capacity) or 1)
        with open(self._path, "rb", buffering=0) as file:
            if version_of(os.fstat(file.fileno())) != self._version:
                raise OSError(f"{self._path} was replaced")
            return map_file(file.fileno(), self.capacity)


def version_of(file: os.stat_result) -> tuple[int, int, int]:
    """Return what distinguishes a file from one that has replaced it."""
    return file.st_ino, file.st_mtime_ns, file.st_size
