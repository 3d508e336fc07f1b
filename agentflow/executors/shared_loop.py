"""An event loop that runs many calls at once in one slot: in the slot's thread, or in its process.

Invariant: each call that is started is reported exactly once, unless the process dies. It has its own context, output
and CPU time, as if it ran alone.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import threading
import time
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from queue import SimpleQueue
from types import CoroutineType
from typing import Any, Final

from agentflow.errors import TaskCancelled
from agentflow.executors.base import (
    CPU_ELSEWHERE,
    CPU_OF_CHILDREN,
    THREAD_TIME,
    BoundCall,
    CallOutcome,
    Clock,
    Done,
    explain_unsent_global,
)
from agentflow.executors.processes import ProcessRunner
from agentflow.executors.remote import pack_outcome, unpack_outcome
from agentflow.executors.worker_process import receive_from_program, send_to_program
from agentflow.serialization.packing import pack
from agentflow.serialization.pickling import unpack_call
from agentflow.task_output import captured_output

MAX_THREADS: Final = 256
"""The threads that `asyncio.to_thread` may start. The default pool, sized by cores, would limit the concurrency."""

START, CANCEL, CLOSE = range(3)
"""The kinds of requests to the loop of a process."""


class SharedLoop:
    """Runs calls on an event loop. `run` is the slot's call; the other methods may be called from any thread.

    Parameters
    ----------
    report : callable
        `report(key, outcome)` is called on the loop when a call has ended.
    clock : callable
        Returns the time in seconds, for the timestamps of outcomes.

    Examples
    --------
    >>> loop = SharedLoop(lambda key, outcome: print(key, outcome.value))
    >>> loop.start(1, lambda: asyncio.sleep(0.01, "late"))
    >>> loop.start(2, lambda: asyncio.sleep(0, "early"))
    >>> loop.close()
    >>> loop.run()
    2 early
    1 late
    """

    def __init__(self, report: Done, clock: Clock = time.monotonic) -> None:
        self._report = report
        self._clock = clock
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._early: list[Callable[[], None]] = []
        """The requests that were made before the loop existed."""
        self._tasks: dict[int, asyncio.Task[CallOutcome]] = {}
        self._unbegun: dict[int, BoundCall] = {}
        """Removing a key claims the call, either to begin it or to withdraw it."""
        self._is_closed = False

    def start(self, key: int, call: BoundCall) -> None:
        """Start a call."""
        self._unbegun[key] = call
        self._soon(functools.partial(self._start, key))

    def withdraw(self) -> list[int]:
        """Cancel the calls that have not begun, even if the loop is blocked, and return their keys."""
        return [key for key in list(self._unbegun) if self._unbegun.pop(key, None) is not None]

    def cancel(self, key: int) -> None:
        """Raise `CancelledError` in a call where it waits. If it has not begun, it never does."""
        self._soon(functools.partial(self._cancel, key))

    def close(self) -> None:
        """Make `run` return once all calls have ended."""
        self._soon(self._close)

    def run(self) -> None:
        """Run the loop until it is closed and all calls have ended."""
        loop = asyncio.new_event_loop()
        loop.set_default_executor(
            ThreadPoolExecutor(MAX_THREADS, f"{threading.current_thread().name}/thread")
        )
        with self._lock:
            self._loop = loop
            while self._early:
                loop.call_soon(self._early.pop(0))
        # Unlike `asyncio.run`, this does not wait for the threads of cancelled calls, which would hold the slot.
        with contextlib.closing(loop):
            while self._tasks or not self._is_closed:
                # asyncio lets these two stop the loop. The call that awaits the task in question receives them too.
                with contextlib.suppress(SystemExit, KeyboardInterrupt):
                    loop.run_forever()
            if left := asyncio.all_tasks(loop):
                for task in left:
                    task.cancel()
                loop.run_until_complete(asyncio.wait(left))
            loop.run_until_complete(loop.shutdown_asyncgens())

    def _soon(self, request: Callable[[], None]) -> None:
        with self._lock:
            if self._loop is None:
                self._early.append(request)
                return
        with contextlib.suppress(RuntimeError):  # the loop has ended, so no call is left to cancel
            self._loop.call_soon_threadsafe(request, context=Context())

    def _start(self, key: int) -> None:
        steps = Steps(self._perform(key))
        task = self._tasks[key] = asyncio.get_running_loop().create_task(steps, context=Context())
        task.add_done_callback(functools.partial(self._end, key, steps))

    async def _perform(self, key: int) -> CallOutcome:
        if (call := self._unbegun.pop(key, None)) is None:
            return _cancelled(self._clock)
        outcome = CallOutcome(None, None, self._clock(), 0.0)
        with captured_output.in_context() as capture:
            try:
                value = call()
                outcome.value = await value if value.__class__ is CoroutineType else value
            except BaseException as error:
                outcome.error = error.with_traceback(error.__traceback__ and error.__traceback__.tb_next)
                explain_unsent_global(error)
        outcome.finished, outcome.cpu_s = self._clock(), CPU_ELSEWHERE.get() + CPU_OF_CHILDREN.get()
        if capture is not None:
            outcome.warnings = capture.warnings
            outcome.stdout = captured_output.render_carriage_returns(capture.take())
        return outcome

    def _end(self, key: int, steps: Steps, task: asyncio.Task[CallOutcome]) -> None:
        del self._tasks[key]
        self._unbegun.pop(key, None)
        outcome = _cancelled(self._clock) if task.cancelled() else task.result()
        outcome.cpu_s += steps.cpu_s
        self._stop_if_done()
        self._report(key, outcome)

    def _cancel(self, key: int) -> None:
        if key in self._tasks:
            self._tasks[key].cancel()

    def _close(self) -> None:
        self._is_closed = True
        self._stop_if_done()

    def _stop_if_done(self) -> None:
        if self._is_closed and not self._tasks:
            asyncio.get_running_loop().stop()


def _cancelled(clock: Clock) -> CallOutcome:
    return CallOutcome(None, TaskCancelled("the call was cancelled"), now := clock(), now)


class Steps(Coroutine[Any, Any, CallOutcome]):
    """Wraps a coroutine to add up the CPU time of its own steps, without that of the others on its thread."""

    def __init__(
        self, coroutine: Coroutine[Any, Any, CallOutcome], on_step: Callable[[], None] = lambda: None
    ) -> None:
        self._on_step = on_step
        self._coroutine = coroutine
        self.cpu_s = 0.0

    def send(self, value: Any) -> Any:  # noqa: D102
        return self._step(self._coroutine.send, value)

    def throw(self, *error: Any) -> Any:  # noqa: D102
        return self._step(self._coroutine.throw, *error)

    def close(self) -> None:  # noqa: D102
        self._coroutine.close()

    def __await__(self) -> Generator[Any, Any, CallOutcome]:
        return self._coroutine.__await__()

    def __getattr__(self, name: str) -> Any:
        """Pass on `cr_frame` and the like, which anyio and debuggers read from a task's coroutine."""
        return getattr(self._coroutine, name)

    def _step(self, resume: Callable[..., Any], *args: Any) -> Any:
        before = THREAD_TIME()
        try:
            return resume(*args)
        finally:
            self.cpu_s += THREAD_TIME() - before
            self._on_step()


