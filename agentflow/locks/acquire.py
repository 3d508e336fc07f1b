"""Acquires a lock, with one attempt or by polling until a timeout.

After its first attempt, a waiter reads the row before it writes. It never sleeps past the end of the
current lease or past its own timeout, and it has at most one holder name in the table.
"""

from __future__ import annotations

import random
import threading
from contextlib import suppress
from typing import Any, Final

import msgspec

from agentflow._util.system.forks import in_children
from agentflow.core.leases import LeaseEvent
from agentflow.errors import Closed, LockHeld, Unknown
from agentflow.locks.checks import holder_name, owner_of
from agentflow.locks.database import Database, DatabaseCall, Work
from agentflow.locks.dialects.base import Connection, Dialect
from agentflow.locks.info import LockInfo
from agentflow.locks.request import Busy, Grant, LockRequest, releasing
from agentflow.locks.tally import LockTally
from agentflow.locks.thread_events import AwaitableEvent
from agentflow.locks.witness import NO_WITNESS, Witness, event_of

FIRST_POLL_S: Final = 0.01
LAST_TRY_S: Final = 0.25
"""The minimum timeout of an attempt, so that the last one before the waiter's own timeout can complete."""


class LockWaiter:
    """The attempts of one caller to acquire one lock, from a coroutine or from a blocking thread.

    Parameters
    ----------
    database : Database
        Runs the attempts.
    request : LockRequest
        The lock to acquire.
    limit_s : float or None
        How long to keep trying. 0 makes one attempt; None tries indefinitely.
    channel : tuple of str
        The database URL and key under which `local_waiters` wakes this waiter.
    budget_s, poll_s : float
        The timeout of one attempt, and the longest sleep between two attempts.
    rng : random.Random
        The source of jitter.
    tally : LockTally
        Counts the outcome.
    witness : Witness
        Records the wait, and the leases that cause it.
    """

    def __init__(
        self,
        database: Database,
        request: LockRequest,
        *,
        limit_s: float | None,
        channel: tuple[str, str],
        budget_s: float,
        poll_s: float,
        rng: random.Random,
        tally: LockTally,
        witness: Witness = NO_WITNESS,
    ) -> None:
        self.request = request
        self._tally = tally
        self._witness = witness
        self._is_waiting = False
        self._seen: LockInfo | None = None
        self._began = request.clock()
        self.limit_s = limit_s
        self._database = database
        self._channel = channel
        self._budget_s = budget_s
        self._poll_s = poll_s
        self._rng = rng
        self._ends = None if limit_s is None else self._began + limit_s
        self._pause_s = FIRST_POLL_S
        self._tries = 0
        self._pending: DatabaseCall[Grant | Busy] | None = None
        """The last attempt, unless it is known to have failed."""
        self.released: AwaitableEvent | None = None
        """Set when the lock is released in this process; None for a single attempt."""

    async def try_once(self) -> Grant | Busy:
        """Make one attempt and return its result."""
        granted = False
        try:
            answer = self._checked(await self.send_attempt(needs_holder=False).result())
            granted = isinstance(answer, Grant)
            return answer
        finally:
            self.finish(granted=granted)

    async def acquire(self) -> Grant:
        """Retry until the lock is granted; raise `LockHeld` or `Unknown` at the timeout."""
        granted = False
        try:
            while True:
                answer: Grant | Busy | Unknown
                try:
                    answer = self._checked(await self.send_attempt().result())
                except Unknown as error:
                    answer = error
                if isinstance(answer, Grant):
                    granted = True
                    return answer
                pause_s = self.pause(answer)
                if self.released is not None:
                    await self.released.wait(pause_s)
        finally:
            self.finish(granted=granted)

    def acquire_blocking(self, give_up: threading.Event | None) -> Grant:
        """Like `acquire`, but block the thread. Setting `give_up` ends the wait after the next attempt."""
        granted = False
        try:
            while True:
                answer: Grant | Busy | Unknown
                try:
                    answer = self._checked(self.send_attempt().wait())
                except Unknown as error:
                    answer = error
                if isinstance(answer, Grant):
                    granted = True
                    return answer
                if give_up is not None and give_up.is_set():
                    key = self.request.key
                    raise LockHeld(f"waiting for {key!r} was cancelled", key=key, owner=None)
                pause_s = self.pause(answer)
                if self.released is not None:
                    self.released.event.wait(pause_s)
        finally:
            self.finish(granted=granted)

    def send_attempt(self, *, needs_holder: bool = True) -> DatabaseCall[Grant | Busy]:
        """Submit one attempt to the database."""
        will_retry = self.limit_s != 0
        if will_retry and self.released is None:
            self.released = local_waiters.join(self._channel)
        if self.released is not None:
            self.released.clear()
        work = self.request.work(
            first=self._tries == 0, will_retry=will_retry, needs_holder=needs_holder or will_retry
        )
        self._tries += 1
        budget_s = self._budget_s
        if will_retry and self._ends is not None:
            budget_s = min(budget_s, max(LAST_TRY_S, self._ends - self.request.clock()))
        # Recorded before it starts: a KeyboardInterrupt may arrive on any line, and `finish` must find the call.
        self._pending = call = DatabaseCall(
            self._database, f"acquire of {self.request.key!r}", work, budget_s, undo=self._undo_work
        )
        self._database.start(call)
        return call

    def pause(self, answer: Busy | Unknown) -> float:
        """Return how long to sleep after a failed attempt; raise `timeout_error` if the timeout has passed."""
        left_s = None if self._ends is None else self._ends - self.request.clock()
        if left_s is not None and left_s <= 0:
            raise self.timeout_error(answer)
        spans = [self._pause_s * self._rng.uniform(0.5, 1.5)]
        self._pause_s = min(2 * self._pause_s, self._poll_s)
        if isinstance(answer, Busy) and answer.info is not None and answer.first is None:
            spans.append(max(0.001, answer.info.remaining_s + 0.001))
        if left_s is not None:
            spans.append(left_s)
        return min(spans)

    def timeout_error(self, answer: Busy | Unknown) -> LockHeld | Unknown:
        """Return the error to raise when the last attempt has failed."""
        if isinstance(answer, Unknown):
            return answer
        key, info = self.request.key, answer.info
        advice = (
            "try again then, or wait with max_duration="
            if self.limit_s == 0
            else f"it did not become free within {self.limit_s:.3g} s"
        )
        if info is None:
            owner = owner_of(answer.first) if answer.first is not None else None
            whose = (
                f"{owner} is first in line for {key!r}" if owner else f"{key!r} was granted to another waiter"
            )
            return LockHeld(f"{whose}; {advice}", key=key, owner=owner, expires_at=None, token=None)
        many = self.request.holders > 1
        held = f"all permits of {key!r} are held, the first to expire" if many else f"{key!r} is held"
        return LockHeld(
            f"{held} by {info.owner} until {info.expires_at:%Y-%m-%d %H:%M:%S.%f} UTC "
            f"(token {info.token}); {advice}",
            key=key,
            owner=info.owner,
            expires_at=info.expires_at,
            token=info.token,
        )

    def finish(self, *, granted: bool) -> None:
        """Unregister the waiter.

        If it failed, undo its last attempt, leave the queue and pass on a pending wake-up.
        """
        if not granted and self._pending is not None:
            with suppress(Closed):  # the lease expires by itself
                self._pending.abandon()
        self._tally.settle(self.request.clock() - self._began, granted=granted)
        if self._is_waiting:
            self._witness.record(LeaseEvent("waited", self.request.key, self._witness.holder))
        if self.released is not None:
            local_waiters.leave(self._channel, self.released)
            if not granted and self.released.is_set():
                local_waiters.wake(self._channel)
        if self.request.fair and self.limit_s != 0 and not granted:
            with suppress(Closed):
                self._database.submit("leaving the queue", self._leave, self._budget_s)

    def _checked(self, answer: Grant | Busy) -> Grant | Busy:
        """Return the result, but release a grant that has already expired and report it as `Busy`."""
        if isinstance(answer, Busy):
            self._pending = None
            self._record_wait(answer.info)
            return answer
        if self.request.clock() < answer.trusted_until:
            return answer
        self._database.submit(f"release of {answer.info.key!r}", releasing(answer.info), self._budget_s)
        # The next attempt needs a new holder name, or it could adopt the lease that is being released.
        again = holder_name(owner_of(self.request.holder))
        self.request = msgspec.structs.replace(self.request, holder=again)
        return Busy()

    def _record_wait(self, in_the_way: LockInfo | None) -> None:
        """Record the start of the wait, and the lease in the way whenever it has changed."""
        if in_the_way is not None and (self._seen is None or self._seen.expires_at != in_the_way.expires_at):
            self._seen = in_the_way
            self._witness.record(event_of("seen", in_the_way))
        if self.limit_s != 0 and not self._is_waiting:
            self._is_waiting = True
            self._witness.record(LeaseEvent("wait", self.request.key, self._witness.holder))

    def _leave(self, dialect: Dialect, conn: Connection, maybe_applied: bool) -> None:
        dialect.leave_queue(conn, self.request.holder)

    def _undo_work(self, answer: Grant | Busy) -> Work[Any]:
        def release(dialect: Dialect, conn: Connection, maybe_applied: bool) -> None:
            if isinstance(answer, Grant):
                dialect.release(conn, answer.info.key, answer.info.holder, answer.info.token)
                local_waiters.wake(self._channel)
            elif self.request.fair:
                dialect.leave_queue(conn, self.request.holder)

        return release


