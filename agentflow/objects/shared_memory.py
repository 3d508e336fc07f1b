"""Copy-on-write memory, for lending large arrays without copying them.

The bytes are in a file, which each reader maps privately. No reader sees another's writes, and a write costs
only the memory pages that it touches.

These are ordinary temporary files. `/dev/shm` and `memfd_create` are small or missing on many machines, and
cannot be paged out without swap. Windows cannot delete a mapped file, so there nothing is mapped and readers
get copies.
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

from agentflow._util.system.portable_files import write_at
from agentflow.objects.scratch import temporary_root

MIN_CAPACITY: Final = 1 << 24
"""The size of a value's first file. It is sparse, so unused room costs nothing."""

ALIGNED: Final = 64
"""The alignment of arrays in a file, in bytes."""

MANY_READERS: Final = 4
"""Writing an array to a file costs about as much as this many copies, so it pays for more readers than that."""

MAX_OPEN_FILES: Final = 64
"""The number of files that are kept open for mapping again. Large files may use up to twice this limit."""

_CHUNK_BYTES: Final = 1 << 30
"""The size of the largest single write; macOS rejects one of 2 GiB or more."""

_open: weakref.WeakSet[Pages] = weakref.WeakSet()


def can_map() -> bool:
    """Return whether files are mapped on this platform."""
    return sys.platform not in ("win32", "emscripten")


def map_file(descriptor: int, size: int, *, shared: bool = False) -> Any:
    """Map the first `size` bytes of a file as a writable buffer. The file may be closed afterwards.

    Writes reach the file only if the map is `shared`. This avoids `mmap.mmap`, which keeps a descriptor open
    before Python 3.13: a task may have more inputs than a process may have open files.

    Raises
    ------
    OSError
        If the file cannot be mapped: the caller then reads or copies.
    """
    if sys.platform == "win32" or not can_map():  # type checkers understand only the first condition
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
    """Return the `Pages` that own this buffer, or None if there are none or they have been freed."""
    reference = getattr(buffer, "pages", None) if isinstance(buffer, ctypes.Array) else None
    return None if reference is None else reference()


class Pages:
    """A file that holds arrays, with a master map. An array is never modified once it has been added.

    Parameters
    ----------
    descriptor : int
        The open file. It is kept open, or reopened by `path` if too many files are open already.
    capacity : int
        The file's size in bytes.
    path : str
        The file's name; empty for an anonymous file, to which arrays can be added.

    Attributes
    ----------
    owner : object
        An object to keep alive, because the file is deleted with it.

    Raises
    ------
    OSError
        If the file cannot be mapped, or too many anonymous files are open. The caller should copy instead.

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
        """Create empty pages in an anonymous file, which is freed with its last map even if the process is killed."""
        if not can_map():
            raise OSError(f"files are not mapped on {sys.platform}")
        with tempfile.TemporaryFile(buffering=0, dir=temporary_root()) as file:
            file.truncate(capacity)
            return cls(file.fileno(), capacity)

    def has_room(self, size: int) -> bool:
        """Return whether `size` more bytes fit."""
        return self._end + size <= self.capacity

    def add(self, data: memoryview) -> int:
        """Append bytes, which must fit, and return their offset.

        They are written to the file and not through the map, so a full disk raises `OSError` instead of
        killing the process.
        """
        begin, written = self._end, 0
        while written < len(data):
            written += write_at(self._descriptor, data[written : written + _CHUNK_BYTES], begin + written)
        self._end = begin + -(-len(data) // ALIGNED) * ALIGNED
        return begin

    def private(self) -> Any:
        """Return a new copy-on-write map of the contents, or raise `OSError`."""
        if self._descriptor >= 0:
            return map_file(self._descriptor, min(self._end, self.capacity) or 1)
        with open(self._path, "rb", buffering=0) as file:
            if version_of(os.fstat(file.fileno())) != self._version:
                raise OSError(f"{self._path} was replaced")
            return map_file(file.fileno(), self.capacity)


def version_of(file: os.stat_result) -> tuple[int, int, int]:
    """Return a tuple that changes when a file is replaced."""
    return file.st_ino, file.st_mtime_ns, file.st_size
