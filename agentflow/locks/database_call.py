"""`DatabaseCall`: one call in a thread of a `Database`, with its time limit, and its undoing if the caller has gone.

Law: a call ends once. A call that was abandoned and still succeeds is undone; one that timed out is not, because the
same holder may be asking again.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, Generic, TypeAlias, TypeVar, cast

from agentflow.errors import TimedOut
from agentflow.locks.thread_events import AwaitableEvent

if TYPE_CHECKING:
    from agentflow.locks.connection import Connection
    from agentflow.locks.database import Database
    from agentflow.locks.dialects.base import Dialect

__all__ = ["DatabaseCall", "Work"]

T = TypeVar("T")
Work: TypeAlias = "Callable[[Dialect, Connection, bool], T]"

# Errors of the driver's own time-outs say more than ours; they get this much time to arrive.
GRACE_S: Final = 0.25


class DatabaseCall(Generic[T]):
    """A call for a `Database`; see `Database.submit` for its parts.

    If the call is abandoned, `undo` receives its result and returns the work that undoes it.
    """

    def __init__(
        self,
        database: Database,
        what: str,
        work: Work[T],
        budget_s: float,
        undo: Callable[[T], Work[Any]] | None = None,
    ) -> None:
        self.what = what
        self.work = work
        self.budget_s = budget_s
        self.deadline = time.monotonic() + budget_s
        self._database = database
        self._undo = undo
        self._result: T | None = None
        self._error: BaseException | None = None
        self._abandoned = False
        self._guard = threading.Lock()
        self._break: Callable[[], None] | None = None
        self._ended = AwaitableEvent()

    @property
    def done(self) -> bool:
        """Whether there is a result, or an error."""
        return self._ended.is_set()

    # --- the caller's side ---------------------------------------------------------------------------

    def wait(self, limit_s: float | None = None) -> T:
        """Block for the result. One caller waits for one call."""
        left_s = self._left_s()
        self._ended.event.wait(left_s if limit_s is None else min(left_s, limit_s))
        return self._get()

    async def result(self) -> T:
        """Wait for the result on any loop."""
        await self._ended.wait(self._left_s())
        return self._get()

    def abort(self) -> None:
        """End with `TimedOut`, and interrupt the driver if it waits for a silent server."""
        with self._guard:
            if self.done:
                return
            self.deadline = 0.0
            self._error = TimedOut(
                f"{self.what}: no answer within {self.budget_s:.3g} s; "
                "it may have happened, asking again settles it",
                budget_s=self.budget_s,
            )
            self._ended.set()
            if self._break is not None:
                self._break()

    def abandon(self) -> None:
        """The caller has gone: undo the result, whether it is there or still to come."""
        with self._guard:
            self._abandoned = True
            if not self.done or self._error is not None or self._undo is None:
                return
            take_back = self._undo(cast("T", self._result))
        self._database.submit(f"undoing {self.what}", take_back, self.budget_s)

    def _left_s(self) -> float:
        return max(0.0, self.deadline - time.monotonic()) + GRACE_S

    def _get(self) -> T:
        self.abort()  # if the time was over
        if self._error is not None:
            raise self._error
        return cast("T", self._result)

    # --- the thread's side ----------------------------------------------------------------------------

    def on_wire(self, breaker: Callable[[], None] | None) -> None:
        """Set the function that interrupts the driver's call; None once there is no call to interrupt."""
        with self._guard:
            self._break = breaker

    def settle(self, result: T) -> Work[Any] | None:
        """Hand over the result; if the caller has gone, return the work that undoes it."""
        with self._guard:
            self._break = None
            if self.done:
                return None
            self._result = result
            self._ended.set()
            return self._undo(result) if self._abandoned and self._undo is not None else None

    def fail(self, error: BaseException) -> None:
        """Hand over an error."""
        with self._guard:
            self._break = None
            if not self.done:
                self._error = error
                self._ended.set()
