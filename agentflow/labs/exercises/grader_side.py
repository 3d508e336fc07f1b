"""The grader's side of a student's process: starts it, asks it, and ends it when it takes too long.

Law: the student's process is told of one event at a time. What comes back is data (see `values`), and everything is
judged here.

`StudentProcess.node` makes what a `Simulation` or `explore` takes for a class: its objects are nodes like any other, whose
callbacks run over there.
"""

from __future__ import annotations

import contextlib
import copy
import hashlib
import json
import os
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import cloudpickle
import msgspec

import agentflow
from agentflow.core.context import Context, state_of
from agentflow.core.machine import Answer, Note, Send
from agentflow.executors.packing import pack
from agentflow.labs.exercises.pickling import contains_opaque, dumps_in_grader, loads_in_grader
from agentflow.simulation.node_states import NodesGone

__all__ = ["SEEDS", "Limits", "MissingAttribute", "Stopped", "StudentProcess"]

SEEDS: Final = "AGENTFLOW_SEEDS"
"""The environment variable that names a teacher's file of seeds."""

FORGET_BATCH: Final = 200
"""Nodes that nobody needs any more are let go of by so many at once."""

WALL_TIME_FACTOR: Final = 5
"""How many times as long as it may compute a callback may take: other programs want the processor too."""

_BOOTSTRAP: Final = (
    "import json, sys; sys.path[:] = json.loads(sys.argv.pop()); "
    "from agentflow.labs.exercises.student_side import serve; serve()"
)


class Limits(msgspec.Struct, frozen=True):
    """What a student's program may use; what needs more is a failed test.

    Parameters
    ----------
    callback_seconds : float
        How long one callback may compute. One that waits is ended after five times as long, and a cell of a notebook may
        compute for so long. Windows cannot tell computing from waiting: there both are ended after five times as long.
    seconds : float
        How long one test may take, and the cells of a notebook.
    megabytes : int
        How much memory, where the system can see to that: on Linux.
    kilobytes : int
        How much its nodes may print in a test.
    """

    callback_seconds: float = 2.0
    seconds: float = 60.0
    megabytes: int = 1000
    kilobytes: int = 1000


class Stopped(NodesGone):  # no node and no judge may catch it
    """The student's process has ended, or was ended, in the middle of a test."""


class MissingAttribute(AttributeError):
    """A test looks at an attribute that the student's node does not have."""


