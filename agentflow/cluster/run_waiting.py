"""Waiting for a run: in a thread, in a coroutine, in a task, or by moving virtual time.

Law: a wait that times out, is interrupted or is cancelled leaves the run alone.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from typing import Any, Self

from agentflow.cluster.run_progress import RunProgress
from agentflow.deploy.checks import checked_timeout
from agentflow.errors import (
    Refused,
    TimedOut,
)
from agentflow.execution.slot_lending import LEND_AFTER_SECS, is_in_task, lending, order_here
from agentflow.ids import TaskId
from agentflow.observe.waiting import Watcher


class RunWaiting(RunProgress):
    """The part of a run that can be waited for."""

    def wait(self, timeout: float | None = None, *, progress: bool = True) -> Self:
        """Block until every task has settled; a failed task does not raise here.

        Parameters
        ----------
        timeout : float, optional
            Seconds to wait at most.
        progress : bool
            Show how far the run is if that takes longer than half a second and somebody watches.

        Returns
        -------
        Run
            Itself.

        Raises
        ------
        TimedOut
            If the time is over; the run goes on. Without a timeout, in virtual time, if nothing can ever happen
            any more that would move it. The message says why its first task does not move.
        """
        self._check_is_not_in()
        self._wait(
            lambda: self._done, timeout, "all its tasks", attentive=False, shown="" if progress else None
        )
        if self._lost is not None:
            raise self._lost
        return self

    def _wait(
        self,
        done: Any,
        timeout: float | None,
        what: str | Callable[[], str],
        *,
        attentive: bool = True,
        shown: str | None = None,
    ) -> None:
        """Wait until `done()`. With `shown`, people see how far the run is: it names their task, or is empty for all."""
        timeout = checked_timeout(timeout)
        with self._changed:
            self._attentive += attentive
        try:
            settled = self._wait_in_place(done, timeout, shown)
        except KeyboardInterrupt as interrupt:
            interrupt.add_note(f"{self.id} goes on; you can wait for it again, and run.cancel() ends it")
            raise
        finally:
            with self._changed:
                self._attentive -= attentive
        if not settled:
            left = self._unsettled(what if isinstance(what, str) else what(), timeout)
            raise TimedOut(f"{left} {self._home.why_left(self.id)}", run=self.id)

    def _check_is_not_in(self, task: int = -1) -> None:
        """Refuse the code of a task that waits for its own end: for itself, or for all tasks of its run."""
        here = None if self._done else order_here(self._home)
        if here is not None and here.run == self.id and task in (-1, here.task):
            raise Refused(
                f"{here.id!r} is a task of {self.id}, so it would wait for its own end; return the value, or wait for other "
                "tasks by name: run.result(task)"
            )

    def _wait_in_place(self, done: Any, timeout: float | None, shown: str | None) -> bool:
        """Wait, and let others have the place of the task that waits, if this is the code of one."""
        home = self._home
        if home.moves_time or not is_in_task():
            if shown is None or done():
                return home.wait(self._changed, done, timeout)
            with Watcher(self, shown) as watcher:
                return watcher.wait(self._changed, done, timeout)
        brief = LEND_AFTER_SECS if timeout is None else min(timeout, LEND_AFTER_SECS)
        if home.wait(self._changed, done, brief):
            return True
        with lending(self._home, self.id):
            return home.wait(self._changed, done, None if timeout is None else timeout - brief)

    def _unsettled(self, what: str, timeout: float | None) -> str:
        left = f"{self._left} of {len(self._ids)} tasks {'is' if self._left == 1 else 'are'} left"
        if timeout is None:
            return f"{self.id} will not finish {what}: {left}, and no event is left that could change that."
        return f"{self.id} did not finish {what} within {round(timeout, 3):g} s: {left}, and the run goes on."

    def __await__(self) -> Generator[Any, None, Self]:
        if self._home.moves_time and not self._home.is_moving:
            return self.wait()
        with lending(self._home, self.id), Watcher(self) as watcher:
            if not self._home.moves_time:
                watcher.follow()
            yield from asyncio.wrap_future(self._join()).__await__()
        if self._lost is not None:
            raise self._lost
        return self

    def _join(self) -> concurrent.futures.Future[None]:
        """A future of its own for each that waits: cancelling the wait leaves the run alone."""
        mine: concurrent.futures.Future[None] = concurrent.futures.Future()
        with self._changed:
            if self._done:
                mine.set_result(None)
            else:
                self._enders.append(mine)
        return mine

    def _next_change(self, seen: int) -> concurrent.futures.Future[None]:
        """A future that is done when more than `seen` tasks have settled, or the run is."""
        listener: concurrent.futures.Future[None] = concurrent.futures.Future()
        with self._changed:
            if self._done or len(self._settled) > seen:
                listener.set_result(None)
            else:
                self._listeners.append(listener)
        return listener

    def as_completed(self, timeout: float | None = None) -> Iterator[TaskId]:
        """Yield the ids of tasks as they settle, in that order.

        Parameters
        ----------
        timeout : float, optional
            Seconds after which `TimedOut` is raised if tasks are left.
        """
        timeout = checked_timeout(timeout)
        clock = self._home.clock
        limit = None if timeout is None else clock() + timeout
        seen = 0
        while True:
            with self._changed:
                news, done = self._settled[seen:], self._done
            yield from (self._ids[task] for task in news)
            seen += len(news)
            if done and seen == len(self._settled):
                break
            left = None if limit is None else max(0.0, limit - clock())
            after = seen
            self._wait(lambda after=after: self._done or len(self._settled) > after, left, "more tasks")
        if self._lost is not None:
            raise self._lost

    async def __aiter__(self) -> AsyncIterator[TaskId]:
        seen = 0
        while True:
            with self._changed:
                news, done = self._settled[seen:], self._done
            for task in news:
                yield self._ids[task]
            seen += len(news)
            if done and seen == len(self._settled):
                break
            if self._home.moves_time and not self._home.is_moving:
                self._wait(lambda after=seen: self._done or len(self._settled) > after, None, "more tasks")
            else:
                with lending(self._home, self.id):
                    await asyncio.wrap_future(self._next_change(seen))
        if self._lost is not None:
            raise self._lost