class ProcessLoop:
    """Controls a `SharedLoop` in a process of a `ProcessRunner`, with the same methods.

    Parameters
    ----------
    runner : ProcessRunner
        Provides the process.
    key : int
        The key of the loop in the runner.
    run : str
        That of its first call, for which the process is prepared.
    report, clock
        As for `SharedLoop`.
    forward : callable
        Receives what the calls pass to `send_to_program`.
    """

    def __init__(
        self,
        runner: ProcessRunner,
        key: int,
        run: str,
        report: Done,
        clock: Clock,
        forward: Callable[[Any], None],
    ) -> None:
        self._forward = forward
        self._runner = runner
        self._key = key
        self._run = run
        self._report = report
        self._clock = clock
        self._requests: SimpleQueue[tuple[int, int]] = SimpleQueue()
        self._unsent: dict[int, BoundCall] = {}
        """Removing a key claims the call, either to send it or to withdraw it."""

    def launch(self, done: Done) -> None:
        """Run the loop in a free process, then call `done`."""
        self._runner.start_prepared(self._key, lambda: _serve, self._receive, done, self._run)

    def start(self, key: int, call: BoundCall) -> None:
        """Start a call."""
        self._unsent[key] = call
        self._requests.put((START, key))

    def cancel(self, key: int) -> None:
        """Cancel a call. One that still waits for the process is never sent."""
        if self._unsent.pop(key, None) is None:
            self._requests.put((CANCEL, key))
        else:
            self._report(key, _cancelled(self._clock))

    def close(self) -> None:
        """End the loop once all calls have ended."""
        self._requests.put((CLOSE, 0))

    def _receive(self, message: Any) -> None:
        """Handle a message from the process: None when it listens, the end of a call, or a message of a call."""
        if message is None:
            # This thread must keep reading, or both ends could block on a full pipe.
            threading.Thread(target=self._feed, name=f"{self._runner.name}/feed", daemon=True).start()
        elif type(message) is tuple:
            key, packed = message
            outcome, now = unpack_outcome(*packed), self._clock()
            outcome.started, outcome.finished = now - (outcome.finished - outcome.started), now
            self._report(key, outcome)
        else:
            self._forward(message)

    def _feed(self) -> None:
        kind, runner = START, self._runner
        while kind != CLOSE:
            kind, key = self._requests.get()
            if kind != START:
                runner.send(self._key, (kind, key, None))
            elif (call := self._unsent.pop(key, None)) is not None:
                try:
                    sent = functools.partial(
                        _call, runner.setup and runner.setup(None), pack(call, "the call")
                    )
                except Exception as error:
                    self._report(key, CallOutcome(None, error, now := self._clock(), now))
                else:
                    runner.send(self._key, (kind, key, sent))


# --- in the process ---------------------------------------------------------------------------------------


def _serve() -> None:
    loop = SharedLoop(lambda key, outcome: send_to_program((key, pack_outcome(outcome))))
    threading.Thread(target=_listen, args=(loop,), name="agentflow-listen", daemon=True).start()
    send_to_program(None)
    loop.run()


def _listen(loop: SharedLoop) -> None:
    with contextlib.suppress(
        EOFError, ConnectionError
    ):  # the program has ended, and this process ends with it
        while (request := receive_from_program())[0] != CLOSE:
            kind, key, call = request
            if kind == START:
                loop.start(key, call)
            else:
                loop.cancel(key)
    loop.close()


def _call(setup: Callable[[], None] | None, data: bytes) -> Any:
    if setup is not None:
        setup()
    return unpack_call(data)()
