"""Collects the output and progress of running attempts from their buffers, on request.

Nothing is sent while a task runs. A reader refreshes the `OutputBoard`, which copies the buffers that have
changed. The copies outlive the attempts, so the output of one that was killed stays readable.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import os
import threading
import time
from typing import Annotated, Final

import msgspec

from agentflow._util.system.forks import free_in_children
from agentflow._util.text import shorten
from agentflow.core.nodes.messages import sendable
from agentflow.ids import AttemptId
from agentflow.objects.scratch import Scratch
from agentflow.task_output.captured_output import join_parts, render_carriage_returns
from agentflow.task_output.output_buffer import (
    ATTEMPT,
    BUFFER_BYTES,
    HEADER,
    BufferPool,
    Memory,
    map_file,
    read_buffer,
    writer_of,
)

KEPT_CHARS: Final = 1 << 25
"""How much output a process keeps of attempts that it has seen running. The least recently changed goes first."""

TEXT_CHARS: Final = BUFFER_BYTES + 100
"""The longest output of one attempt, including the line that counts what was left out."""

ENTRY_CHARS: Final = 1024
"""What an attempt counts in addition to its text."""

TIDY_SECS: Final = 5.0
"""How often the files of processes that have exited are deleted if nobody reads."""


class LiveOutput(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What an attempt has printed and reported so far. `done` and `total` are None if it has not said."""

    attempt: AttemptId
    text: Annotated[str, msgspec.Meta(max_length=TEXT_CHARS)] = ""
    done: float | None = None
    total: float | None = None

    @property
    def progress(self) -> float | None:
        """The finished share of the work, from 0 to 1, or None if it is unknown.

        Examples
        --------
        >>> [LiveOutput(1, "", *each).progress for each in [(1, 4), (5, 4), (0, 0), (3, None)]]
        [0.25, 1.0, 1.0, None]
        """
        if self.done is None or self.total is None or not math.isfinite(self.done + self.total):
            return None
        return (
            1.0 if self.done >= self.total else max(0.0, self.done) / self.total if self.total > 0 else None
        )


class RecentOutputs:
    """The latest output of each attempt, in order of change and within a size limit.

    The lock or the thread of its holder guards it.
    """

    def __init__(self) -> None:
        self._outputs: dict[AttemptId, tuple[int, LiveOutput]] = {}
        self._changes = 0
        self._chars = 0

    def get(self, attempt: AttemptId) -> LiveOutput | None:
        """Return an attempt's output, or None if it has none."""
        found = self._outputs.get(attempt)
        return None if found is None else found[1]

    def put(self, output: LiveOutput, limit_chars: int = KEPT_CHARS) -> None:
        """Replace an attempt's output, and drop the oldest ones beyond the limit."""
        self._drop(output.attempt)
        self._changes += 1
        self._outputs[output.attempt] = self._changes, output
        self._chars += len(output.text) + ENTRY_CHARS
        while self._chars > limit_chars:
            self._drop(next(iter(self._outputs)))

    def since(self, seen: int, limit_chars: int) -> tuple[tuple[LiveOutput, ...], int, bool]:
        """Return a page of the outputs that changed after `seen`, the next `seen`, and whether there are more."""
        newer = list(itertools.takewhile(lambda each: each[0] > seen, reversed(self._outputs.values())))
        page: list[LiveOutput] = []
        while newer and limit_chars > 0:
            seen, output = newer.pop()
            page.append(output)
            limit_chars -= len(output.text) + ENTRY_CHARS
        return tuple(page), seen, bool(newer)

    def _drop(self, attempt: AttemptId) -> None:
        if (found := self._outputs.pop(attempt, None)) is not None:
            self._chars -= len(found[1].text) + ENTRY_CHARS


