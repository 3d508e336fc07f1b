"""How a lock is acquired: by one try, or by tries until a limit.

Law: after its first try a waiter reads before it writes; it sleeps no longer than the lease it waits for or its own
limit; it never has more than one holder's name in the table.
"""

from __future__ import annotations

import random
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import msgspec

from agentflow.errors import Closed, LockHeld, Unknown
from agentflow.locks.checks import holder_name, owner_of
from agentflow.locks.database_call import DatabaseCall, Work
from agentflow.locks.local_waiters import local_waiters
from agentflow.locks.request import Busy, Grant, LockRequest, lease_clock, margin, releasing

if TYPE_CHECKING:
    from agentflow.locks.connection import Connection
    from agentflow.locks.database import Database
    from agentflow.locks.dialects.base import Dialect
    from agentflow.locks.tally import LockTally
    from agentflow.locks.thread_events import AwaitableEvent

__all__ = ["Busy", "Grant", "LockRequest", "LockWaiter", "lease_clock", "margin"]

FIRST_POLL_S: Final = 0.01
LAST_TRY_S: Final = 0.25


class LockWaiter:
    """The tries of one caller, with or without a limit; driven by an async and by a blocking loop.

    Parameters
    ----------
    database : Database
        Where to ask.
    request : LockRequest
        What to ask.
    limit_s : float or None
        How long to keep asking: 0 asks once, None for ever.
    place : tuple of str
        The database and key under which this process wakes waiters.
    budget_s, poll_s : float
        The longest one try may take, and the longest sleep between two.
    tally : LockTally
        Counts what becomes of it.
    """

    def __init__(
        self,
        database: Database,
        request: LockRequest,
        *,
        limit_s: float | None,
        place: tuple[str, str],
        budget_s: float,
        poll_s: float,
        rng: random.Random,
        tally: LockTally,
    ) -> None:
        self.request = request
        self._tally = tally
        self._began = request.clock()
        self.limit_s = limit_s
        self._database = database
        self._place = place
        self._budget_s = budget_s
        self._poll_s = poll_s
        self._rng = rng
        self._ends = None if limit_s is None else self._began + limit_s
        self._pause_s = FIRST_POLL_S
        self._tries = 0
        self._pending: DatabaseCall[Grant | Busy] | None = None
        """The last try, unless it is known not to hold the lock."""
        self.released: AwaitableEvent | None = None
        """Set when the lock is released in this process; None for a single try."""

    async def ask_once(self) -> Grant | Busy:
        """Ask, and leave it at the first answer."""
        granted = False
        try:
            answer = self._believed(await self.ask(curious=False).result())
            granted = isinstance(answer, Grant)
            return answer
        finally:
            self.finish(granted=granted)

    async def granted(self) -> Grant:
        """Ask until the lock is granted; raise `LockHeld` or `Unknown` once the limit is reached."""
        granted = False
        try:
            while True:
                answer: Grant | Busy | Unknown
                try:
                    answer = self._believed(await self.ask().result())
                except Unknown as error:
                    answer = error
                if isinstance(answer, Grant):
                    granted = True
                    return answer
                pause_s = self._pause_or_refuse(answer)
                if self.released is not None:
                    await self.released.wait(pause_s)
        finally:
            self.finish(granted=granted)

    def granted_blocking(self, give_up: threading.Event | None) -> Grant:
        """`granted` for code that may block; setting `give_up` ends it."""
        granted = False
        try:
            while True:
                answer: Grant | Busy | Unknown
                try:
                    answer = self._believed(self.ask().wait())
                except Unknown as error:
                    answer = error
                if isinstance(answer, Grant):
                    granted = True
                    return answer
                if give_up is not None and give_up.is_set():
                    key = self.request.key
                    raise LockHeld(f"waiting for {key!r} was given up", key=key, owner=None)
                pause_s = self._pause_or_refuse(answer)
                if self.released is not None:
                    self.released.event.wait(pause_s)
        finally:
            self.finish(granted=granted)

    def ask(self, *, curious: bool = True) -> DatabaseCall[Grant | Busy]:
        """Send one try."""
        patient = self.limit_s != 0
        if patient and self.released is None:
            self.released = local_waiters.join(self._place)
        if self.released is not None:
            self.released.clear()
        work = self.request.work(first=self._tries == 0, patient=patient, curious=curious or patient)
        self._tries += 1
        budget_s = self._budget_s
        if patient and self._ends is not None:
            budget_s = min(budget_s, max(LAST_TRY_S, self._ends - self.request.clock()))
        # Recorded before it starts: a KeyboardInterrupt may arrive on any line, and `finish` must find the call.
        self._pending = call = DatabaseCall(
            self._database, f"acquire of {self.request.key!r}", work, budget_s, undo=self._take_back
        )
        self._database.start(call)
        return call

    def pause(self, answer: Busy | Unknown) -> float | None:
        """How long to sleep after a try that failed; None once the limit is reached."""
        left_s = None if self._ends is None else self._ends - self.request.clock()
        if left_s is not None and left_s <= 0:
            return None
        spans = [self._pause_s * self._rng.uniform(0.5, 1.5)]
        self._pause_s = min(2 * self._pause_s, self._poll_s)
        if isinstance(answer, Busy) and answer.info is not None and answer.first is None:
            spans.append(max(0.001, answer.info.remaining_s + 0.001))
        if left_s is not None:
            spans.append(left_s)
        return min(spans)

    def refusal(self, answer: Busy | Unknown) -> LockHeld | Unknown:
        """The error for a caller whose limit is reached."""
        if isinstance(answer, Unknown):
            return answer
        key, info = self.request.key, answer.info
        way_out = (
            "try again then, or wait with max_duration="
            if self.limit_s == 0
            else f"it did not become free within {self.limit_s:.3g} s"
        )
        if info is None:
            owner = owner_of(answer.first) if answer.first is not None else None
            whose = f"{owner} is first in line for {key!r}" if owner else f"{key!r} went to another"
            return LockHeld(f"{whose}; {way_out}", key=key, owner=owner, expires_at=None, token=None)
        many = self.request.holders > 1
        held = f"all places of {key!r} are held, the first to end" if many else f"{key!r} is held"
        return LockHeld(
            f"{held} by {info.owner} until {info.expires_at:%Y-%m-%d %H:%M:%S.%f} UTC "
            f"(token {info.token}); {way_out}",
            key=key,
            owner=info.owner,
            expires_at=info.expires_at,
            token=info.token,
        )

    def finish(self, *, granted: bool) -> None:
        """Stop listening; a waiter that gives up undoes its last try, leaves the line and wakes the next one."""
        if not granted and self._pending is not None:
            with suppress(Closed):  # the lease expires by itself
                self._pending.abandon()
        self._tally.settle(self.request.clock() - self._began, granted=granted)
        if self.released is not None:
            local_waiters.leave(self._place, self.released)
            if not granted and self.released.is_set():
                local_waiters.wake(self._place)
        if self.request.fair and self.limit_s != 0 and not granted:
            with suppress(Closed):
                self._database.submit("leaving the line", self._leave, self._budget_s)

    def _pause_or_refuse(self, answer: Busy | Unknown) -> float:
        pause_s = self.pause(answer)
        if pause_s is None:
            raise self.refusal(answer)
        return pause_s

    def _believed(self, answer: Grant | Busy) -> Grant | Busy:
        if isinstance(answer, Busy):
            self._pending = None
            return answer
        if self.request.clock() < answer.trusted_until:
            return answer
        # The lease was granted, but the reply took as long as the lease: it cannot be trusted any more.
        self._database.submit(f"release of {answer.info.key!r}", releasing(answer.info), self._budget_s)
        # The next try uses another holder's name: under this one it could adopt the lease that is being released.
        again = holder_name(owner_of(self.request.holder))
        self.request = msgspec.structs.replace(self.request, holder=again)
        return Busy()

    def _leave(self, dialect: Dialect, conn: Connection, doubtful: bool) -> None:
        dialect.leave(conn, self.request.holder)

    def _take_back(self, answer: Grant | Busy) -> Work[Any]:
        def release(dialect: Dialect, conn: Connection, doubtful: bool) -> None:
            if isinstance(answer, Grant):
                dialect.release(conn, answer.info.key, answer.info.holder, answer.info.token)
                local_waiters.wake(self._place)
            elif self.request.fair:
                dialect.leave(conn, self.request.holder)

        return release