class LocalWaiters:
    """Wakes the waiters of this process when it releases a lock, so that they need not wait for their next poll.

    This is only an optimization: expired leases and releases in other processes wake no waiter.

    Examples
    --------
    >>> waiters = LocalWaiters()
    >>> released = waiters.join(("sqlite:///locks.db", "etl"))
    >>> waiters.wake(("sqlite:///locks.db", "etl"))
    >>> released.is_set()
    True
    """

    def __init__(self) -> None:
        self._guard = threading.Lock()
        self._waiting: dict[tuple[str, str], list[AwaitableEvent]] = {}

    def join(self, channel: tuple[str, str]) -> AwaitableEvent:
        """Register a waiter and return the event that wakes it."""
        released = AwaitableEvent()
        with self._guard:
            self._waiting.setdefault(channel, []).append(released)
        return released

    def leave(self, channel: tuple[str, str], released: AwaitableEvent) -> None:
        """Remove a waiter."""
        with self._guard:
            events = self._waiting.get(channel, [])
            if released in events:
                events.remove(released)
            if not events:
                self._waiting.pop(channel, None)

    def wake(self, channel: tuple[str, str], *, everyone: bool = False) -> None:
        """Wake the oldest waiter, or all of them."""
        with self._guard:
            events = list(self._waiting.get(channel, ()))
        for released in events if everyone else events[:1]:
            released.set()

    def forget(self) -> None:
        """Reset the state in a forked child, where the waiting threads do not exist."""
        self._guard = threading.Lock()
        self._waiting = {}


local_waiters: Final = LocalWaiters()
in_children(local_waiters.forget)
