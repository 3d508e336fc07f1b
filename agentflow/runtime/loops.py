"""The library's asyncio loop, which runs in one daemon thread per process.

The thread starts with its first user. When the last user's `release` returns, the thread has ended, its
tasks are cancelled and its file descriptors are closed.

The separate loop is why a busy notebook cell does not delay heartbeats: the cell blocks only the kernel's loop.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import contextvars
import inspect
import logging
import os
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

from agentflow._util.system.forks import free_in_children, in_children
from agentflow.errors import Refused
from agentflow.runtime.wait import interrupt_safe_future

current_agent: contextvars.ContextVar[str | None] = contextvars.ContextVar("agentflow.agent", default=None)
"""The name of the agent whose handler or activity is running."""

T = TypeVar("T")

_log = logging.getLogger("agentflow")


class LoopThread:
    """An event loop in a daemon thread, shared by reference counting.

    Examples
    --------
    >>> loops = LoopThread.acquire()
    >>> loops.call(lambda: 6 * 7)
    42
    >>> loops.release()
    """

    _shared: LoopThread | None = None
    _lock = free_in_children(threading.RLock())

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self._users = 0
        self._is_inherited = False
        self._stopping = False
        started = threading.Event()
        self._thread = threading.Thread(
            target=self._main, args=(started,), name="agentflow-loop", daemon=True
        )
        try:
            self._thread.start()
        except RuntimeError as error:
            self.loop.close()
            raise Refused(
                f"{error}, but a real-time cluster needs one; af.Simulation(...) needs no thread and also runs in a browser"
            ) from error
        started.wait()

    @classmethod
    def acquire(cls) -> LoopThread:
        """Return the process's loop thread, starting it if necessary, and count one more user."""
        with cls._lock:
            shared = cls._shared
            if shared is None or not shared._thread.is_alive():
                cls._shared = shared = cls()
            shared._users += 1
            return shared

    def release(self) -> None:
        """Count one user less. The last one stops the thread, and waits for that unless it runs on the loop."""
        cls = type(self)
        with cls._lock:
            self._users -= 1
            if self._users or self._is_inherited:
                return
            self._stopping = True
            if cls._shared is self:
                cls._shared = None
        self.loop.call_soon_threadsafe(self.loop.stop)
        if not self.is_on_loop:
            self._thread.join()

    @classmethod
    def forget(cls) -> None:
        """Discard the loop thread in a forked child, where it does not exist."""
        shared, cls._shared = cls._shared, None
        if shared is not None:
            shared._is_inherited = True

    @property
    def is_on_loop(self) -> bool:
        """Whether the caller is running in this loop's thread."""
        # A forking thread keeps its id in the child, so the id alone is not enough.
        return threading.get_ident() == self._thread.ident and not self._is_inherited

    def waker(self, fn: Callable[[], None]) -> LoopWaker:
        """Return a `LoopWaker` that calls `fn` on this loop."""
        return LoopWaker(self.loop, fn)

    def call(self, fn: Callable[[], T]) -> T:
        """Run `fn()` on the loop's thread and return its result."""
        if self.is_on_loop:
            return fn()
        return schedule_call(self.loop, fn).result()

    def start(self, coroutine: Coroutine[Any, Any, T]) -> concurrent.futures.Future[T]:
        """Like `asyncio.run_coroutine_threadsafe`, whose future an interrupt can leave locked."""
        loop, future = self.loop, interrupt_safe_future()

        def finish(task: asyncio.Task[T]) -> None:
            if task.cancelled():
                future.cancel()
            elif future.set_running_or_notify_cancel():
                _complete(future, task.result)

        def begin() -> None:
            task = loop.create_task(coroutine)
            task.add_done_callback(finish)
            future.add_done_callback(lambda _: task.done() or loop.call_soon_threadsafe(task.cancel))

        loop.call_soon_threadsafe(begin)
        return future

    def run(self, awaitable: Awaitable[T]) -> T:
        """Run an awaitable on the loop and block for its result; see `run_sync`."""
        ended = threading.Event()

        async def guarded() -> tuple[T | None, BaseException | None]:
            # A SystemExit that escaped from the task would stop the loop for all its other users.
            try:
                return await awaitable, None
            except (SystemExit, KeyboardInterrupt) as error:
                return None, error
            finally:
                ended.set()

        future = self.start(guarded())
        try:
            result, error = future.result()
        except KeyboardInterrupt:
            future.cancel()
            ended.wait(1.0)
            raise
        if error is not None:
            raise error
        return result  # type: ignore[return-value]

    def _main(self, started: threading.Event) -> None:
        asyncio.set_event_loop(self.loop)
        self.loop.call_soon(started.set)
        try:
            while not self._stopping:
                try:
                    self.loop.run_forever()
                except BaseException:
                    # A callback raised SystemExit or KeyboardInterrupt. Keep running for the loop's other users.
                    _log.exception("a callback tried to end agentflow's loop")
            self.loop.run_until_complete(self._shut_down())
        finally:
            asyncio.set_event_loop(None)
            self.loop.close()

    async def _shut_down(self) -> None:
        tasks = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self.loop.shutdown_asyncgens()
        await self.loop.shutdown_default_executor()


