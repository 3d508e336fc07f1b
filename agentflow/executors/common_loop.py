"""The one event loop of a process on which tasks use clients and semaphores that outlive a call.

Such an object belongs to the loop on which it was first used, so this loop lasts as long as the process. It has a thread
only while it has tasks, or while the threads live for whose calls that thread was set up. A call keeps its slot, whose own
loop waits for it.
"""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import contextvars
import logging
import threading
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any, Final

from agentflow._util.system.forks import in_children
from agentflow.executors.base import CPU_ELSEWHERE, CallOutcome
from agentflow.executors.shared_loop import MAX_THREADS, Steps
from agentflow.task_output import captured_output
from agentflow.task_output.log_records import keep_relay_in_context

_log = logging.getLogger("agentflow.executors")

BLOCKED_SECS: Final = 5.0
"""After the loop has been blocked for this long, new calls do without it. The call that blocks may be waiting for them."""

POLL_SECS: Final = 0.1
"""How often a loop without calls checks whether the asyncio tasks and the threads that keep it have ended."""


async def on_common_loop(call: Callable[[], Awaitable[Any]], set_up: Callable[[], None] | None = None) -> Any:
    """Await `call()` on the common loop, in this context. A cancellation is passed on, and waits for the call to end.

    `set_up` is called first on the loop's thread. It may be slow on a new thread, so that thread then lasts as long as
    the caller's.
    """
    common, request = _common, _Request(call, set_up)
    keep_relay_in_context()
    with captured_output.kept_in_context(captured_output.current()):
        common.start(request)
        ended = asyncio.wrap_future(request.future)
        while not ended.done():
            try:
                await asyncio.wait([ended], timeout=None if request.task else common.patience_secs)
            except asyncio.CancelledError:
                if request.future.cancel():
                    raise
                common.cancel(request)
            if not common.patience_secs and request.future.cancel():
                common.warn_blocked()
                return await call()
    outcome = ended.result()
    CPU_ELSEWHERE.set(outcome.cpu_s)
    if outcome.error is not None:
        raise outcome.error
    return outcome.value


class _Request:
    """A call on its way to the loop. Cancelling `future` withdraws it, which succeeds only before it has begun."""

    def __init__(self, call: Callable[[], Awaitable[Any]], set_up: Callable[[], None] | None) -> None:
        self.call = call
        self.set_up = set_up
        self.caller = threading.current_thread()
        self.future: Future[CallOutcome] = Future()
        self.task: asyncio.Task[Any] | None = None


class _CommonLoop:
    """The loop and its thread. The public methods may be called from any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._has_thread = self._has_warned = False
        self._unbegun = 0
        self._tasks: set[asyncio.Task[CallOutcome]] = set()
        self._kept_for: set[threading.Thread] = set()
        """The callers that have set up the loop's thread, which owns this set."""
        self._is_setting_up = False
        self._moved_at = 0.0
        self._poll: asyncio.TimerHandle | None = None

    @property
    def patience_secs(self) -> float:
        """The time until the loop counts as blocked, if a call is waiting to begin and no other takes a step."""
        if self._is_setting_up:
            return BLOCKED_SECS
        return max(0.0, self._moved_at + BLOCKED_SECS - time.monotonic())

    def start(self, request: _Request) -> None:
        with self._lock:
            if self._loop is None:
                self._loop = asyncio.new_event_loop()
            if not self._has_thread:
                # From an empty context, since the thread belongs to no one task.
                thread = threading.Thread(
                    target=self._serve, args=(self._loop,), name="agentflow-async", daemon=True
                )
                contextvars.Context().run(thread.start)
                self._has_thread = True
            if not self._unbegun:
                self._note_step()
            self._unbegun += 1
            self._loop.call_soon_threadsafe(self._create_task, request)

    def cancel(self, request: _Request) -> None:
        assert request.task is not None, "a call that cannot be withdrawn has begun"
        request.task.get_loop().call_soon_threadsafe(request.task.cancel)

    def warn_blocked(self) -> None:
        if not self._has_warned:
            self._has_warned = True
            _log.warning(
                "an async task has blocked the event loop that it shares with others for %g s. Meanwhile new tasks get "
                "loops of their own, where global clients may fail; use `await asyncio.to_thread(...)` for what blocks",
                BLOCKED_SECS,
            )

    def close(self) -> None:
        with self._lock:
            if self._loop is not None and not self._has_thread:
                self._loop.close()
                self._loop = None

    def _serve(self, loop: asyncio.AbstractEventLoop) -> None:
        with ThreadPoolExecutor(MAX_THREADS, "agentflow-async/thread") as pool:
            loop.set_default_executor(pool)
            while True:
                with contextlib.suppress(SystemExit, KeyboardInterrupt):  # as in `SharedLoop.run`
                    loop.run_forever()
                with self._lock:
                    if not self._unbegun and not self._tasks:
                        self._has_thread = False
                        return

    def _note_step(self) -> None:
        self._moved_at = time.monotonic()

    def _create_task(self, request: _Request) -> None:
        steps = Steps(self._perform(request), self._note_step)
        self._tasks.add(task := asyncio.create_task(steps))

        def end(task: asyncio.Task[CallOutcome]) -> None:
            self._tasks.remove(task)
            self._stop_if_idle()
            if request.future.running():
                # A task that cancels itself and then returns at once has no result.
                outcome = (
                    CallOutcome(None, asyncio.CancelledError(), 0.0, 0.0)
                    if task.cancelled()
                    else task.result()
                )
                outcome.cpu_s = steps.cpu_s
                request.future.set_result(outcome)

        task.add_done_callback(end, context=contextvars.Context())

    async def _perform(self, request: _Request) -> CallOutcome:
        with self._lock:
            self._unbegun -= 1
        request.task, outcome = asyncio.current_task(), CallOutcome(None, None, 0.0, 0.0)
        if request.future.set_running_or_notify_cancel():
            try:
                if request.set_up is not None:
                    self._set_up(request.set_up, request.caller)
                outcome.value = await request.call()
            except BaseException as error:
                outcome.error = error
        return outcome

    def _set_up(self, set_up: Callable[[], None], caller: threading.Thread) -> None:
        self._kept_for.add(caller)
        self._is_setting_up = True
        try:
            set_up()
        finally:
            self._note_step()
            self._is_setting_up = False

    def _stop_if_idle(self) -> None:
        loop = asyncio.get_running_loop()
        if self._poll is not None:
            self._poll.cancel()
        if self._tasks:
            return
        self._kept_for = {each for each in self._kept_for if each.is_alive()}
        # A task may be left with which a client keeps its connection alive.
        if self._kept_for or asyncio.all_tasks():
            self._poll = loop.call_later(POLL_SECS, self._stop_if_idle)
        else:
            loop.stop()


_common = _CommonLoop()


def _reset_after_fork() -> None:
    global _common
    # Closing the parent's loop, as collecting it would, unregisters its sockets from the selector that both share.
    _inherited.append(_common)
    _common = _CommonLoop()


_inherited: Final[list[_CommonLoop]] = []
in_children(_reset_after_fork)
atexit.register(lambda: _common.close())
