"""`DistributedLock`: a lock that processes on one or many machines share through a database.

Law: a lease is acquired, renewed and released by one statement each, which names the holder and its token; the
database's clock decides; no row is deleted, so a key's token never decreases.
"""

from __future__ import annotations

import os
import random
import socket
import weakref
from collections.abc import Callable
from datetime import timedelta
from types import TracebackType
from typing import TYPE_CHECKING, Any, Final

from agentflow._util.views import Viewable
from agentflow.locks.acquire import LockWaiter
from agentflow.locks.awaited import must_await
from agentflow.locks.checks import (
    SHORTEST_LEASE_S,
    checked_key,
    checked_metadata,
    checked_owner,
    seconds,
)
from agentflow.locks.info import LockInfo
from agentflow.locks.local_waiters import local_waiters
from agentflow.locks.lock_table import LockTable
from agentflow.locks.own_leases import OwnLeases
from agentflow.locks.request import Busy, LockRequest, lease_clock, margin, releasing, renewing
from agentflow.locks.tally import LockTally
from agentflow.locks.thread_events import finished, in_thread

if TYPE_CHECKING:
    from agentflow.locks.connection import Connection
    from agentflow.locks.database import Database
    from agentflow.locks.database_call import DatabaseCall
    from agentflow.locks.dialects.base import Dialect
    from agentflow.locks.renewal import Renewal

__all__ = ["DistributedLock", "LockTable"]

CALL_THREADS: Final = 4
# Each has a connection. More would only contend, and take the connections that others need: with 64 of them, 300 locks
# of MariaDB were lost on a busy machine where 8 lost none.
RENEWAL_THREADS: Final = 8
SCHEMA_S: Final = 15.0


