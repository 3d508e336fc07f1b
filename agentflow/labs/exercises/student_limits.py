"""Enforces the limits inside a student process: CPU time, memory and output, and no sleeping, input or subprocesses.

A violation is reported with the student's own line. If the platform cannot enforce a limit, the grader's
timeout kills the process.
"""

from __future__ import annotations

import contextlib
import io
import linecache
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from types import FrameType
from typing import Any, Final

from agentflow.runtime.class_warnings import NO_INPUT, no_waiting

__all__ = ["Output", "Stopped", "limit_memory", "limited", "set_limits"]

_STARTS_PROCESSES: Final = frozenset(
    {"os.exec", "os.fork", "os.forkpty", "os.posix_spawn", "os.spawn", "os.system", "subprocess.Popen"}
)
_INTERNAL_FILES: Final = (__file__, os.path.dirname(os.__file__))
"""The paths whose frames are skipped when looking for the student's line."""


class _State:
    """The limits that currently apply."""

    seconds = 0.0
    """The CPU limit of the running student code; 0 while none is running."""
    may_sleep = False
    line = ""


class Stopped(Exception):
    """The student's code exceeded a limit or made a forbidden call."""

    def __init__(self, words: str) -> None:
        super().__init__(words)
        frame: FrameType | None = sys._getframe(1)
        while frame is not None and frame.f_code.co_filename.startswith(_INTERNAL_FILES):
            frame = frame.f_back
        if frame is not None:
            name, number = frame.f_code.co_name, frame.f_lineno
            text = linecache.getline(frame.f_code.co_filename, number, frame.f_globals).strip()
            _State.line = f"{name}, line {number}: {text}"


def stopped_at() -> str:
    """Return the line at which the student's code was last stopped."""
    return _State.line


class Output(io.TextIOBase):
    """Captures the student's output, up to a limit of characters."""

    encoding = "utf-8"

    def __init__(self, limit: int) -> None:
        self._limit = self._room = limit
        self._text: list[str] = []

    def writable(self) -> bool:
        """Return True."""
        return True

    def write(self, text: str) -> int:
        """Store text; raise `Stopped` if that exceeds the limit."""
        self._room -= len(text)
        if self._room < 0:
            raise Stopped(f"it printed more than {self._limit // 1000:,} kB")
        self._text.append(text)
        return len(text)

    def take(self) -> str:
        """Return and clear the captured output."""
        text = "".join(self._text)
        self._text.clear()
        return text

    def forget(self) -> None:
        """Discard the captured output and reset the limit."""
        self.take()
        self._room = self._limit


def set_limits() -> None:
    """Install the hooks that enforce the limits. They are permanent, so call this only in a student process."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    if sys.platform != "win32":
        signal.signal(signal.SIGPROF, _on_cpu_limit)
    sys.addaudithook(_watch)
    time.sleep = _sleep  # type: ignore[assignment]


@contextlib.contextmanager
def limited(seconds: float, *, may_sleep: bool = False) -> Iterator[None]:
    """Run student code under a CPU limit. With `may_sleep`, `time.sleep` returns at once instead of raising."""
    _State.seconds, _State.may_sleep = seconds, may_sleep
    _alarm(seconds)
    try:
        yield
    finally:
        _alarm(0)
        _State.seconds = 0.0


def _alarm(seconds: float) -> None:
    if sys.platform != "win32":
        # CPU time, because on a busy machine a short callback can take long. The timer repeats, because the
        # student's code may catch the exception.
        signal.setitimer(signal.ITIMER_PROF, seconds, seconds)


def _on_cpu_limit(number: int, frame: FrameType | None) -> None:
    if _State.seconds:
        raise Stopped(f"it computed for more than {_State.seconds:g} s; is there an infinite loop?")


def _watch(event: str, args: tuple[Any, ...]) -> None:
    if _State.seconds and event in _STARTS_PROCESSES:
        raise Stopped(f"a node may not start a process ({event})")
    if _State.seconds and event == "builtins.input":
        raise Stopped(NO_INPUT)


_real_sleep: Final = time.sleep


def _sleep(seconds: float) -> None:
    """Replace `time.sleep`, which raises no audit event in Python 3.11."""
    if threading.current_thread() is not threading.main_thread():
        _real_sleep(seconds)
    elif _State.seconds and not _State.may_sleep:
        raise Stopped(no_waiting("time.sleep"))


def limit_memory(megabytes: int) -> None:
    """Limit this process to `megabytes` more address space than it uses now. Works only on Linux."""
    if sys.platform != "linux":
        return
    with contextlib.suppress(OSError, ValueError):
        import resource

        with open("/proc/self/statm") as file:
            has = int(file.read().split()[0]) * resource.getpagesize()
        hard = resource.getrlimit(resource.RLIMIT_AS)[1]
        limit = has + megabytes * 1_000_000
        resource.setrlimit(resource.RLIMIT_AS, (limit if hard < 0 else min(limit, hard), hard))
