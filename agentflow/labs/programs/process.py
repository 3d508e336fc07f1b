"""One run of a program: its process and its pipes.

The process has its own session and its own mark (see `agentflow._util.system.janitor`), so all its descendants are killed
with it, even if this process is killed first. Except for `reap`, the methods run on the event loop and do not wait.

`run_programs` refuses Windows. The tests of the platform here let the module be imported and type-checked there.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import signal
import sys
from collections.abc import Callable, Sequence
from typing import Final

from agentflow._util.system import janitor
from agentflow.labs.programs.lines import LineSplitter, ProtocolError, RateLimit, excerpt

CHUNK_BYTES: Final = 65_536

MAX_STDOUT_LINES_PER_S: Final = 5_000
MAX_STDERR_LINES_PER_S: Final = 50_000
MAX_BYTES_PER_S: Final = 10_000_000


class Process:
    """Starts a command and connects its standard streams to the running event loop.

    Parameters
    ----------
    command : sequence of str
        The program and its arguments.
    on_lines : callable
        Receives the lines of stdout. It may raise `ProtocolError`.
    on_stderr : callable
        The same for the chunks of stderr.

    Attributes
    ----------
    error : ProtocolError or None
        The first rule that the program broke. Its stdout is not read after that.
    """

    def __init__(
        self,
        command: Sequence[str],
        on_lines: Callable[[list[bytes]], None],
        on_stderr: Callable[[bytes], None],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._on_lines = on_lines
        self._lines = LineSplitter()
        self._unsent = bytearray()
        self._sent_bytes = 0
        self._on_stderr = on_stderr
        self._is_paused = False
        self._mark = janitor.new_mark()
        self.error: ProtocolError | None = None
        with contextlib.ExitStack() as ours, contextlib.ExitStack() as theirs:
            # Both ends of stdin stay open here: the reading end tells how much is unread, and writes cannot fail.
            self._unread, self._stdin = _pipe(ours, ours)
            self._stdout, stdout = _pipe(ours, theirs)
            self._stderr, stderr = _pipe(ours, theirs)
            with contextlib.ExitStack() as registration:
                janitor.register(self._mark)
                registration.callback(janitor.unregister, self._mark)
                self._popen = janitor.start_detached(
                    command,
                    stdin=self._unread,
                    stdout=stdout,
                    stderr=stderr,
                    preexec_fn=functools.partial(janitor.carry_mark, self._mark),
                )
                registration.pop_all()
            self._pipes = ours.pop_all()
        self.pid = self._popen.pid
        if sys.platform != "win32":
            for fd in (self._stdin, self._stdout, self._stderr):
                os.set_blocking(fd, False)
        for fd, name, lines_per_s, consume in (
            (self._stdout, "stdout", MAX_STDOUT_LINES_PER_S, self._on_stdout),
            (self._stderr, "stderr", MAX_STDERR_LINES_PER_S, self._on_stderr),
        ):
            limits = RateLimit(lines_per_s), RateLimit(MAX_BYTES_PER_S)
            self._loop.add_reader(fd, self._read, fd, name, *limits, consume)

    # --- stdin ------------------------------------------------------------------------------------------

    def write(self, line: bytes) -> None:
        """Send a line to the program. What does not fit into the pipe is buffered."""
        was_empty = not self._unsent
        self._unsent += line + b"\n"
        if was_empty and not self._flush():
            self._loop.add_writer(self._stdin, self._on_writable)

    def _flush(self) -> bool:
        """Write as much as fits, and return whether that was everything."""
        with contextlib.suppress(BlockingIOError):
            count = os.write(self._stdin, self._unsent)
            self._sent_bytes += count
            del self._unsent[:count]
        return not self._unsent

    def _on_writable(self) -> None:
        if self._flush():
            self._loop.remove_writer(self._stdin)

    def input_progress(self) -> tuple[int, int]:
        """Return how many bytes the program has read from stdin, and how many it has yet to read."""
        in_pipe = 0
        if sys.platform != "win32":
            import fcntl
            import termios

            in_pipe = int.from_bytes(fcntl.ioctl(self._unread, termios.FIONREAD, bytes(4)), sys.byteorder)
        return self._sent_bytes - in_pipe, in_pipe + len(self._unsent)

    # --- stdout and stderr ------------------------------------------------------------------------------

    def _read(
        self, fd: int, name: str, lines: RateLimit, size: RateLimit, consume: Callable[[bytes], None]
    ) -> None:
        chunk = os.read(fd, CHUNK_BYTES)
        if not chunk:
            self._loop.remove_reader(fd)
            return
        try:
            consume(chunk)
            now = self._loop.time()
            if not (lines.admits(chunk.count(b"\n"), now) and size.admits(len(chunk), now)):
                raise ProtocolError(
                    f"flooded {name} with more than {lines.per_s:,} lines or {size.per_s / 1e6:g} MB a second, most "
                    f"recently {excerpt(chunk)}. Look for a loop that writes without waiting, or for messages that "
                    "multiply (Maelstrom has no such limit)"
                )
        except ProtocolError as error:
            self.error = self.error or error
            self._loop.remove_reader(fd)

    def _on_stdout(self, chunk: bytes) -> None:
        if lines := self._lines.feed(chunk):
            self._on_lines(lines)

    @property
    def unfinished_line(self) -> str:
        """The quoted beginning of a line on stdout that has no line break yet, or an empty string."""
        return excerpt(self._lines.unfinished) if self._lines.unfinished else ""

    # --- life cycle -------------------------------------------------------------------------------------

    @property
    def status(self) -> int | None:
        """The exit status, or minus the signal that ended the process; None while it runs."""
        return self._popen.poll()

    def set_paused(self, is_paused: bool) -> None:
        """Stop or continue the process and its group."""
        if is_paused != self._is_paused and self.status is None:
            self._is_paused = is_paused
            if sys.platform != "win32":
                os.killpg(self.pid, signal.SIGSTOP if is_paused else signal.SIGCONT)

    def kill(self) -> None:
        """Kill the process and its group, and close the pipes. Call this once, and then `reap`."""
        janitor.kill_detached(self._popen)
        # The pipes must be closed even if the last of stderr cannot be copied. The excerpts have it anyway.
        with contextlib.suppress(BlockingIOError, ProtocolError):
            self._on_stderr(os.read(self._stderr, CHUNK_BYTES))
        self._loop.remove_writer(self._stdin)
        self._loop.remove_reader(self._stdout)
        self._loop.remove_reader(self._stderr)
        self._pipes.close()

    @staticmethod
    def reap(processes: Sequence[Process]) -> None:
        """Kill the descendants of killed processes that left their groups, and wait until all have ended."""
        janitor.kill_marked({process._mark for process in processes})
        for process in processes:
            process._popen.wait()
            janitor.unregister(process._mark)


def _pipe(reader: contextlib.ExitStack, writer: contextlib.ExitStack) -> tuple[int, int]:
    """Open a pipe whose ends are closed by the two stacks."""
    read_fd, write_fd = os.pipe()
    reader.callback(os.close, read_fd)
    writer.callback(os.close, write_fd)
    return read_fd, write_fd