class DistributedLock(Viewable):
    """Named locks in a database table, each with one holder at a time and a fencing token.

    It is not re-entrant and not tied to a task: any code that has this object may release what it acquired, and a
    second acquire of the same key finds it busy. Sent to another process, it connects to the same database there.
    Waiters are served in no order unless `fair`. A lease that is not renewed expires; `AutoRenewLock` renews.

    Parameters
    ----------
    url : str
        'sqlite:///locks.db' (the processes of one machine), 'postgresql+psycopg://...' or 'mysql+pymysql://...'.
    owner : str, optional
        Name that is shown as the holder; the host's name by default. It does not identify the holder: two objects
        with the same owner cannot release each other's locks.
    ttl_secs : float or timedelta
        How long a lease lasts unless renewed.
    fair : bool
        Serve waiters in the order in which they came. It costs a write per waiter and poll. Clients without `fair`
        do not wait for their turn.
    timeout_secs : float or timedelta
        How long one call may take, with its retries, before it raises `TimedOut` or `Disconnected`.
    poll_secs : float or timedelta
        The longest pause between two tries of a waiter.
    clock : callable, optional
        A monotonic clock in seconds; it only tells how long a lease of this object's can be trusted.

    Examples
    --------
    >>> import asyncio, tempfile
    >>> async def main(folder):
    ...     async with DistributedLock(f"sqlite:///{folder}/locks.db", owner="w1", ttl_secs=30) as lock:
    ...         await lock.init_schema()
    ...         first, again = await lock.acquire("etl", {"job": 7}), await lock.acquire("etl")
    ...         info = await lock.check_lock("etl")
    ...         return first, again, info.owner, info.token, info.metadata, await lock.release("etl")
    >>> with tempfile.TemporaryDirectory() as folder:
    ...     asyncio.run(main(folder))
    (True, False, 'w1', 1, {'job': 7}, True)
    """

    def __init__(
        self,
        url: str,
        owner: str | None = None,
        ttl_secs: timedelta | float = 30.0,
        *,
        fair: bool = False,
        timeout_secs: timedelta | float = 5.0,
        poll_secs: timedelta | float = 0.25,
        clock: Callable[[], float] = lease_clock,
    ) -> None:
        from agentflow.locks.database import Database, open_engine
        from agentflow.locks.dialects import dialect_for

        self.owner = checked_owner(socket.gethostname() if owner is None else owner)
        self.ttl_s = seconds(ttl_secs, "ttl_secs", shortest=SHORTEST_LEASE_S)
        self.fair = fair
        self.timeout_s = seconds(timeout_secs, "timeout_secs", shortest=0.05)
        self.poll_s = seconds(poll_secs, "poll_secs", shortest=0.001)
        self.clock = clock
        dialect, parsed = dialect_for(url)
        self.url = parsed.render_as_string(hide_password=True)
        engine = open_engine(dialect, parsed, self.timeout_s)
        # Renewals have connections of their own: no crowd of waiters may stand before them.
        self._calls = Database(dialect, engine, self.url, threads=CALL_THREADS)
        self._renewals = Database(dialect, engine, self.url, threads=RENEWAL_THREADS)
        self._place = parsed.render_as_string(hide_password=False)
        self._rng = random.Random()
        self._leases = OwnLeases()
        self._pid = os.getpid()
        self.tally = LockTally()
        """What became of the requests made through this object."""
        self._running: weakref.WeakSet[Renewal] = weakref.WeakSet()
        self._dismiss = weakref.finalize(self, _dismiss, self._calls, self._renewals)

    # --- for users -------------------------------------------------------------------------

    async def init_schema(self) -> None:
        """Create tables and indexes where they are missing; any number of processes may do so at once."""
        await self._schema_call().result()

    @must_await
    async def acquire(self, key: str, metadata: Any = None) -> bool:
        """Take the lock if nobody holds it.

        Parameters
        ----------
        key : str
            1 to 255 bytes; case and trailing blanks count.
        metadata : Any
            Any JSON value; `check_lock` shows it to others.

        Returns
        -------
        bool
            False if it is held, even by this object.

        Raises
        ------
        Unknown
            The database did not answer. Acquire again: if the lock was granted after all, that returns True.
        """
        waiter = self._waiter(key, metadata, limit_s=0.0)
        with self._own().remembering(waiter):
            answer = await waiter.ask_once()
        if isinstance(answer, Busy):
            return False
        self._own().add(answer)
        return True

    async def acquire_blocking(
        self, key: str, max_duration: timedelta | float | None = None, metadata: Any = None
    ) -> LockInfo:
        """Wait for the lock, polling with jitter, at most `max_duration` (None: as long as it takes).

        Raises
        ------
        LockHeld
            It did not become free in time; `owner` and `expires_at` say who has it.
        """
        limit_s = None if max_duration is None else seconds(max_duration, "max_duration")
        waiter = self._waiter(key, metadata, limit_s=limit_s)
        with self._own().remembering(waiter):
            grant = await waiter.granted()
        self._own().add(grant)
        return grant.info

    @must_await
    async def release(self, key: str) -> bool:
        """Release a lock that this object acquired; False if this object does not hold it."""
        grant = self._own().get(checked_key(key))
        if grant is None:
            return False
        released = await self._calls.submit(
            f"release of {key!r}", releasing(grant.info), self.timeout_s
        ).result()
        self._own().drop(grant)
        self._wake_waiters(key)
        return released

    @must_await
    async def renew(self, key: str, extend_duration: timedelta | float | None = None) -> bool:
        """Let this object's lease last at least `extend_duration` (the ttl by default) from now.

        Returns
        -------
        bool
            False if the lease has expired or was taken away. The lock is then lost; `renew` does not acquire it again.
        """
        span_s = self.ttl_s
        if extend_duration is not None:
            span_s = seconds(extend_duration, "extend_duration", shortest=SHORTEST_LEASE_S)
        grant = self._own().get(checked_key(key))
        if grant is None:
            return False
        began = self.clock()
        left_s = await self._calls.submit(
            f"renewal of {key!r}", renewing(grant.info, span_s), self.timeout_s
        ).result()
        if left_s is None:
            self._own().drop(grant)
            return False
        self._own().renew(grant, trusted_until=began + left_s - margin(span_s))
        return True

    @must_await
    async def check_lock(self, key: str) -> LockInfo | None:
        """Who holds the lock now, by the database's clock; None if nobody does."""
        checked_key(key)
        return await self._calls.submit(
            f"check of {key!r}", lambda dialect, conn, _: dialect.look(conn, key), self.timeout_s
        ).result()

    async def list_locks(self) -> list[LockInfo]:
        """Every lock that is held now, by key."""
        return await self._list_call().result()

    async def cleanup_expired_locks(self) -> int:
        """Clear the rows of expired leases, keeping their tokens; returns how many there were.

        Locks work without it: an expired lock can be acquired as it is. It only tidies the table for readers.
        """
        return await self._calls.submit(
            "cleanup of expired locks", lambda dialect, conn, _: dialect.cleanup(conn), self.timeout_s
        ).result()

    @must_await
    async def force_release(self, key: str, reason: str | None = None) -> bool:
        """Take the lock away from its holder and make the holder's token stale; False if nobody held it.

        Parameters
        ----------
        reason : str, optional
            Stored in the row, with this object's owner, until the lock is acquired again.
        """
        checked_key(key)
        # After a lost reply the note in the row tells whether this call had taken effect; the connection may as well
        # have been closed long before.
        call = os.urandom(8).hex()
        note = checked_metadata({"force_released": {"by": self.owner, "reason": reason, "call": call}})
        assert note is not None

        def force(dialect: Dialect, conn: Connection, doubtful: bool) -> bool:
            return dialect.force(conn, key, note) or (doubtful and dialect.was_forced(conn, key, call))

        forced = await self._calls.submit(f"forced release of {key!r}", force, self.timeout_s).result()
        self._wake_waiters(key)
        return forced

    async def close(self) -> None:
        """Release the self-renewing locks, end threads and connections. Other leases expire."""
        await finished(in_thread(self.shutdown))

    # --- what only reads -----------------------------------------------------------------------------

    def token(self, key: str) -> int | None:
        """The fencing token of this object's lease, to be passed to the resource that the lock protects."""
        grant = self._own().get(key)
        return None if grant is None else grant.info.token

    def remaining(self, key: str) -> float:
        """Seconds for which this object can still trust its lease; 0 if it holds none."""
        grant = self._own().get(key)
        return 0.0 if grant is None else max(0.0, grant.trusted_until - self.clock())

    def shutdown(self) -> None:
        """`close` for code that may block."""
        if self._pid == os.getpid():
            running = list(self._running)
            for renewal in running:
                renewal.stop()
            for renewal in running:
                renewal.join()
        self._calls.close()
        self._renewals.close()

    async def __aenter__(self) -> DistributedLock:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    def __repr__(self) -> str:
        fair = ", fair" if self.fair else ""
        return f"<DistributedLock {self.url} owner={self.owner!r} ttl={self.ttl_s:g} s{fair}>"

    def __copy__(self) -> DistributedLock:
        return self

    def __deepcopy__(self, memo: dict[int, Any]) -> DistributedLock:
        return self

    def __reduce__(self) -> Any:
        # Another process gets connections of its own, and none of the leases.
        owner = None if self.owner == socket.gethostname() else self.owner
        settings = (self.fair, self.timeout_s, self.poll_s, self.clock)
        return _remade, (type(self), self._place, owner, self.ttl_s, settings)

    # --- shared with AutoRenewLock and BlockingLock ---------------------------------------------------

    def _waiter(
        self,
        key: str,
        metadata: Any,
        *,
        limit_s: float | None,
        owner: str | None = None,
        holders: int = 1,
        keep_s: float = 0.0,
    ) -> LockWaiter:
        checked_key(key)
        text = checked_metadata(metadata)
        holder = self._own().holder_for(key, self.owner if owner is None else owner)
        request = LockRequest(
            key=key,
            holder=holder,
            ttl_s=self.ttl_s,
            metadata=text,
            fair=self.fair,
            clock=self.clock,
            holders=holders,
            keep_s=keep_s,
        )
        return LockWaiter(
            self._calls,
            request,
            limit_s=limit_s,
            place=(self._place, key),
            budget_s=self.timeout_s,
            poll_s=self.poll_s,
            rng=self._rng,
            tally=self.tally,
        )

    def _own(self) -> OwnLeases:
        if self._pid != os.getpid():  # a forked child holds none of its parent's locks
            self._pid = os.getpid()
            self._leases = OwnLeases()
            self._running = weakref.WeakSet()
        return self._leases

    def _wake_waiters(self, key: str) -> None:
        local_waiters.wake((self._place, key), everyone=self.fair)

    def _schema_call(self) -> DatabaseCall[None]:
        return self._calls.submit(
            "init_schema", lambda dialect, conn, _: dialect.create(conn), max(SCHEMA_S, self.timeout_s)
        )

    def _list_call(self) -> DatabaseCall[list[LockInfo]]:
        return self._calls.submit(
            "listing of locks", lambda dialect, conn, _: dialect.rows(conn), self.timeout_s
        )


def _remade(kind: type[DistributedLock], url: str, owner: str | None, ttl_s: float, settings: Any) -> Any:
    fair, timeout_s, poll_s, clock = settings
    return kind(url, owner, ttl_s, fair=fair, timeout_secs=timeout_s, poll_secs=poll_s, clock=clock)


def _dismiss(*databases: Database) -> None:
    for database in databases:
        database.dismiss()
