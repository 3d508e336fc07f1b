"""The pipe to a student process: starts it, makes requests, and kills it on a timeout."""

from __future__ import annotations

import contextlib
import json
import math
import os
import pickle
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any, Final

import msgspec

import agentflow
from agentflow.labs.exercises.isolation.pickling import by_number, loads
from agentflow.runtime.search_clock import SearchClock, cpu_time, running_clock
from agentflow.simulation.node_states import NodesGone

SEEDS: Final = "AGENTFLOW_SEEDS"
"""The environment variable that names a teacher's file of seeds."""

FORGET_BATCH: Final = 200
"""How many unreferenced nodes are freed with one request."""

WALL_TIME_FACTOR: Final = 5
"""A callback's wall-clock limit as a multiple of its CPU limit, which allows for a busy machine."""

SEARCH_TIME_FACTOR: Final = 30
"""How many times its `seconds` a search may take before the time counts toward the test's limit."""

WORK_SHARE: Final = 0.5
"""The part of the student process's CPU time that a search is charged. Both processes number the states and messages."""

_BOOTSTRAP: Final = (
    "import json, sys; sys.path[:] = json.loads(sys.argv.pop()); "
    "from agentflow.labs.exercises.isolation.student_side import serve; serve()"
)


class Limits(msgspec.Struct, frozen=True):
    """The resource limits of a student's code. Exceeding one fails the test.

    Parameters
    ----------
    callback_seconds : float
        The CPU time of one callback. A callback that blocks is stopped after five times as long, and that
        is also the CPU limit of a notebook cell. On Windows only the longer limit applies.
    seconds : float
        The wall-clock time of one test, and of running all cells of a notebook. A search that its own
        `seconds` limit does not count.
    megabytes : int
        The memory; enforced only on Linux.
    kilobytes : int
        The output that the nodes may print in one test.
    """

    callback_seconds: float = 2.0
    seconds: float = 60.0
    megabytes: int = 1000
    kilobytes: int = 1000


class Stopped(NodesGone):  # must not be caught by nodes or checkers
    """The student process exited or was killed during a test."""


class Ungradable(BaseException):  # must not be caught by nodes or checkers
    """A test does something that would not work as it does with the class in its own process."""


class _Overhead:
    """A reentrant context whose CPU time does not count toward the `seconds` of a search."""

    def __init__(self) -> None:
        self._depth, self._began = 0, 0.0

    def __enter__(self) -> None:
        if not self._depth and running_clock.get():
            self._began = cpu_time()
        self._depth += 1

    def __exit__(self, *_: object) -> None:
        self._depth -= 1
        if not self._depth and (clock := running_clock.get()):
            clock.correct(self._began - cpu_time())


