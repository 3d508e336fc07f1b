"""Implements `Cluster(initializer=)`: a function that each thread or process calls once, before its first task.

It travels with the `CallerSettings` of a run, so it reaches every executor, and the programs of a home each have their own.

Stored runs refer to `Initializer` by name.
"""

from __future__ import annotations

import contextlib
import contextvars
import functools
import inspect
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import BrokenExecutor
from pathlib import Path
from typing import Any, Final
from uuid import uuid4

from agentflow._util.system.forks import free_in_children
from agentflow._util.text import short_repr
from agentflow.core.scheduling.signatures import name_of
from agentflow.errors import InvalidConfig
from agentflow.execution.task_context.initialized_globals import InitializedGlobals
from agentflow.executors.leaks import detector
from agentflow.executors.run_folder import RUN_FOLDER
from agentflow.objects.temporary_values import TemporaryValue
from agentflow.serialization.exceptions import message_of
from agentflow.serialization.packing import pack
from agentflow.serialization.pickling import unpack_call, with_class_versions

KEPT_INITIALIZERS: Final = 8
"""A process at a home outlives its programs, so it keeps the state of only this many of their initializers."""

PIPED_BYTES: Final = 1 << 16
"""A larger initializer goes to the worker's processes in one file, instead of with each batch."""


def initializer_of(fn: Callable[..., object] | None, args: Iterable[Any]) -> Initializer | None:
    """Validate the `initializer` and `initargs` of a cluster."""
    if not isinstance(args, Iterable):
        raise InvalidConfig(
            f"initargs must be a tuple; write initargs=({short_repr(args)},)", field="initargs"
        )
    args = tuple(args)
    if fn is None and not args:
        return None
    if not callable(fn) or inspect.iscoroutinefunction(fn):
        raise InvalidConfig(
            f"initializer must be a plain function, not {short_repr(fn)}", field="initializer"
        )
    return Initializer(uuid4().hex, _State(functools.partial(fn, *args), None))


class Initializer:
    """The initializer of one cluster. Any thread may use it; `_lock` guards its pickle and its file.

    Parameters
    ----------
    token : str
        Identifies it in all processes.
    source : _State, bytes or Path
        Its state in the program that created it; elsewhere its pickled call, or a file with that.
    """

    def __init__(self, token: str, source: _State | bytes | Path) -> None:
        self.token = token
        self._source = source
        self._state = source if isinstance(source, _State) else None
        self._file: TemporaryValue | None = None

    @property
    def call(self) -> functools.partial[Any] | None:
        """The function with its arguments, if this process has created or used it."""
        return None if self._state is None else self._state.call

    def prepare(self, call: functools.partial[Any]) -> None:
        """Initialize this thread unless that was done, and give a call the globals that were set."""
        if self._state is None:
            self._state = self._received_state()
        self._state.prepare(call)

    def _received_state(self) -> _State:
        with _lock:
            state = _received.pop(self.token, None)
            if state is None:
                pickled = self._pickled()
                call = unpack_call(pickled.read_bytes() if isinstance(pickled, Path) else pickled)
                state = _State(call, InitializedGlobals(call))
            _received[self.token] = state
            if len(_received) > KEPT_INITIALIZERS:
                del _received[next(iter(_received))]
            return state

    def for_batch(self, new_path: Callable[[], str]) -> Initializer:
        """Return a form that is cheap to send to a process on this machine, and valid while this object lives."""
        with _lock:
            pickled = self._pickled()
            if isinstance(pickled, Path) or len(pickled) <= PIPED_BYTES:
                return self
            # A cleaner of temporary files may have removed the file.
            if self._file is None or not Path(self._file.path).exists():
                file = TemporaryValue(new_path(), len(pickled))
                Path(file.path).write_bytes(pickled)
                self._file = file
            return Initializer(self.token, Path(self._file.path))

    def _pickled(self) -> bytes | Path:
        with _lock:
            if isinstance(self._source, _State):
                with with_class_versions():  # as the calls are, so that both have the same classes
                    self._source = pack(self._source.call, "the initializer")
            return self._source

    def __reduce__(self) -> tuple[Any, ...]:
        return Initializer, (self.token, self._pickled())


class _State:
    """What an initializer has done in this process. Each thread changes only its part of `_thread`.

    There are no `variables` in the program that defined it, where tasks see its globals anyway.
    """

    def __init__(self, call: functools.partial[Any], variables: InitializedGlobals | None) -> None:
        self.call = call
        self._variables = variables
        self._thread = threading.local()

    def prepare(self, call: functools.partial[Any]) -> None:
        if not hasattr(self._thread, "failure"):
            self._initialize_thread()
        if self._thread.failure:
            raise BrokenExecutor(self._thread.failure)
        # Each task has a new context, which would lack settings such as the precision of `decimal`.
        for variable, value in self._thread.context.items():
            variable.set(value)
        if self._variables is not None:
            self._variables.give_to(call)

    def _initialize_thread(self) -> None:
        self._thread.context = contextvars.Context()
        try:
            with detector.exempt(), RUN_FOLDER.keeping(), _outside_loop():
                self._thread.context.run(self.call)
        except (Exception, SystemExit) as error:
            self._thread.failure = (
                f"the initializer {name_of(self.call)} raised {type(error).__name__}: {message_of(error)}; "
                "correct it, and create the cluster again"
            )
            raise BrokenExecutor(self._thread.failure) from error
        self._thread.failure = ""
        if self._variables is not None:
            self._variables.collect()


def forget_initializers() -> None:
    """Make the initializers of other processes run again here, for the calls that are unpickled from now on."""
    with _lock:
        _received.clear()


@contextlib.contextmanager
def _outside_loop() -> Iterator[None]:
    """Hide the running loop and its task. An initializer may call `asyncio.run`, even if the first task is a coroutine."""
    import asyncio

    with contextlib.ExitStack() as stack:
        if (loop := asyncio._get_running_loop()) is not None:
            if (task := asyncio.current_task()) is not None:
                asyncio._leave_task(loop, task)
                stack.callback(asyncio._enter_task, loop, task)
            asyncio._set_running_loop(None)
            stack.callback(asyncio._set_running_loop, loop)
        yield


_lock: Final = free_in_children(threading.RLock())
_received: Final[dict[str, _State]] = {}
"""The initializers of other processes by token, the most recently used last. Guarded by `_lock`."""
