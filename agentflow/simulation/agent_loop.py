"""An asyncio loop in virtual time, so that handlers written with asyncio run unchanged in a simulation.

The loop has no clock of its own. Its callbacks are entries in the driver's heap, like messages, so
`asyncio.sleep`, timeouts, queues and gathered tasks all run in the single order that the seed determines.

It does not support threads, sockets or subprocesses, because those run in real time.
"""

from __future__ import annotations

import asyncio
import contextvars
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any, Final

from agentflow._util.masked_logs import masked_logger
from agentflow.errors import Refused
from agentflow.runtime.virtual import VirtualDriver

_log = masked_logger("agentflow")


class VirtualLoop(asyncio.AbstractEventLoop):
    """The event loop on which the handlers of a simulation run.

    Parameters
    ----------
    driver : VirtualDriver
        The driver that advances time.

    Examples
    --------
    >>> from agentflow.runtime.host import Host
    >>> from agentflow.runtime.trace import Trace
    >>> from agentflow.transport.network import Network
    >>> driver = VirtualDriver(Host(trace=Trace(), network=Network()))
    >>> loop = VirtualLoop(driver)
    >>> async def nap():
    ...     await asyncio.sleep(30)
    ...     print("slept until", driver.now)
    >>> task = loop.create_task(nap())
    >>> driver.run_for(60)
    slept until 30.0
    """

    def __init__(self, driver: VirtualDriver) -> None:
        self._driver = driver
        self._ready: deque[asyncio.Handle] = deque()
        self._due = False
        self._tasks: set[asyncio.Task[Any]] = set()
        self._running = False

    def time(self) -> float:
        """Return the virtual time."""
        return self._driver.now

    # --- scheduling -----------------------------------------------------------------------------------------

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., Any], *args: Any, context: contextvars.Context | None = None
    ) -> asyncio.Handle:
        """Schedule a callback for the current instant, after those that are already due."""
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        if not self._due:
            self._due = True
            self._driver.after(0.0, self._drain)
        return handle

    def call_soon_threadsafe(  # type: ignore[override]
        self, callback: Callable[..., Any], *args: Any, context: contextvars.Context | None = None
    ) -> asyncio.Handle:
        """Schedule a callback like `call_soon`; a simulation has only one thread."""
        return self.call_soon(callback, *args, context=context)

    def call_later(  # type: ignore[override]
        self,
        delay: float,
        callback: Callable[..., Any],
        *args: Any,
        context: contextvars.Context | None = None,
    ) -> asyncio.TimerHandle:
        """Schedule a callback after a delay in virtual seconds."""
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self,
        when: float,
        callback: Callable[..., Any],
        *args: Any,
        context: contextvars.Context | None = None,
    ) -> asyncio.TimerHandle:
        """Schedule a callback at a virtual time."""
        timer = asyncio.TimerHandle(when, callback, args, self, context)
        self._driver.at(when, self._run, timer)
        return timer

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing: `_run` skips a cancelled timer. asyncio calls this method."""

    def create_future(self) -> asyncio.Future[Any]:
        """Return a future attached to this loop."""
        return asyncio.Future(loop=self)

    def create_task(  # type: ignore[override]
        self, coro: Coroutine[Any, Any, Any], *, name: str | None = None, **options: Any
    ) -> asyncio.Task[Any]:
        """Start a task."""
        task: asyncio.Task[Any] = asyncio.Task(coro, loop=self, name=name, **options)
        # Discarding a simulation while tasks are pending is not an error.
        task._log_destroy_pending = False  # type: ignore[attr-defined]
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # --- running --------------------------------------------------------------------------------------------

    def _drain(self) -> None:
        self._due = False
        for _ in range(len(self._ready)):
            self._run(self._ready.popleft())

    def _run(self, handle: asyncio.Handle) -> None:
        """Run one callback with this loop as the running loop, whichever loop the caller is on."""
        if handle.cancelled():
            return
        outer = asyncio._get_running_loop()
        task = _suspend_current_task(outer)
        asyncio._set_running_loop(self)
        before, self._running = self._running, True
        try:
            handle._run()
        finally:
            self._running = before
            asyncio._set_running_loop(outer)
            _restore_current_task(outer, task)

    def is_running(self) -> bool:
        """Return whether a callback of this loop is running."""
        return self._running

    def is_closed(self) -> bool:
        """Return False: the loop is never closed."""
        return False

    def get_debug(self) -> bool:
        """Return False: the loop has no debug mode."""
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Log an exception that no caller has handled."""
        _log.error("%s", context.get("message", "a callback failed"), exc_info=context.get("exception"))

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        """Log an exception that no caller has handled."""
        self.call_exception_handler(context)

    async def shutdown_asyncgens(self) -> None:
        """Do nothing."""

    def run_in_executor(  # type: ignore[override]
        self, executor: Any, func: Callable[..., Any], *args: Any
    ) -> Any:
        """Raise `Refused`: threads cannot run in virtual time."""
        raise Refused("threads run in real time, so a simulation has none; call the function directly")


def _suspend_current_task(loop: asyncio.AbstractEventLoop | None) -> asyncio.Task[Any] | None:
    """Temporarily unset the current task of the caller's loop, and return it.

    That task may be advancing virtual time, which runs other tasks; newer Pythons allow only one current
    task per thread.
    """
    if loop is None:
        return None
    if _swap is not None:
        found: asyncio.Task[Any] | None = _swap(loop, None)
        return found
    task = asyncio.current_task(loop)
    if task is not None:
        asyncio.tasks._leave_task(loop, task)
    return task


def _restore_current_task(loop: asyncio.AbstractEventLoop | None, task: asyncio.Task[Any] | None) -> None:
    if loop is None or task is None:
        return
    if _swap is not None:
        _swap(loop, task)
    else:
        asyncio.tasks._enter_task(loop, task)


_swap: Final = getattr(asyncio.tasks, "_swap_current_task", None)  # from Python 3.12 on