class Connection:
    """A subprocess that runs `student_side`. One thread makes the requests, and another only watches their deadline.

    Parameters
    ----------
    limits : Limits
        Its resource limits.
    folder : path, optional
        A folder from which it can import modules, such as those beside a notebook.
    """

    def __init__(self, limits: Limits, folder: Path | None = None) -> None:
        self.limits = limits
        self.printed: list[str] = []
        """What the nodes have printed."""
        self.until = time.monotonic() + limits.seconds
        """The deadline of the current test, in `time.monotonic` seconds."""
        self.overhead = _Overhead()
        self._search: SearchClock | None = None
        self._search_s = 0.0
        """How much of that search's time was added to the deadline."""
        self._must_forget = False
        self._last = 0
        self._forgotten: list[int] = []
        self._due = float("inf")
        self._stop_reason = ""
        self._process = subprocess.Popen(
            [sys.executable, "-c", _BOOTSTRAP, json.dumps(_paths(folder))],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env={name: value for name, value in os.environ.items() if name != SEEDS}
            | _ONE_THREAD
            | _FIXED_HASHES,
        )
        self._ended = threading.Event()
        self._watch = threading.Thread(target=self._watch_deadline, name="agentflow-student", daemon=True)
        self._watch.start()
        self._send(
            {
                "seconds": limits.callback_seconds,
                "output": limits.kilobytes * 1000,
                "megabytes": limits.megabytes,
            }
        )

    @property
    def is_closed(self) -> bool:
        """Whether the process was stopped."""
        return bool(self._stop_reason)

    def new_number(self) -> int:
        """Return a number for a new node or search."""
        self._last += 1
        return self._last

    def forget(self, number: int, *, is_large: bool = False) -> None:
        """Free a node or search with a later request, because a finalizer can run in the middle of one."""
        self._forgotten.append(number)
        self._must_forget |= is_large or len(self._forgotten) > FORGET_BATCH

    def request(self, *request: Any, timeout: float | None = None) -> Any:
        """Call a method of `student_side.Nodes` with plain data, and return plain data."""
        if self._must_forget:
            gone, self._must_forget = self._forgotten[:], False
            del self._forgotten[: len(gone)]
            self.request("forget", gone)
        if timeout is None:
            timeout = WALL_TIME_FACTOR * self.limits.callback_seconds
        clock, began = running_clock.get(), time.monotonic()
        self._allow_for(clock)
        self._due = min(began + timeout, self.until)
        try:
            self._send(request)
            data = self._read(int.from_bytes(self._read(4), "big"))
        except (OSError, ValueError):
            raise Stopped(self._reason()) from None
        finally:
            self._due = math.inf
        error, answer, printed, work_s = loads(data, by_number)
        if printed:
            self.printed.append(str(printed))
        if clock is not None:
            clock.correct(WORK_SHARE * max(0.0, min(time.monotonic() - began, work_s)))
        if error:
            raise Stopped(f"the process of the nodes failed: {error}")
        return answer

    def _allow_for(self, clock: SearchClock | None) -> None:
        """Move the deadline by the time of searches, which are slower here and end by their own clock."""
        if (search := self._search) is not None and search.seconds < math.inf:
            taken = min(search.wall_s, SEARCH_TIME_FACTOR * max(search.seconds, 1))
            self.until += taken - self._search_s
            self._search_s = taken
        if clock is not search:
            self._search, self._search_s = clock, 0.0

    def _send(self, value: Any) -> None:
        data = pickle.dumps(value)
        inlet = self._process.stdin
        assert inlet is not None
        inlet.write(len(data).to_bytes(4, "big") + data)
        inlet.flush()

    def _read(self, size: int) -> bytes:
        outlet = self._process.stdout
        assert outlet is not None
        data = outlet.read(size)
        if len(data) < size:
            raise OSError("the process has ended")
        return data

    def _reason(self) -> str:
        if self._stop_reason:
            return self._stop_reason
        with contextlib.suppress(subprocess.TimeoutExpired):
            status = self._process.wait(1.0)
            how = f"by signal {-status}" if status < 0 else f"with status {status}"
            return f"the process of the nodes ended {how}; did a callback end it?"
        return "the process of the nodes closed its files"

    def _watch_deadline(self) -> None:
        """Kill the process if a response is overdue."""
        while not self._ended.wait(0.1):
            now = time.monotonic()
            if now > self._due:
                self._stop_reason = (
                    f"the test took more than {self.limits.seconds:g} s"
                    if now > self.until
                    else f"a callback did not return within {WALL_TIME_FACTOR * self.limits.callback_seconds:g} s; "
                    "does it block, or is there an infinite loop?"
                )
                self._process.kill()
                return

    def close(self) -> None:
        """Kill the process, and wait for it to exit."""
        self._stop_reason = "the check is over, and the nodes are gone; exercise.replay(...) repeats the run"
        self._ended.set()
        self._process.kill()
        for file in (self._process.stdin, self._process.stdout):
            with contextlib.suppress(OSError):
                if file is not None:
                    file.close()
        self._process.wait()
        self._watch.join()


def _paths(folder: Path | None) -> list[str]:
    """Return the process's `sys.path`: it includes the student's folder and excludes the teacher's."""
    home = str(Path(agentflow.__file__).resolve().parent.parent)
    if folder is None:
        return [*sys.path, home]
    return [str(folder), *(path for path in sys.path if path == home or path not in ("", os.getcwd())), home]


_FIXED_HASHES: Final = {"PYTHONHASHSEED": "0"}
"""Gives sets the same order in every run, so that a grade can be repeated."""

_ONE_THREAD: Final = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1")
"""Limits numerical libraries to one thread, because a thread per core would use up much of the memory limit."""
