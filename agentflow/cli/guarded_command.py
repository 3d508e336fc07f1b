"""Runs a command that cannot outlive the process that holds its lock.

The lock holder forks a guard process, which runs the command and kills it if the holder dies.

At a terminal the command stays in the foreground process group, so that Ctrl-C and Ctrl-Z reach it.
Otherwise it gets its own group, and signals are sent to the whole group.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from typing import Final, NoReturn

import msgspec

assert sys.platform != "win32"

NOT_FOUND: Final = 127
NOT_EXECUTABLE: Final = 126
FATAL: Final = 128
"""A shell reports a command that was killed by a signal as this plus the signal number."""


class GuardedCommand:
    """A command and its guard process.

    Create it before any thread is started, because the guard is a fork of this process.

    Parameters
    ----------
    words : sequence of str
        The command and its arguments.
    """

    def __init__(self, words: Sequence[str]) -> None:
        self._has_group = not os.isatty(0)
        self._has_ended = False
        pipe_fd, self._pipe_fd = os.pipe()
        self._guard = os.fork()
        if not self._guard:
            os.close(self._pipe_fd)
            _guard(words, pipe_fd, has_group=self._has_group)
        os.close(pipe_fd)
        if self._has_group:
            with contextlib.suppress(PermissionError, ProcessLookupError):  # the guard did it, or has ended
                os.setpgid(self._guard, self._guard)

    def run(self, environment: Mapping[str, str]) -> int:
        """Run the command with additional environment variables, and return its exit status."""
        with contextlib.suppress(OSError):
            os.write(self._pipe_fd, msgspec.json.encode(environment) + b"\n")
        _, status = os.waitpid(self._guard, 0)
        self._has_ended = True
        ended = os.waitstatus_to_exitcode(status)
        if ended < 0:  # the guard was killed, and the command perhaps not
            self._signal(signal.SIGKILL)
        return ended if ended >= 0 else FATAL - ended

    def send_signal(self, number: int) -> None:
        """Send a signal to the command, unless the terminal has already delivered it."""
        if self._has_group or number != signal.SIGINT:
            self._signal(number)

    def kill(self) -> None:
        """Make the guard kill the command, or never start it."""
        pipe_fd, self._pipe_fd = self._pipe_fd, -1
        if pipe_fd >= 0:
            os.close(pipe_fd)

    def _signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            if self._has_group:
                os.killpg(self._guard, number)
            elif not self._has_ended:  # afterwards the pid may have been reused
                os.kill(self._guard, number)


def _guard(words: Sequence[str], pipe_fd: int, *, has_group: bool) -> NoReturn:
    status = NOT_EXECUTABLE
    try:
        if has_group:
            os.setpgid(0, 0)
        status = _serve(words, pipe_fd, has_group=has_group)
    finally:
        os._exit(status)


def _serve(words: Sequence[str], pipe_fd: int, *, has_group: bool) -> int:
    pipe = os.fdopen(pipe_fd, "rb")
    line = pipe.readline()
    if not line:  # the lock was not acquired
        return 0
    process: subprocess.Popen[bytes] | None = None
    pending: list[int] = []

    def relay(number: int, _: object) -> None:
        if process is None:
            pending.append(number)
        elif not has_group:
            process.send_signal(number)

    # Handlers, not SIG_IGN, which the command would inherit. The terminal sends Ctrl-C to the command too.
    for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, relay if number != signal.SIGINT or has_group else lambda *_: None)
    try:
        process = subprocess.Popen(words, env={**os.environ, **msgspec.json.decode(line)})
    except OSError as error:
        print(f"{words[0]}: {error.strerror}", file=sys.stderr, flush=True)
        return NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_EXECUTABLE

    for early in pending:
        process.send_signal(early)

    def watch() -> None:
        pipe.read()  # returns when the lock holder exits
        if has_group:
            os.killpg(0, signal.SIGKILL)
        process.kill()

    threading.Thread(target=watch, daemon=True).start()
    ended = process.wait()
    return ended if ended >= 0 else FATAL - ended
