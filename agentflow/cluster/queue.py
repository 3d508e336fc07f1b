"""A priority queue for programs with threads and event loops.

No task is lost between the queue and a caller. A waiter is only woken, and takes the task itself. If it
is cancelled at any point, the task is still in the queue and the next waiter is woken.
"""

from __future__ import annotations

import asyncio
import functools
import math
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from random import Random
from typing import Any, Concatenate, ParamSpec, TypeVar

from agentflow._util.clock import Clock
from agentflow._util.system.forks import free_in_children
from agentflow.backends.checks import checked_timeout
from agentflow.core.scheduling.queue import TaskQueue
from agentflow.core.scheduling.tasks import TaskNode
from agentflow.errors import TimedOut

P = ParamSpec("P")
R = TypeVar("R")


def locked(method: Callable[Concatenate[TaskQueue, P], R]) -> Callable[Concatenate[PriorityTaskQueue, P], R]:
    """Wrap a method so that it holds the queue's lock."""

    @functools.wraps(method)
    def call(self: PriorityTaskQueue, /, *args: P.args, **kwargs: P.kwargs) -> R:
        with self._lock:
            return method(self, *args, **kwargs)

    return call


class QueueWaiter:
    """A blocked call of `dequeue_blocking`, and its event loop. The queue's lock guards it."""

    __slots__ = ("event", "is_woken", "loop")

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.event = asyncio.Event()
        self.is_woken = False

    def wake(self) -> bool:
        """Wake the waiter; return False if its loop has been closed."""
        try:
            self.loop.call_soon_threadsafe(self.event.set)
        except RuntimeError:
            return False
        self.is_woken = True
        return True


class PriorityTaskQueue(TaskQueue):  # noqa: D101
    __doc__ = f"""{(TaskQueue.__doc__ or "").replace(TaskQueue.__name__, "PriorityTaskQueue")}
    It may be used from several threads, and waited for from any event loop:

    >>> import asyncio
    >>> queue = PriorityTaskQueue()
    >>> async def consume():
    ...     waiting = asyncio.create_task(queue.dequeue_blocking())
    ...     await asyncio.sleep(0)
    ...     queue.enqueue(TaskNode("late"))
    ...     return (await waiting).id
    >>> asyncio.run(consume())
    'late'
    """

    def __init__(
        self, *, limit: int | None = None, clock: Clock | None = None, rng: Random | None = None
    ) -> None:
        super().__init__(limit=limit, clock=clock, rng=rng)
        self._lock = free_in_children(threading.RLock())
        self._waiters: deque[QueueWaiter] = deque()

    async def dequeue_blocking(self, timeout: float | None = None) -> TaskNode:  # noqa: ASYNC109
        """Remove and return the task with the highest score, waiting for one if the queue is empty.

        Waiters are served in order of arrival. Cancelling the call does not lose a task.

        Parameters
        ----------
        timeout : float, optional
            The maximum number of seconds to wait.

        Raises
        ------
        TimedOut
            If no task arrives in time.
        """
        span = checked_timeout(timeout)
        loop = asyncio.get_running_loop()
        limit = math.inf if span is None else loop.time() + span
        waiter: QueueWaiter | None = None
        try:
            while True:
                with self._lock:
                    # Earlier waiters go first.
                    if waiter is not None or not self._waiters:
                        task = self.dequeue()
                        if task is not None:
                            return task
                        if waiter is not None:
                            waiter.event.clear()
                            waiter.is_woken = False
                    if waiter is None:
                        waiter = QueueWaiter()
                        self._waiters.append(waiter)
                        self._wake_next()
                    pause = min(limit - loop.time(), self.due() - self._clock())
                if limit <= loop.time():
                    raise TimedOut(f"no task came within {timeout:g} s; the queue is as it was")
                await _wait(waiter.event, max(0.0, pause))
        finally:
            if waiter is not None:
                with self._lock, suppress(ValueError):
                    self._waiters.remove(waiter)
                self._wake_next()

    def _wake_next(self) -> None:
        """Wake the first waiter that has not been woken, if a task is available."""
        with self._lock:
            if not self._waiters or self.peek() is None:
                return
            for waiter in tuple(self._waiters):
                if waiter.is_woken:
                    continue
                if waiter.wake():
                    return
                self._waiters.remove(waiter)

    # --- the same, one thread at a time -------------------------------------------------------------------

    def enqueue(self, task: TaskNode, *, now: float | None = None) -> None:  # noqa: D102
        with self._lock:
            super().enqueue(task, now=now)
            if self._waiters:
                self._wake_next()

    def retry(self, task: TaskNode, error: Any = None, *, now: float | None = None) -> float | None:  # noqa: D102
        with self._lock:
            due = super().retry(task, error, now=now)
            # The waiters must recompute their timeouts, because the retried task may be due earlier.
            for waiter in self._waiters:
                if not waiter.is_woken:
                    waiter.wake()
            return due

    dequeue = locked(TaskQueue.dequeue)
    peek = locked(TaskQueue.peek)
    remove = locked(TaskQueue.remove)
    calculate_priority_score = locked(TaskQueue.calculate_priority_score)
    reprioritize = locked(TaskQueue.reprioritize)
    done = locked(TaskQueue.done)
    failures = locked(TaskQueue.failures)
    dead_letters = locked(TaskQueue.dead_letters)
    revive = locked(TaskQueue.revive)
    due = locked(TaskQueue.due)
    stats = locked(TaskQueue.stats)
    tasks = locked(TaskQueue.tasks)
    check_invariants = locked(TaskQueue.check_invariants)

    def __getstate__(self) -> dict[str, Any]:
        with self._lock:
            state = self.__dict__.copy()
        # The lock and the waiters belong to this process, so a copy starts without them.
        del state["_lock"], state["_waiters"]
        return state

    def __setstate__(self, state: dict[str, Any]) -> None:
        self.__dict__.update(state, _lock=free_in_children(threading.RLock()), _waiters=deque())


async def _wait(event: asyncio.Event, seconds: float) -> None:
    """Wait for an event, for at most `seconds`."""
    if math.isinf(seconds):
        await event.wait()
        return
    try:
        async with asyncio.timeout(seconds):
            await event.wait()
    except TimeoutError:
        pass