class StudentProcess:
    """A process with one student's class in it.

    Parameters
    ----------
    limits : Limits
        What it may use.
    folder : path, optional
        Where it runs; modules beside a notebook are found there.
    """

    def __init__(self, limits: Limits, folder: Path | None = None) -> None:
        self.limits = limits
        self.printed: list[str] = []
        """What the nodes have printed."""
        self.until = time.monotonic() + limits.seconds
        """When the test has taken too long."""
        self._last = 0
        self._forgotten: list[int] = []
        self._due = float("inf")
        self._stop_reason = ""
        self._process = subprocess.Popen(
            [sys.executable, "-c", _BOOTSTRAP, json.dumps(_paths(folder))],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env={name: value for name, value in os.environ.items() if name != SEEDS} | _ONE_THREAD,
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

    # --- the class ----------------------------------------------------------------------------------------

    def take(self, make: Any) -> None:
        """Send a class there."""
        # By value: to import its module there might bring along what the student is not to see.
        module = sys.modules.get(getattr(make, "__module__", None) or "__main__")
        own = module is not None and module.__name__ != "__main__"
        if own:
            cloudpickle.register_pickle_by_value(module)
        try:
            pickled = pack(make, "the class", advice="make it in the node's on_start")
        finally:
            if own:
                cloudpickle.unregister_pickle_by_value(module)
        self._request("take", pickled, timeout=self.limits.seconds)

    def look(self, cells: Sequence[str], name: str, file: Path) -> str:
        """Run the cells of a file there, in its folder, and load a class; return the reason if there is none."""
        each = WALL_TIME_FACTOR * self.limits.callback_seconds
        wrong: str = self._request("look", list(cells), name, str(file), each, timeout=self.limits.seconds)
        return wrong

    def shared(self) -> str:
        """Return the name of something that nodes shared since this was asked last, in place of messages."""
        name: str = self._request("shared")
        return name

    def node(self) -> Any:
        """Make a node that lives there: this method stands for the class."""
        return _ProxyNode(self)

    # --- nodes --------------------------------------------------------------------------------------------

    def begin(self, ctx: Context, life: int, stable: dict[Any, Any]) -> tuple[_Checkpoint, Any]:
        """Begin a life of a node; return where it is and what it did."""
        self._last += 1
        state = state_of(ctx)  # explore would count ctx.now and ctx.random as uses by the node
        event = dumps_in_grader((ctx.id, ctx.peers, life, state.now, state.random.getstate(), stable))
        return _Checkpoint(self._last, self._forgotten, None, event), self._request(
            "advance", self._last, [event]
        )

    def call(
        self, checkpoint: _Checkpoint, kind: str, args: tuple[Any, ...], ctx: Context | None
    ) -> tuple[_Checkpoint, Any]:
        """Call a callback of a node; return where it is then and what it did."""
        event = dumps_in_grader(
            (kind, args, None if ctx is None else (state_of(ctx).now, ctx.peers, state_of(ctx).timers))
        )
        number, checkpoint.number = checkpoint.number, None
        events = [event]
        if number is None:  # a copy has taken the node further
            number = self._last = self._last + 1
            events = [*checkpoint.history(), event]
        return _Checkpoint(number, self._forgotten, checkpoint, event), self._request(
            "advance", number, events
        )

    # --- the conversation ---------------------------------------------------------------------------------

    def _request(self, *request: Any, timeout: float | None = None) -> Any:
        if len(self._forgotten) > FORGET_BATCH:
            gone = self._forgotten[:]
            del self._forgotten[: len(gone)]
            self._request("forget", gone)
        if timeout is None:
            timeout = WALL_TIME_FACTOR * self.limits.callback_seconds
        self._due = min(time.monotonic() + timeout, self.until)
        try:
            self._send(request)
            size = self._read(4)
            error, answer = loads_in_grader(self._read(int.from_bytes(size, "big")))
        except (OSError, ValueError):
            raise Stopped(self._reason()) from None
        finally:
            self._due = float("inf")
        if error:
            raise Stopped(f"the process of the nodes failed: {error}")
        return answer

    def _send(self, value: Any) -> None:
        data = dumps_in_grader(value)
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
        """End the process when it takes too long to answer."""
        while not self._ended.wait(0.1):
            now = time.monotonic()
            if now > self._due:
                self._stop_reason = (
                    f"the test took more than {self.limits.seconds:g} s"
                    if now > self.until
                    else f"a callback did not return within {WALL_TIME_FACTOR * self.limits.callback_seconds:g} s; "
                    "does it wait for something, or is it a loop without an end?"
                )
                self._process.kill()
                return

    def close(self) -> None:
        """End the process."""
        self._stop_reason = (
            "the check is over, and the nodes are gone; exercise.replay(...) makes the run again"
        )
        self._ended.set()
        self._process.kill()
        for file in (self._process.stdin, self._process.stdout):
            with contextlib.suppress(OSError):
                if file is not None:
                    file.close()
        self._process.wait()
        self._watch.join()


def _paths(folder: Path | None) -> list[str]:
    """Say where that process finds modules: a student's own beside the notebook, and none in the teacher's folder."""
    home = str(Path(agentflow.__file__).resolve().parent.parent)
    if folder is None:
        return [*sys.path, home]
    return [str(folder), *(path for path in sys.path if path == home or path not in ("", os.getcwd())), home]


_ONE_THREAD: Final = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1")
"""Libraries that start a thread for each processor take much of the memory that a student may use."""


class _Checkpoint:
    """One state of a node in the student's process, and the events that led to it.

    A node and its copies share a place, so a copy costs nothing, and `explore` makes many. The first one to go on takes
    the student's object along. Each other one gets a new object that goes through the same events: unlike a deep copy, that
    is exact for closures too.
    """

    def __init__(self, number: int, forgotten: list[int], before: _Checkpoint | None, event: bytes) -> None:
        self.number: int | None = number
        """The number of the student's object, as long as that is in this state."""
        self.is_shared: bool = before is not None and before.is_shared
        """Whether the node was ever copied."""
        self._forgotten, self._before, self._event = forgotten, before, event

    def history(self) -> list[bytes]:
        """Return all events of the node's life, the oldest first."""
        events = []
        checkpoint: _Checkpoint | None = self
        while checkpoint is not None:
            events.append(checkpoint._event)
            checkpoint = checkpoint._before
        return events[::-1]

    def __del__(self) -> None:
        # Told with the next question, for this may come at any moment.
        if self.number is not None:
            self._forgotten.append(self.number)


class _ProxySlots:
    """Where a node really is: beside its attributes, which are the student's."""

    __slots__ = ("_checkpoint", "_process")

    _process: StudentProcess
    _checkpoint: _Checkpoint | None


class _ProxyNode(_ProxySlots):
    """Stands for a node of the student's: it has the attributes that the other one has."""

    stable: dict[Any, Any]

    def __getattr__(self, name: str) -> Any:
        raise MissingAttribute(f"the node has no attribute {name!r}, and this test looks at it")

    def __init__(self, process: StudentProcess) -> None:
        self._process = process
        self._checkpoint = None

    def __deepcopy__(self, memo: dict[int, Any]) -> _ProxyNode:
        clone = object.__new__(type(self))
        memo[id(self)] = clone
        clone._process, clone._checkpoint = self._process, self._checkpoint
        if self._checkpoint is not None:
            self._checkpoint.is_shared = True
        vars(clone).update(copy.deepcopy(vars(self), memo))
        return clone

    def on_start(self, ctx: Context) -> None:
        """Begin a first life."""
        self._begin(ctx, 1)

    def on_recover(self, ctx: Context) -> None:
        """Begin a later one."""
        self._begin(ctx, 2)

    def _begin(self, ctx: Context, life: int) -> None:
        self._checkpoint, done = self._process.begin(ctx, life, dict(self.stable.items()))
        self._apply(done, ctx)

    def on_message(self, msg: Any, source: str, ctx: Context) -> None:
        """Pass on a message."""
        self._call("message", (source, msg), ctx)

    def on_local(self, msg: Any, ctx: Context) -> None:
        """Pass on what the node's user says."""
        self._call("local", (ctx.request, msg), ctx)

    def on_timer(self, name: str, ctx: Context) -> None:
        """Pass on that a timer rings."""
        self._call("timer", (name,), ctx)

    def on_crash(self) -> None:
        """Pass on that the end has come."""
        if self._checkpoint is not None:
            self._checkpoint, _ = self._process.call(self._checkpoint, "crash", (), None)

    def _call(self, kind: str, args: tuple[Any, ...], ctx: Context) -> None:
        if self._checkpoint is not None:
            self._checkpoint, done = self._process.call(self._checkpoint, kind, args, ctx)
            self._apply(done, ctx)

    def _apply(self, done: Any, ctx: Context) -> None:
        """Do here what the node did there."""
        effects, timers, attributes, broken, printed = done
        if printed:
            self._process.printed.append(printed)
        state = state_of(ctx)
        state.timers.clear()  # in place: the machine may be iterating over the timers that are due
        state.timers.update(timers)
        for kind, *args in effects:
            if kind == "send":
                state.effects.append(Send(*args))
            elif kind == "answer":
                state.effects.append(Answer(*args))
            else:
                state.effects.append(Note(*args))
        if broken:
            self._checkpoint = None
        else:
            mine = vars(self)
            for name in [name for name in mine if name not in attributes]:
                del mine[name]
            mine.update(attributes)
            if self._checkpoint is not None and self._checkpoint.is_shared and contains_opaque(attributes):
                # What a closure holds is not visible here, so only equal histories prove equal states.
                mine["_history"] = hashlib.blake2b(b"".join(self._checkpoint.history())).digest()
