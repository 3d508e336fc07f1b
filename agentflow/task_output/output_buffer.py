"""Fixed-size buffers through which a running attempt publishes its output and progress.

The task writes to memory and never waits for a reader, so a flood of output costs nobody else anything. In a
process other than the reader's, the memory is a mapped file. The text is then readable at once, even if the
task holds the GIL, and it survives the death of the process.

A buffer has a header, the first bytes of the output, and a ring with the last bytes. It has one writer and
needs no lock: the writer advances `RESERVED` before it overwrites a part of the ring and `WRITTEN` afterwards,
and `read_buffer` discards what may have changed while it was copied.
"""

from __future__ import annotations

import contextlib
import functools
import math
import os
import struct
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from agentflow._util.system.forks import in_children

if TYPE_CHECKING:
    import mmap

Memory: TypeAlias = "bytearray | mmap.mmap"

HEADER: Final = struct.Struct("=qqqqdd")
ATTEMPT, RESERVED, WRITTEN, CHARACTERS, DONE, TOTAL = range(6)
"""The fields of the header. An attempt of 0 marks an unused buffer, and NaN an unknown amount."""

HALF_BYTES: Final = 32 * 1024
"""The size of the beginning of the output, and of the ring."""

BUFFER_BYTES: Final = HEADER.size + 2 * HALF_BYTES

MAX_BUFFERS: Final = 256
"""The number of attempts that can publish at once in one process. The output of others appears when they end."""


class OutputBuffer:
    """The writing end of a buffer, for one attempt. After `close`, its methods have no effect.

    Attributes
    ----------
    bars : list of int
        The ids of the attempt's open tqdm bars that have a total, outermost first.
    is_explicit : bool
        Whether the task has reported its progress itself, which takes precedence over tqdm's.

    Examples
    --------
    >>> pool = BufferPool()
    >>> buffer = pool.open(7)
    >>> buffer.write("loading")
    >>> buffer.report(1, 4)
    >>> read_buffer(pool.memories[0])
    Contents(attempt=7, head='loading', left_out=0, tail='', done=1.0, total=4.0)
    """

    __slots__ = ("__weakref__", "_amounts", "_counts", "_memory", "_release", "bars", "is_explicit")

    def __init__(self, attempt: int, memory: Memory | None, release: Callable[[Memory], None]) -> None:
        self.bars: list[int] = []
        self.is_explicit = False
        self._memory = memory
        self._release = release
        self._bind(memory)
        self._counts[ATTEMPT] = 0
        self._counts[RESERVED] = self._counts[WRITTEN] = self._counts[CHARACTERS] = 0
        self.report(math.nan, math.nan)
        self._counts[ATTEMPT] = attempt

    def _bind(self, memory: Memory | None) -> None:
        header = memoryview(bytearray(HEADER.size) if memory is None else memory)[: HEADER.size]
        self._counts, self._amounts = header.cast("q"), header.cast("d")

    def report(self, done: float, total: float) -> None:
        """Publish the progress. `total` is NaN if it is unknown."""
        amounts = self._amounts
        amounts[TOTAL] = total
        amounts[DONE] = done

    def write(self, text: str) -> None:
        """Append text."""
        memory, counts, length = self._memory, self._counts, len(text)
        if memory is None:
            return
        if length > 3 * HALF_BYTES:  # keep enough to overflow the ring, so that readers see the gap
            text = text[:HALF_BYTES] + text[-2 * HALF_BYTES :]
        data, at = text.encode("utf-8", "backslashreplace"), counts[WRITTEN]
        counts[RESERVED] = end = at + len(data)
        while data:
            start = _offset(at)
            part, data = data[: BUFFER_BYTES - start], data[BUFFER_BYTES - start :]
            memory[start : start + len(part)] = part
            at += len(part)
        counts[WRITTEN] = end
        counts[CHARACTERS] += length

    def close(self) -> None:
        """Return the memory to its pool. It stays readable until another attempt takes it."""
        memory, self._memory = self._memory, None
        if memory is not None:
            self._bind(None)
            self._release(memory)

    def __del__(self) -> None:
        self.close()


def _offset(position: int) -> int:
    """Return where a byte of the output is stored."""
    return HEADER.size + (position if position < HALF_BYTES else HALF_BYTES + position % HALF_BYTES)


class Contents(NamedTuple):
    """A copy of a buffer. `left_out` is the number of characters between `head` and `tail`."""

    attempt: int
    head: str
    left_out: int
    tail: str
    done: float
    total: float


