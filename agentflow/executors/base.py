"""What a worker needs of a runner, and how a call becomes an `CallOutcome`.

Law: work that was started ends in exactly one call of `done`, whatever the user's function does, unless
`abandon` reported that it never ran, or the runner was closed.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Coroutine
from contextvars import Context
from threading import Thread
from types import CoroutineType
from typing import Any, Final, Protocol, TypeAlias, runtime_checkable

import msgspec

from agentflow.executors.captured_output import Capture, as_shown
from agentflow.executors.unsent_globals import explain_unsent_global

Call: TypeAlias = Callable[[], Any]
Clock: TypeAlias = Callable[[], float]


class CallOutcome(msgspec.Struct):
    """How one call ended.

    Parameters
    ----------
    value : Any
        What the call returned; None if it raised.
    error : BaseException or None
        What it raised, `SystemExit` and `KeyboardInterrupt` included.
    started, finished : float
        Seconds of the runner's clock.
    cpu_s : float
        Processor time that the call took.
    stdout : str
        What it printed to stdout and stderr, as a terminal would show it; the middle of a long text is left out.
    thread : str
        The thread or process that ran it.
    """

    value: Any
    error: BaseException | None
    started: float
    finished: float
    cpu_s: float = 0.0
    stdout: str = ""
    thread: str = ""

    @property
    def ok(self) -> bool:
        """Whether the call returned."""
        return self.error is None


Done: TypeAlias = Callable[[int, CallOutcome], None]


@runtime_checkable
class Runner(Protocol):
    """Runs a worker's attempts. The caller names each by a key, which must not be in use."""

    def start(self, key: int, call: Call, done: Done) -> None:
        """Run `call()` when a slot is free, then `done(key, outcome)` from the runner's own thread.

        If `call` returns a coroutine, it is run to its end on an event loop of its own.
        """
        ...

    def abandon(self, key: int) -> bool:
        """Take back work that has not begun: True if it will never run, so that `done` is not called.

        False if it runs or has run.
        """
        ...

    def replace(self, key: int) -> str | None:
        """Free the slot of work that runs too long, by killing it where that is possible.

        Returns the name of the thread or call that still runs (a Python thread cannot be killed), or None.
        `done` is still called when the work ends.
        """
        ...

    def close(self, timeout_secs: float) -> list[str]:
        """Drop work that has not begun, wait a moment for the rest, return the names of what still runs then."""
        ...


THREAD_TIME: Final[Clock] = getattr(time, "thread_time", time.process_time)
"""The processor time of the thread; in a browser there is one thread, and its clock is the process's."""


def perform(
    call: Call,
    clock: Clock = time.monotonic,
    capture: Capture | None = None,
    thread: str = "",
    cpu_clock: Clock = THREAD_TIME,
) -> CallOutcome:
    """Make a call and return its outcome; whatever the call raises is caught.

    The call has a context of its own, so that what one task sets in a `ContextVar` (NumPy's error state,
    the decimal context) is not seen by the next one on the same thread.

    Examples
    --------
    >>> perform(lambda: 6 * 7).value
    42
    >>> perform(lambda: exit(3)).error
    SystemExit(3)
    """
    value = error = None
    context = Context()
    started, cpu = clock(), cpu_clock()
    try:
        value = context.run(call)
        if value.__class__ is CoroutineType:
            value = context.run(_complete, value)
    except BaseException as caught:
        # Our own frame does not help the user, and would keep the call's arguments alive.
        error = caught
        error.__traceback__ = error.__traceback__ and error.__traceback__.tb_next
        explain_unsent_global(error)
        if capture is not None and capture.is_away:
            advise(error)
    cpu = cpu_clock() - cpu
    stdout = as_shown(capture.take()) if capture is not None and capture.size else ""
    try:
        return CallOutcome(value, error, started, clock(), cpu, stdout, thread)
    finally:
        del error


def advise(error: BaseException) -> None:
    """Add a note to the error of a task that asked for input where it has no terminal."""
    asked_in_vain = isinstance(error, EOFError) and "EOF when reading a line" in str(error)
    if asked_in_vain or type(error).__name__ == "BdbQuit":
        error.add_note(
            "the task runs in another process, which has no terminal; run.rerun(task, debug=True) calls it in "
            "yours, where pdb.set_trace() and input() work"
        )


def _complete(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine to its end; beside a loop that already runs in this thread, in another thread."""
    import asyncio

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        with asyncio.Runner() as runner:
            return runner.run(coroutine)
    outcomes: list[CallOutcome] = []
    thread = Thread(target=lambda: outcomes.append(perform(lambda: _complete(coroutine))), daemon=True)
    thread.start()
    thread.join()
    if outcomes[0].error is not None:
        raise outcomes[0].error
    return outcomes[0].value