class OutputBoard:
    """The output of the attempts that one launcher starts, in any process on this machine. It is thread-safe.

    Parameters
    ----------
    folder : str, optional
        An existing folder for the buffers of all processes, including this one. By default this process uses
        memory, and the others a temporary folder.
    deletes : bool
        Whether to delete the files of processes that have exited. Only one board per folder may.

    Attributes
    ----------
    pool : BufferPool
        Provides the attempts with buffers.
    """

    def __init__(self, folder: str = "", *, deletes: bool = True) -> None:
        self._temporary = _TemporaryFolder()
        self._folder = folder
        self.pool = BufferPool((lambda: folder) if folder else self._temporary.create, in_files=bool(folder))
        self._deletes = deletes
        self._recent = RecentOutputs()
        self._headers: dict[int | str, bytes] = {}
        self._files: dict[str, Memory] = {}
        self._lock = free_in_children(threading.Lock())
        """Never held during a system call, so that the event loop may wait for it."""
        self._listing = free_in_children(threading.Lock())
        self._tidy_at = time.monotonic() + TIDY_SECS

    def get(self, attempt: AttemptId) -> LiveOutput | None:
        """Return an attempt's output as of the last refresh."""
        return self._recent.get(attempt)

    def since(self, seen: int, limit_chars: int) -> tuple[tuple[LiveOutput, ...], int, bool]:
        """Return a page of changes; see `RecentOutputs.since`."""
        with self._lock:
            return self._recent.since(seen, limit_chars)

    def refresh(self) -> None:
        """Copy all buffers that have changed. This reads the folder, so do not call it on the event loop."""
        self.refresh_own()
        if folder := self._folder or self._temporary.path:
            with self._listing:
                self._refresh_files(folder)

    def refresh_own(self) -> None:
        """Copy the buffers of this process that have changed. This makes no system call."""
        for key, memory in enumerate(list(self.pool.memories)):
            self._copy(key, memory)

    def put(self, output: LiveOutput) -> None:
        """Take the output of an attempt on another machine."""
        with self._lock:
            self._recent.put(output)

    def keep(self, attempt: AttemptId, text: str, *, refresh: bool = True) -> None:
        """Refresh, and keep the final output of an attempt that was abandoned, if it has returned any."""
        if refresh:
            self.refresh()
        if text:
            with self._lock:
                last = self.get(attempt) or LiveOutput(attempt)
                text = shorten(sendable(text), TEXT_CHARS, keep_end=True)
                self._recent.put(msgspec.structs.replace(last, text=text))

    def tidy(self) -> None:
        """Refresh now and then, so that a pool that keeps replacing its processes does not fill the folder."""
        if (now := time.monotonic()) > self._tidy_at:
            self._tidy_at = now + TIDY_SECS
            self.refresh()

    def close(self) -> None:
        """Refresh for the last time, and delete the temporary folder."""
        self.refresh()
        self._files = {}
        self._temporary.close()

    def _refresh_files(self, folder: str) -> None:
        import psutil

        try:
            names = os.listdir(folder)
        except OSError:  # the cluster was closed or deleted
            names = []
        for name in self._files.keys() - set(names):
            self._forget(name)
        for name in names:
            writer, path = writer_of(name), os.path.join(folder, name)
            if writer is None or (self.pool.memories and self._folder and writer == os.getpid()):
                continue
            is_over = self._deletes and not psutil.pid_exists(writer)
            if name not in self._files and (memory := map_file(path)) is not None:
                self._files[name] = memory
                del memory  # Windows cannot delete a mapped file
            if name in self._files:
                self._copy(name, self._files[name])
            if is_over:
                self._forget(name)
                with contextlib.suppress(OSError):  # the next refresh tries again
                    os.unlink(path)

    def _forget(self, name: str) -> None:
        self._files.pop(name, None)
        self._headers.pop(name, None)

    def _copy(self, key: int | str, memory: Memory) -> None:
        with self._lock:
            header = bytes(memory[: HEADER.size])
            is_known = header == self._headers.get(key) and self.get(HEADER.unpack(header)[ATTEMPT])
            if is_known or (found := read_buffer(memory)) is None:
                return
            self._headers[key] = header
            text = render_carriage_returns(join_parts(found.head, found.left_out, found.tail))
            done, total = (None if math.isnan(each) else each for each in (found.done, found.total))
            self._recent.put(LiveOutput(found.attempt, text, done, total))


class _TemporaryFolder:
    """A private folder that is created on first use and does not outlive the program.

    Any thread may create it; all get the same path from `Scratch`.
    """

    def __init__(self) -> None:
        self.path = ""
        self._scratch = Scratch()

    def create(self) -> str:
        """Return the path, or an empty string if no folder can be created; output then appears when a task ends."""
        if not os.path.isdir(self.path):  # a cleaner of temporary files may have removed it
            with contextlib.suppress(OSError):
                self.path = os.path.dirname(self._scratch.new_path())
        return self.path

    def close(self) -> None:
        """Delete the folder."""
        self._scratch.close()