def read_buffer(memory: Memory) -> Contents | None:
    """Copy a buffer. Return None if it is unused, or was taken by another attempt meanwhile."""
    attempt, _, written, characters, done, total = HEADER.unpack_from(memory)
    data = bytes(memory[: HEADER.size + min(written, 2 * HALF_BYTES)])
    after = HEADER.unpack_from(memory)
    if not attempt or after[ATTEMPT] != attempt:
        return None
    if after[RESERVED] <= 2 * HALF_BYTES:
        return Contents(attempt, data[HEADER.size :].decode("utf-8", "ignore"), 0, "", done, total)
    first = max(HALF_BYTES, after[RESERVED] - HALF_BYTES)
    ring = HEADER.size + HALF_BYTES
    oldest_first = data[_offset(first) :] + data[ring : _offset(first)]
    head = data[HEADER.size : ring].decode("utf-8", "ignore")
    tail = oldest_first[: max(0, written - first)].decode("utf-8", "ignore")
    return Contents(attempt, head, max(0, characters - len(head) - len(tail)), tail, done, total)


class BufferPool:
    """The buffers of one process, which are created on demand and reused.

    A pickled pool becomes the receiving process's pool of files in the same folder.

    Parameters
    ----------
    folder : callable, optional
        Returns the folder for the files, or an empty string if there is none.
    in_files : bool
        Whether this process's own buffers are files too.

    Attributes
    ----------
    memories : list
        The memory of all buffers, used or not.
    """

    def __init__(self, folder: Callable[[], str] = str, *, in_files: bool = False) -> None:
        self.memories: list[Memory] = []
        self._folder = folder
        self._in_files = in_files
        self._free: list[Memory] = []
        self._open: weakref.WeakSet[OutputBuffer] = weakref.WeakSet()
        _pools.add(self)

    @property
    def has_folder(self) -> bool:
        """Whether this process can write to the folder. One on another machine cannot."""
        return os.access(self._folder(), os.W_OK)

    def open(self, attempt: int) -> OutputBuffer:
        """Return a buffer for an attempt. If none is available, the result discards what it is given."""
        try:
            memory: Memory | None = self._free.pop()
        except IndexError:
            memory = self._allocate()
        buffer = OutputBuffer(attempt, memory, self._free.append)
        if self._in_files:
            self._open.add(buffer)
        return buffer

    def _allocate(self) -> Memory | None:
        if len(self.memories) >= MAX_BUFFERS:
            return None
        memory = _map_new_file(self._folder()) if self._in_files else bytearray(BUFFER_BYTES)
        if memory is not None:
            self.memories.append(memory)
        return memory

    def disown(self) -> None:
        """Stop using the existing buffers, which in a forked child are still the parent's."""
        for buffer in list(self._open):
            buffer.close()
        self.memories, self._free = [], []

    def __reduce__(self) -> tuple[Any, ...]:
        return _pool_in, (self._folder(),)


@functools.lru_cache(maxsize=8)
def _pool_in(folder: str) -> BufferPool:
    return BufferPool(lambda: folder, in_files=True)


def _map_new_file(folder: str) -> mmap.mmap | None:
    """Create a buffer's file. Return None if the folder is full, or is on another machine."""
    import mmap

    if not folder:
        return None
    path = os.path.join(folder, f"{os.getpid()}-{os.urandom(6).hex()}")
    try:
        with open(path, "x+b", opener=functools.partial(os.open, mode=0o600)) as file:
            # Real zeros: on a full disk, a write to a mapped sparse file would kill the process.
            file.write(bytes(BUFFER_BYTES))
            file.flush()
            return mmap.mmap(file.fileno(), BUFFER_BYTES)
    except OSError:
        with contextlib.suppress(OSError):
            os.unlink(path)
        return None


def map_file(path: str) -> mmap.mmap | None:
    """Map another process's buffer for reading. Return None if the file is incomplete or gone."""
    import mmap

    try:
        with open(path, "rb") as file:
            if os.fstat(file.fileno()).st_size != BUFFER_BYTES:
                return None
            return mmap.mmap(file.fileno(), BUFFER_BYTES, access=mmap.ACCESS_READ)
    except OSError:
        return None


def writer_of(name: str) -> int | None:
    """Return the id of the process that created a buffer's file, or None for another file."""
    pid = name.partition("-")[0]
    return int(pid) if pid.isdecimal() else None


_pools: Final[weakref.WeakSet[BufferPool]] = weakref.WeakSet()


def _reset_after_fork() -> None:
    for pool in list(_pools):
        pool.disown()


in_children(_reset_after_fork)
