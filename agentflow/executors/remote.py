"""Wrappers that carry a call to another thread, process or machine, and its outcome back.

Nothing that a task returns, raises or logs can break the pool that runs it.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable
from typing import Any, TypeAlias

import msgspec

from agentflow._util.patching import BORROWED, FOR_TASKS
from agentflow.errors import AgentflowError, RemoteError
from agentflow.executors.base import BoundCall, CallOutcome, Clock, add_terminal_hint, perform
from agentflow.executors.nested_processes import pickle_main_by_value
from agentflow.executors.peak_memory import peak_meter
from agentflow.executors.timeouts import MarkFile
from agentflow.serialization.exceptions import pack_exception, unpack_exception
from agentflow.serialization.packing import pack
from agentflow.serialization.pickling import dumps, unpack, unpack_call
from agentflow.task_output import captured_output
from agentflow.task_output.log_records import Relay, process_id, settings

Packed: TypeAlias = tuple[bytes, bytes | None, tuple[Any, ...]]
"""The parts of an outcome: value, exception, and the rest."""


class SentCall:
    """A call that any executor can run. It is pickled with cloudpickle, but only if the executor pickles it.

    Parameters
    ----------
    call : callable
        The call.
    capture : int
        The number of characters of output to keep; 0 disables capturing.
    program : bytes
        The program's pickled logging configuration; empty while the call is still in the program's process.
    mark : MarkFile, optional
        Where the call marks its start, if it has a timeout.
    """

    def __init__(
        self,
        call: BoundCall,
        capture: int = captured_output.LIMIT,
        program: bytes = b"",
        mark: MarkFile | None = None,
    ) -> None:
        self._mark = mark
        self._call = call
        self._capture = capture
        self._program = program
        self.__name__ = getattr(call, "__name__", None) or "task"  # shown by the engine's own dashboard

    def __reduce__(self) -> tuple[Any, ...]:
        if isinstance(self._call, _PickledCall):
            return _sent_call, (self._call.data, self._capture, self._program, self._mark)
        return _sent_call, (pack(self._call, "the call"), self._capture, dumps(settings()), self._mark)

    def packed(self) -> SentCall:
        """Return a copy with the call already pickled, or raise `Unpicklable`.

        This is for engines that always pickle, whose own errors for such a failure are long and unclear.
        """
        make, parts = self.__reduce__()
        made: SentCall = make(*parts)
        return made

    def __call__(self) -> SentOutcome | None:
        """Run the call in the current thread. Return None instead if it cannot mark its start, and so would never time out."""
        if self._mark is not None and not self._mark.is_usable:
            return None
        thread = threading.current_thread().name
        return SentOutcome(*run_captured(self._call, self._capture, self._program, thread=thread))


def run_captured(
    call: BoundCall,
    limit: int,
    program: bytes,
    *,
    thread: str,
    owns_process: bool = False,
    send: Callable[[bytes], None] | None = None,
) -> tuple[CallOutcome, bytes]:
    """Run a call. Return its outcome and, if this is not the program's process, its pickled log records.

    Parameters
    ----------
    call : callable
        The call.
    limit : int
        The number of characters of output to keep; 0 disables capturing.
    program : bytes
        The program's pickled logging configuration; empty in the program's own process.
    thread : str
        The name of the thread or process, for the outcome.
    owns_process : bool
        Whether to attribute the output, log records and CPU time of all threads to the task.
    send : callable, optional
        Sends each log record to the program while the call is running.
    """
    known = unpack(program) if program else None
    relay = (
        None
        if known is None or known.process == process_id()
        else Relay(known, everywhere=owns_process, send=send)
    )
    kind = captured_output.SharedCapture if owns_process else captured_output.Capture
    capture = kind(limit, is_remote=relay is not None) if limit else None
    cpu_clock = time.process_time if owns_process else time.thread_time
    if capture is not None:
        captured_output.begin(capture)
    # An engine's thread in the program's own process may begin a call after the cluster has closed.
    held = () if owns_process else (FOR_TASKS,) if relay is None else (FOR_TASKS, BORROWED)
    holder = object()
    try:
        for patches in held:
            patches.hold(holder)
        if relay is not None:
            pickle_main_by_value()
            relay.begin()
            peak_meter().enter()
        outcome = perform(call, capture=capture, thread=thread, cpu_clock=cpu_clock)
    finally:
        for patches in held:
            patches.release(holder)
        logged = b"" if relay is None else relay.end()
        if capture is not None:
            captured_output.end()
    if relay is not None:
        outcome.peak_bytes = peak_meter().leave(outcome.finished - outcome.started)
        if capture is None and outcome.error is not None:
            add_terminal_hint(outcome.error)
    return outcome, logged


class SentOutcome:
    """An outcome and its log records, in a form that can be returned to the program.

    Examples
    --------
    >>> SentOutcome(perform(lambda: 42)).outcome(time.monotonic).value
    42
    """

    def __init__(self, outcome: CallOutcome, logged: bytes = b"", pid: int | None = None) -> None:
        self._outcome = outcome
        self.logged = logged
        self._pid = os.getpid() if pid is None else pid

    def __reduce__(self) -> tuple[Any, ...]:
        return _sent_outcome, (*pack_outcome(self._outcome), self.logged, self._pid)

    def outcome(self, clock: Clock) -> CallOutcome:
        """Return the outcome with its times converted to `clock`.

        Clocks of different machines are not comparable, so a call from another process is treated as having
        just finished.
        """
        outcome, now = self._outcome, clock()
        age = time.monotonic() - outcome.finished if self._pid == os.getpid() else 0.0
        finished = now - age
        started = finished - (outcome.finished - outcome.started)
        name = outcome.thread if self._pid == os.getpid() else f"process {self._pid}"
        return msgspec.structs.replace(outcome, started=started, finished=finished, thread=name)


def pack_outcome(outcome: CallOutcome) -> Packed:
    """Pickle an outcome. A value that cannot be pickled is replaced by an `Unpicklable` error."""
    value, error = b"", outcome.error
    if error is None:
        try:
            value = pack(outcome.value, "the result")
        except AgentflowError as unpicklable:
            error = unpicklable
    packed = None if error is None else pack_exception(error)
    return value, packed, msgspec.structs.astuple(outcome)[2:]


def unpack_outcome(value: bytes, error: bytes | None, rest: tuple[Any, ...]) -> CallOutcome:
    """Rebuild an outcome from the output of `pack_outcome`."""
    try:
        if error is not None:
            return CallOutcome(None, unpack_exception(error), *rest)
        return CallOutcome(unpack(value), None, *rest)
    except Exception as unreadable:
        fact = f"the task's result cannot be read here: {type(unreadable).__name__}: {unreadable}"
        return CallOutcome(
            None, RemoteError(f"{fact}; the modules it needs must be importable on both sides"), *rest
        )


def _sent_call(call: bytes, capture: int, program: bytes, mark: MarkFile | None) -> SentCall:
    return SentCall(_PickledCall(call), capture, program, mark)


class _PickledCall:
    """A call that is unpickled only when it runs, so that a failure to unpickle it becomes the task's error."""

    def __init__(self, data: bytes) -> None:
        self.data = data

    def __call__(self) -> Any:
        return unpack_call(self.data)()


def _sent_outcome(
    value: bytes, error: bytes | None, rest: tuple[Any, ...], logged: bytes, pid: int
) -> SentOutcome:
    return SentOutcome(unpack_outcome(value, error, rest), logged, pid)
