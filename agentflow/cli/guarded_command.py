"""A command that never outlives the lock under which it runs.

Law: two processes watch each other while the command is at work. `GuardedCommand` belongs to the one that holds the lock;
its child, the guard, runs the command. If the holder is killed, the guard kills the command.

At a terminal the command stays in the group of processes that the terminal knows, so that Ctrl-C and Ctrl-Z reach it.
Elsewhere it gets a group of its own, and what is said to it is said to all that it started.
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

__all__ = ["GuardedCommand"]

assert sys.platform != "win32"

NOT_FOUND: Final = 127
NOT_EXECUTABLE: Final = 126
FATAL: Final = 128
"""What a shell adds to the number of the signal that ended a command."""


class GuardedCommand:
    """A command that is ready to start.

    Make it before any thread is started: its guard is a fork of this process.

    Parameters
    ----------
    words : sequence of str
        The command and its arguments.
    """

    def __init__(self, words: Sequence[str]) -> None:
        self._has_group = not os.isatty(0)
        self._has_ended = False
        order, self._order = os.pipe()
        self._guard = os.fork()
        if not self._guard:
            os.close(self._order)
            _guard(words, order, has_group=self._has_group)
        os.close(order)
        if self._has_group:
            with contextlib.suppress(PermissionError, ProcessLookupError):  # the guard did it, or has ended
                os.setpgid(self._guard, self._guard)

    def run(self, environment: Mapping[str, str]) -> int:
        """Start it with more variables in its environment; return the status with which it ended."""
        with contextlib.suppress(OSError):
            os.write(self._order, msgspec.json.encode(environment) + b"\n")
        _, status = os.waitpid(self._guard, 0)
        self._has_ended = True
        ended = os.waitstatus_to_exitcode(status)
        if ended < 0:  # the guard was killed, and the command perhaps not
            self._signal(signal.SIGKILL)
        return ended if ended >= 0 else FATAL - ended

    def tell(self, number: int) -> None:
        """Send it a signal, if the terminal has not done so."""
        if self._has_group or number != signal.SIGINT:
            self._signal(number)

    def kill(self) -> None:
        """Let the guard kill it; a command that was not started will not be."""
        order, self._order = self._order, -1
        if order >= 0:
            os.close(order)

    def _signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            if self._has_group:
                os.killpg(self._guard, number)
            elif not self._has_ended:  # else its number may be another process's
                os.kill(self._guard, number)


def _guard(words: Sequence[str], order: int, *, has_group: bool) -> NoReturn:
    status = NOT_EXECUTABLE
    try:
        if has_group:
            os.setpgid(0, 0)
        status = _serve(words, order, has_group=has_group)
    finally:
        os._exit(status)


def _serve(words: Sequence[str], order: int, *, has_group: bool) -> int:
    news = os.fdopen(order, "rb")
    line = news.readline()
    if not line:  # there is no lock to run it under
        return 0
    process: subprocess.Popen[bytes] | None = None
    told: list[int] = []

    def relay(number: int, _: object) -> None:
        if process is None:
            told.append(number)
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

    for early in told:
        process.send_signal(early)

    def watch() -> None:
        news.read()  # ends with the process that holds the lock
        if has_group:
            os.killpg(0, signal.SIGKILL)
        process.kill()

    threading.Thread(target=watch, daemon=True).start()
    ended = process.wait()
    return ended if ended >= 0 else FATAL - ended