in_children(LoopThread.forget)


def schedule_call(loop: asyncio.AbstractEventLoop, fn: Callable[[], T]) -> concurrent.futures.Future[T]:
    """Schedule `fn()` on a loop from another thread, and return the future of its result."""
    future = interrupt_safe_future()
    loop.call_soon_threadsafe(_complete, future, fn)
    return future


def _complete(future: concurrent.futures.Future[T], fn: Callable[[], T]) -> None:
    try:
        future.set_result(fn())
    except BaseException as error:
        future.set_exception(error)


class LoopWaker:
    """Schedules a callback on an event loop from any thread.

    On Linux it uses an eventfd, which takes half the CPU time of `call_soon_threadsafe` (that allocates a
    handle and reads its socket twice per call). Calls to `wake` before the callback runs are then merged
    into one.

    Parameters
    ----------
    loop : AbstractEventLoop
        A loop that is running or about to run.
    fn : callable
        The callback. With an eventfd it runs in an empty context, not in that of the caller.
    """

    __slots__ = ("_eventfd", "_fn", "_is_closed", "_lock", "_loop")

    def __init__(self, loop: asyncio.AbstractEventLoop, fn: Callable[[], None]) -> None:
        self._loop = loop
        self._fn = fn
        self._lock = threading.Lock()
        self._is_closed = False
        self._eventfd = -1
        if sys.platform == "linux" and hasattr(os, "eventfd"):
            self._eventfd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
            contextvars.Context().run(loop.call_soon_threadsafe, self._register)

    def wake(self) -> None:
        """Schedule the callback. This is thread-safe, and does nothing after `close`."""
        # The lock keeps the descriptor from being closed, and possibly reused, during the write.
        with self._lock:
            if self._is_closed:
                return
            if sys.platform == "linux" and self._eventfd >= 0:
                os.eventfd_write(self._eventfd, 1)
                return
        with contextlib.suppress(RuntimeError):  # the loop was closed in the meantime
            self._loop.call_soon_threadsafe(self._fn)

    def close(self) -> None:
        """Release the descriptor. This must be called on the loop."""
        with self._lock:
            self._is_closed = True
            eventfd, self._eventfd = self._eventfd, -1
        if eventfd >= 0:
            self._loop.remove_reader(eventfd)
            os.close(eventfd)

    def _register(self) -> None:
        if self._eventfd >= 0:
            self._loop.add_reader(self._eventfd, self._on_readable)

    def _on_readable(self) -> None:
        if sys.platform == "linux":
            with contextlib.suppress(BlockingIOError):
                os.eventfd_read(self._eventfd)
        self._fn()


def run_sync(awaitable: Awaitable[T]) -> T:
    """Run a coroutine on agentflow's event loop and block until it returns.

    This works in a notebook cell, a script and a task alike. A keyboard interrupt cancels the coroutine.

    Parameters
    ----------
    awaitable : awaitable
        The coroutine or other awaitable to run.

    Returns
    -------
    Any
        The result of the coroutine. Its exceptions propagate.

    Raises
    ------
    Refused
        If called on agentflow's loop itself, which would deadlock; use `await` there.

    Examples
    --------
    >>> import asyncio
    >>> async def answer():
    ...     await asyncio.sleep(0)
    ...     return 42
    >>> run_sync(answer())
    42
    """
    if not inspect.isawaitable(awaitable):
        raise TypeError(f"run_sync takes a coroutine, not {awaitable!r}; call the async function first")
    shared = LoopThread._shared
    if shared is not None and shared.is_on_loop:
        close: Any = getattr(awaitable, "close", None)
        if close is not None:
            close()
        raise Refused("run_sync was called on agentflow's own loop, which it would block; use await there")
    loops = LoopThread.acquire()
    try:
        return loops.run(awaitable)
    finally:
        loops.release()


def allow_nested_loops() -> None:
    """Allow your own code to call `asyncio.run` in a notebook cell, where a loop is already running.

    agentflow does not need this and never does it implicitly, because it cannot be undone and replaces
    asyncio's fast tasks by slower ones in the whole process.

    Examples
    --------
    Call `af.allow_nested_loops()`, and then `asyncio.run(main())` in a cell.
    """
    import nest_asyncio2

    nest_asyncio2.apply()
