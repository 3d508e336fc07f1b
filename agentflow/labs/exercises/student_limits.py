"""What a callback may not do in a student's process: compute for ever, wait, ask, print without end, start processes.

Law: it is told in words, with the student's own line. A system that cannot see to a limit leaves it to the grader, who ends
the process.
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
"""Where the student's lines are not: a reader can mend only those."""


class _State:
    """What is going on."""

    seconds = 0.0
    """How long what runs may compute; 0 while nothing of the student's runs."""
    may_sleep = False
    line = ""


class Stopped(Exception):
    """A callback did what none may do."""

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
    """Return the line at which the student's code was stopped last."""
    return _State.line


class Output(io.TextIOBase):
    """What the student's code prints, up to a limit of characters."""

    encoding = "utf-8"

    def __init__(self, limit: int) -> None:
        self._limit = self._room = limit
        self._text: list[str] = []

    def writable(self) -> bool:
        """Say that it can be written to."""
        return True

    def write(self, text: str) -> int:
        """Keep what is printed."""
        self._room -= len(text)
        if self._room < 0:
            raise Stopped(f"it printed more than {self._limit // 1000:,} kB")
        self._text.append(text)
        return len(text)

    def take(self) -> str:
        """Return what was printed since the last time."""
        text = "".join(self._text)
        self._text.clear()
        return text

    def forget(self) -> None:
        """Begin to count again."""
        self.take()
        self._room = self._limit


def set_limits() -> None:
    """Begin to watch this process; it does nothing else than to run a student's code."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    if sys.platform != "win32":
        signal.signal(signal.SIGPROF, _on_cpu_limit)
    sys.addaudithook(_watch)
    time.sleep = _sleep  # type: ignore[assignment]


@contextlib.contextmanager
def limited(seconds: float, *, may_sleep: bool = False) -> Iterator[None]:
    """Let the student's code run meanwhile, for so much computing; where it may sleep, it does so for no time."""
    _State.seconds, _State.may_sleep = seconds, may_sleep
    _alarm(seconds)
    try:
        yield
    finally:
        _alarm(0)
        _State.seconds = 0.0


def _alarm(seconds: float) -> None:
    if sys.platform != "win32":
        # Processor time: on a busy machine a callback may take long and do little. Again and again, for what is raised
        # may be caught.
        signal.setitimer(signal.ITIMER_PROF, seconds, seconds)


def _on_cpu_limit(number: int, frame: FrameType | None) -> None:
    if _State.seconds:
        raise Stopped(f"it computed for more than {_State.seconds:g} s; is this a loop without an end?")


def _watch(event: str, args: tuple[Any, ...]) -> None:
    if _State.seconds and event in _STARTS_PROCESSES:
        raise Stopped(f"a node may not start a process ({event})")
    if _State.seconds and event == "builtins.input":
        raise Stopped(NO_INPUT)


_real_sleep: Final = time.sleep


def _sleep(seconds: float) -> None:
    """Stand in for `time.sleep`, of which Python does not tell."""
    if threading.current_thread() is not threading.main_thread():
        _real_sleep(seconds)
    elif _State.seconds and not _State.may_sleep:
        raise Stopped(no_waiting("time.sleep"))


def limit_memory(megabytes: int) -> None:
    """Let this process have so much more memory than it has, where the system can see to that."""
    if sys.platform != "linux":
        return
    with contextlib.suppress(OSError, ValueError):
        import resource

        with open("/proc/self/statm") as file:
            has = int(file.read().split()[0]) * resource.getpagesize()
        hard = resource.getrlimit(resource.RLIMIT_AS)[1]
        limit = has + megabytes * 1_000_000
        resource.setrlimit(resource.RLIMIT_AS, (limit if hard < 0 else min(limit, hard), hard))
