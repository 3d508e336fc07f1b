"""The priority queue for programs with threads and event loops.

Law: no task is lost between the queue and a caller. A waiter is only told that there is a task, and takes it itself:
if it is cancelled at any moment, the task is still in the queue, and the next waiter is told.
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
from agentflow._util.forks import free_in_children
from agentflow._util.numeric import seconds
from agentflow.core.scheduling.queue import TaskQueue
from agentflow.core.scheduling.tasks import TaskNode
from agentflow.errors import InvalidConfig, TimedOut

P = ParamSpec("P")
R = TypeVar("R")


def locked(method: Callable[Concatenate[TaskQueue, P], R]) -> Callable[Concatenate[PriorityTaskQueue, P], R]:
    """Make a method hold the queue's lock."""

    @functools.wraps(method)
    def call(self: PriorityTaskQueue, /, *args: P.args, **kwargs: P.kwargs) -> R:
        with self._lock:
            return method(self, *args, **kwargs)

    return call


class QueueWaiter:
    """A call of `dequeue_blocking` that waits, and its event loop."""

    __slots__ = ("event", "loop", "told")

    def __init__(self) -> None:
        self.loop = asyncio.get_running_loop()
        self.event = asyncio.Event()
        self.told = False

    def tell(self) -> bool:
        """Say that there may be a task; False if its loop was closed while it waited."""
        try:
            self.loop.call_soon_threadsafe(self.event.set)
        except RuntimeError:
            return False
        self.told = True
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
        """Take the task with the highest score; wait for one if the queue is empty.

        The caller that has waited longest is served first. Cancelling the call loses no task.

        Parameters
        ----------
        timeout : float, optional
            Seconds to wait at most.

        Raises
        ------
        TimedOut
            If no task came in time.
        """
        patience = seconds(timeout)
        if timeout is not None and (patience is None or not patience >= 0):
            raise InvalidConfig(f"timeout={timeout!r}: must be a number of seconds ≥ 0", field="timeout")
        loop = asyncio.get_running_loop()
        limit = math.inf if patience is None else loop.time() + patience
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
                            waiter.told = False
                    if waiter is None:
                        waiter = QueueWaiter()
                        self._waiters.append(waiter)
                        self._tell_next()
                    pause = min(limit - loop.time(), self.due() - self._clock())
                if limit <= loop.time():
                    raise TimedOut(f"no task came within {timeout:g} s; the queue is as it was")
                await _wait(waiter.event, max(0.0, pause))
        finally:
            if waiter is not None:
                with self._lock, suppress(ValueError):
                    self._waiters.remove(waiter)
                self._tell_next()

    def _tell_next(self) -> None:
        """Tell the first waiter that was not told yet, if there is a task to take."""
        with self._lock:
            if not self._waiters or self.peek() is None:
                return
            for waiter in tuple(self._waiters):
                if waiter.told:
                    continue
                if waiter.tell():
                    return
                self._waiters.remove(waiter)

    # --- the same, one thread at a time -------------------------------------------------------------------

    def enqueue(self, task: TaskNode, *, now: float | None = None) -> None:  # noqa: D102
        with self._lock:
            super().enqueue(task, now=now)
            if self._waiters:
                self._tell_next()

    def retry(self, task: TaskNode, error: Any = None, *, now: float | None = None) -> float | None:  # noqa: D102
        with self._lock:
            due = super().retry(task, error, now=now)
            # Whoever waits until the next task is due must look at the clock again.
            for waiter in self._waiters:
                if not waiter.told:
                    waiter.tell()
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
        # The lock and the waiters belong to this process; a copy begins with neither.
        del state["_lock"], state["_waiters"]
        return state

    def __setstate__(self, state: dict[str, Any]) -> None:
        self.__dict__.update(state, _lock=free_in_children(threading.RLock()), _waiters=deque())


async def _wait(event: asyncio.Event, seconds: float) -> None:
    """Wait for an event, or for so long."""
    if math.isinf(seconds):
        await event.wait()
        return
    try:
        async with asyncio.timeout(seconds):
            await event.wait()
    except TimeoutError:
        pass
