"""`DistributedLock`: locks that processes on one or many machines share through a database.

A lease is acquired, renewed and released with one write each, which names the holder. Only the database's
clock decides when a lease expires. Rows are never deleted, so the token of a key never decreases.

The functions at the end are the internal interface for `agentflow.locks.autorenew`, for clusters and for views.
"""

from __future__ import annotations

import os
import random
import socket
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from types import TracebackType
from typing import Any, Final

import msgspec

from agentflow._util.suggestions import suggests_arguments
from agentflow._util.views import Viewable
from agentflow.errors import Unknown
from agentflow.errors.url_secrets import has_ambiguous_password, hide_secrets
from agentflow.locks.acquire import LockWaiter, local_waiters
from agentflow.locks.awaited import must_await
from agentflow.locks.checks import (
    SHORTEST_LEASE_S,
    checked_key,
    checked_metadata,
    checked_owner,
    holder_name,
    owner_of,
    seconds,
)
from agentflow.locks.database import Database, DatabaseCall, open_engine
from agentflow.locks.dialects import dialect_for
from agentflow.locks.dialects.base import Connection, Dialect
from agentflow.locks.info import LockInfo, forced
from agentflow.locks.renewal import Renewal
from agentflow.locks.request import Busy, Grant, LockRequest, lease_clock, margin, releasing, renewing
from agentflow.locks.suggestions import (
    ARGUMENTS_OF_ACQUIRE,
    ARGUMENTS_OF_DISTRIBUTED_LOCK,
    ARGUMENTS_OF_WAITING,
)
from agentflow.locks.tally import LockTally
from agentflow.locks.thread_events import finished, in_thread
from agentflow.locks.witness import NO_WITNESS, Witness, event_of

CALL_THREADS: Final = 4
# Each thread has a connection. More threads only add contention: on a busy machine, 300 locks in MariaDB were
# lost with 64 threads and none with 8.
RENEWAL_THREADS: Final = 8
SCHEMA_S: Final = 15.0


class DistributedLock(Viewable):
    """Named locks in a database table, each with one holder at a time and a fencing token.

    The locks are not reentrant and not tied to a task: any code that has this object may release what it
    acquired, and a second `acquire` of the same key finds it busy. A lease expires unless it is renewed;
    `AutoRenewLock` and `BlockingLock` do that for you. A pickled copy connects to the same database but
    holds none of the leases.

    Parameters
    ----------
    url : str
        'sqlite:///locks.db' (for the processes of one machine), 'postgresql+psycopg://...' or
        'mysql+pymysql://...'.
    owner : str, optional
        The name shown as the holder; by default the host name. It is only a label: two objects with the
        same owner cannot release each other's locks.
    ttl_secs : float or timedelta
        How long a lease lasts unless it is renewed.
    fair : bool
        Serve waiters in order of arrival. This costs one write per waiter and poll. Clients without
        `fair` ignore the queue.
    timeout_secs : float or timedelta
        How long one call may take, including retries, before it raises `TimedOut` or `Disconnected`.
    poll_secs : float or timedelta
        The longest pause between two attempts of a waiter.
    clock : callable, optional
        A monotonic clock in seconds. It is used only to estimate how long this object's leases remain valid.

    Examples
    --------
    >>> import asyncio, tempfile
    >>> async def main(folder):
    ...     async with DistributedLock(f"sqlite:///{folder}/locks.db", owner="w1", ttl_secs=30) as lock:
    ...         await lock.init_schema()
    ...         if await lock.acquire("etl"):
    ...             print("holding the lock with token", lock.token("etl"))
    ...             await lock.release("etl")
    >>> with tempfile.TemporaryDirectory() as folder:
    ...     asyncio.run(main(folder))
    holding the lock with token 1
    """

    @suggests_arguments(ARGUMENTS_OF_DISTRIBUTED_LOCK)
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
        self.owner = checked_owner(socket.gethostname() if owner is None else owner)
        self.ttl_s = seconds(ttl_secs, "ttl_secs", shortest=SHORTEST_LEASE_S)
        self.fair = fair
        self.timeout_s = seconds(timeout_secs, "timeout_secs", shortest=0.05)
        self.poll_s = seconds(poll_secs, "poll_secs", shortest=0.001)
        self.clock = clock
        dialect, parsed = dialect_for(url)
        self._full_url = parsed.render_as_string(hide_password=False)
        is_ambiguous = isinstance(url, str) and dialect.name != "sqlite" and has_ambiguous_password(url)
        # Rendering escapes and reorders the parts, after which they no longer look like parts of a password.
        self._written_url = url if is_ambiguous else self._full_url
        self.url = hide_secrets(self._written_url)
        engine = open_engine(dialect, parsed, self.timeout_s, is_ambiguous=is_ambiguous)
        # Renewals have their own connections, so that waiters cannot delay them.
        self._calls = Database(dialect, engine, self.url, threads=CALL_THREADS, is_ambiguous=is_ambiguous)
        self._renewals = Database(
            dialect, engine, self.url, threads=RENEWAL_THREADS, is_ambiguous=is_ambiguous
        )
        self._rng = random.Random()
        self._leases = OwnLeases()
        self._pid = os.getpid()
        self.tally = LockTally()
        """Counts of the acquisitions made through this object."""
        self._witness_of: Callable[[str, Any], Witness] = lambda owner, metadata: NO_WITNESS
        self._running: weakref.WeakValueDictionary[tuple[str, int], Renewal] = weakref.WeakValueDictionary()
        self._dismiss = weakref.finalize(self, _dismiss, self._calls, self._renewals)

    # --- calls to the database ------------------------------------------------------------------------

    async def init_schema(self) -> None:
        """Create the tables and indexes that are missing. Several processes may call this at once."""
        await self._schema_call().result()

    @must_await
    @suggests_arguments(ARGUMENTS_OF_ACQUIRE)
    async def acquire(self, key: str, metadata: Any = None) -> bool:
        """Acquire the lock if it is free, without waiting.

        Parameters
        ----------
        key : str
            1 to 255 bytes. Case and trailing spaces are significant.
        metadata : Any
            Any JSON value; other clients can read it with `check_lock`.

        Returns
        -------
        bool
            False if the lock is held, even by this object.

        Raises
        ------
        Unknown
            If the database did not reply. Call `acquire` again: it returns True if the lock was granted
            after all.

        Examples
        --------
        >>> import tempfile, agentflow as af
        >>> folder = tempfile.TemporaryDirectory()
        >>> lock = DistributedLock(f"sqlite:///{folder.name}/locks.db")
        >>> af.run_sync(lock.init_schema())
        >>> af.run_sync(lock.acquire("etl")), af.run_sync(lock.acquire("etl"))
        (True, False)
        >>> lock.shutdown()
        >>> folder.cleanup()
        """
        with acquiring(self, key, metadata, limit_s=0.0) as waiter:
            answer = await waiter.try_once()
        if isinstance(answer, Busy):
            return False
        self._local_leases().add(answer)
        return True

    @must_await
    @suggests_arguments(ARGUMENTS_OF_WAITING)
    async def acquire_blocking(
        self, key: str, max_duration: timedelta | float | None = None, metadata: Any = None
    ) -> LockInfo:
        """Wait until the lock is acquired, and return the lease.

        Parameters
        ----------
        key, metadata
            As for `acquire`.
        max_duration : timedelta or float, optional
            How long to wait. None waits indefinitely.

        Raises
        ------
        LockHeld
            If the lock did not become free in time. Its `owner` and `expires_at` describe the current lease.

        Examples
        --------
        >>> import tempfile, agentflow as af
        >>> folder = tempfile.TemporaryDirectory()
        >>> lock = DistributedLock(f"sqlite:///{folder.name}/locks.db")
        >>> af.run_sync(lock.init_schema())
        >>> af.run_sync(lock.acquire_blocking("etl", max_duration=10)).token
        1
        >>> lock.shutdown()
        >>> folder.cleanup()
        """
        limit_s = None if max_duration is None else seconds(max_duration, "max_duration")
        with acquiring(self, key, metadata, limit_s=limit_s) as waiter:
            grant = await waiter.acquire()
        self._local_leases().add(grant)
        return grant.info

    @must_await
    async def release(self, key: str) -> bool:
        """Release a lock that this object acquired. Return False if this object does not hold it.

        Examples
        --------
        >>> import tempfile, agentflow as af
        >>> folder = tempfile.TemporaryDirectory()
        >>> lock = DistributedLock(f"sqlite:///{folder.name}/locks.db")
        >>> af.run_sync(lock.init_schema())
        >>> af.run_sync(lock.acquire("etl"))
        True
        >>> af.run_sync(lock.release("etl")), af.run_sync(lock.release("etl"))
        (True, False)
        >>> lock.shutdown()
        >>> folder.cleanup()
        """
        grant = self._local_leases().get(checked_key(key))
        if grant is None:
            return False
        released = await self._calls.submit(
            f"release of {key!r}", releasing(grant.info), self.timeout_s
        ).result()
        self._local_leases().drop(grant)
        self._wake_waiters(key)
        return released

    @must_await
    async def renew(self, key: str, extend_duration: timedelta | float | None = None) -> bool:
        """Extend this object's lease so that it lasts at least `extend_duration` (by default the TTL) from now.

        Returns
        -------
        bool
            False if the lease has expired or was force-released. The lock is then lost; `renew` does not
            acquire it again.

        Examples
        --------
        >>> import tempfile, agentflow as af
        >>> folder = tempfile.TemporaryDirectory()
        >>> lock = DistributedLock(f"sqlite:///{folder.name}/locks.db", ttl_secs=60)
        >>> af.run_sync(lock.init_schema())
        >>> af.run_sync(lock.acquire("etl")), af.run_sync(lock.renew("etl", 600))
        (True, True)
        >>> lock.remaining("etl") > 60
        True
        >>> lock.shutdown()
        >>> folder.cleanup()
        """
        span_s = self.ttl_s
        if extend_duration is not None:
            span_s = seconds(extend_duration, "extend_duration", shortest=SHORTEST_LEASE_S)
        grant = self._local_leases().get(checked_key(key))
        if grant is None:
            return False
        began = self.clock()
        left_s = await self._calls.submit(
            f"renewal of {key!r}", renewing(grant.info, span_s), self.timeout_s
        ).result()
        if left_s is None:
            self._local_leases().drop(grant)
            return False
        self._local_leases().renew(grant, trusted_until=began + left_s - margin(span_s))
        return True

    @must_await
    async def check_lock(self, key: str) -> LockInfo | None:
        """Return the current lease of a lock, or None if the lock is free.

        Examples
        --------
        >>> import tempfile, agentflow as af
        >>> folder = tempfile.TemporaryDirectory()
        >>> lock = DistributedLock(f"sqlite:///{folder.name}/locks.db", owner="w1")
        >>> af.run_sync(lock.init_schema())
        >>> af.run_sync(lock.acquire("etl", {"job": 7}))
        True
        >>> info = af.run_sync(lock.check_lock("etl"))
        >>> info.owner, info.token, info.metadata
        ('w1', 1, {'job': 7})
        >>> lock.shutdown()
        >>> folder.cleanup()
        """
        return await self._check_call(key).result()

    async def list_locks(self) -> list[LockInfo]:
        """Return the leases of all locks that are held, sorted by key.

        Examples
        --------
        >>> import tempfile, agentflow as af
        >>> folder = tempfile.TemporaryDirectory()
        >>> lock = DistributedLock(f"sqlite:///{folder.name}/locks.db")
        >>> af.run_sync(lock.init_schema())
        >>> af.run_sync(lock.acquire("report")), af.run_sync(lock.acquire("etl"))
        (True, True)
        >>> [info.key for info in af.run_sync(lock.list_locks())]
        ['etl', 'report']
        >>> lock.shutdown()
        >>> folder.cleanup()
        """
        return await self._list_call().result()

    async def cleanup_expired_locks(self) -> int:
        """Clear the rows of expired leases, keeping their tokens, and return how many there were.

        This is optional: an expired lock can be acquired without it. It only makes the table easier to read.
        """
        return await self._calls.submit(
            "cleanup of expired locks", lambda dialect, conn, _: dialect.cleanup(conn), self.timeout_s
        ).result()

    @must_await
    async def force_release(self, key: str, reason: str | None = None) -> bool:
        """Release a lock regardless of its holder, and make the holder's token stale. Return False if it was free.

        Parameters
        ----------
        key : str
            The lock to release.
        reason : str, optional
            Stored in the row, with this object's owner, until the lock is acquired again.

        Examples
        --------
        >>> import tempfile, agentflow as af
        >>> folder = tempfile.TemporaryDirectory()
        >>> lock = DistributedLock(f"sqlite:///{folder.name}/locks.db")
        >>> af.run_sync(lock.init_schema())
        >>> af.run_sync(lock.acquire("etl")), af.run_sync(lock.force_release("etl", reason="the job is stuck"))
        (True, True)
        >>> af.run_sync(lock.renew("etl"))
        False
        >>> lock.shutdown()
        >>> folder.cleanup()
        """
        was_held = await self._force_call(key, reason).result()
        self._wake_waiters(key)
        return was_held

    async def close(self) -> None:
        """Release the self-renewing locks and close all threads and connections. Other leases are left to expire."""
        await finished(in_thread(self.shutdown))

    # --- local state ----------------------------------------------------------------------------------

    def token(self, key: str) -> int | None:
        """Return the fencing token of this object's lease, or None.

        Pass it to the resource that the lock protects.

        Examples
        --------
        >>> import tempfile, agentflow as af
        >>> folder = tempfile.TemporaryDirectory()
        >>> lock = DistributedLock(f"sqlite:///{folder.name}/locks.db")
        >>> af.run_sync(lock.init_schema())
        >>> af.run_sync(lock.acquire("etl")), lock.token("etl"), lock.token("other")
        (True, 1, None)
        >>> lock.shutdown()
        >>> folder.cleanup()
        """
        grant = self._local_leases().get(key)
        return None if grant is None else grant.info.token

    def remaining(self, key: str) -> float:
        """Return the seconds for which this object's lease remains valid, or 0 if it holds none."""
        grant = self._local_leases().get(key)
        return 0.0 if grant is None else max(0.0, grant.trusted_until - self.clock())

    def shutdown(self) -> None:
        """Like `close`, for synchronous code."""
        if self._pid == os.getpid():
            running = list(self._running.values())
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
        # The copy gets its own connections and none of the leases.
        owner = None if self.owner == socket.gethostname() else self.owner
        settings = (self.fair, self.timeout_s, self.poll_s, self.clock)
        return _remade, (type(self), self._written_url, owner, self.ttl_s, settings)

    def _local_leases(self) -> OwnLeases:
        if self._pid != os.getpid():  # a forked child holds none of its parent's locks
            self._pid = os.getpid()
            self._leases = OwnLeases()
            self._running = weakref.WeakValueDictionary()
        return self._leases

    def _wake_waiters(self, key: str) -> None:
        local_waiters.wake((self._full_url, key), everyone=self.fair)

    def _schema_call(self) -> DatabaseCall[None]:
        return self._calls.submit(
            "init_schema", lambda dialect, conn, _: dialect.create(conn), max(SCHEMA_S, self.timeout_s)
        )

    def _check_call(self, key: str) -> DatabaseCall[LockInfo | None]:
        checked_key(key)
        return self._calls.submit(
            f"check of {key!r}", lambda dialect, conn, _: dialect.read(conn, key), self.timeout_s
        )

    def _force_call(self, key: str, reason: str | None) -> DatabaseCall[bool]:
        checked_key(key)
        # After a connection error, this id in the row shows whether the call took effect. The error alone
        # does not, because the connection may have been closed long before.
        call = os.urandom(8).hex()
        note = checked_metadata({"force_released": {"by": self.owner, "reason": reason, "call": call}})
        assert note is not None

        def force(dialect: Dialect, conn: Connection, maybe_applied: bool) -> bool:
            return dialect.force(conn, key, note) or (maybe_applied and dialect.was_forced(conn, key, call))

        return self._calls.submit(f"forced release of {key!r}", force, self.timeout_s)

    def _list_call(self, budget_s: float | None = None) -> DatabaseCall[list[LockInfo]]:
        return self._calls.submit(
            "listing of locks", lambda dialect, conn, _: dialect.read_all(conn), budget_s or self.timeout_s
        )


class LockTable:
    """Synchronous access to the table of a `DistributedLock`, for views and commands.

    Examples
    --------
    >>> import tempfile
    >>> with tempfile.TemporaryDirectory() as folder:
    ...     lock = DistributedLock(f"sqlite:///{folder}/locks.db")
    ...     table = LockTable(lock)
    ...     table.init_schema()
    ...     table.rows()
    ...     lock.shutdown()
    []
    """

    columns: Final = ("key", "owner", "token", "acquired_at", "expires_at", "metadata")

    def __init__(self, lock: DistributedLock) -> None:
        self._lock = lock

    def init_schema(self) -> None:
        """Create the tables and indexes that are missing."""
        self._lock._schema_call().wait()

    def list_locks(self) -> list[LockInfo]:
        """Return the leases of all locks that are held, sorted by key."""
        return self._lock._list_call().wait()

    def rows(self) -> list[dict[str, Any]]:
        """Return one dict per held lock, with `columns` as keys."""
        return [{name: getattr(info, name) for name in self.columns} for info in self.list_locks()]


class OwnLeases:
    """The leases that a `DistributedLock` acquired with its own methods, and its requests with an unknown outcome.

    It is thread-safe. Self-renewing leases are not included.
    """

    def __init__(self) -> None:
        self._guard = threading.Lock()
        self._grants: dict[str, Grant] = {}
        self._unconfirmed: dict[tuple[str, str], str] = {}

    def get(self, key: str) -> Grant | None:
        """Return the lease of a key, or None."""
        with self._guard:
            return self._grants.get(key)

    def infos(self) -> list[LockInfo]:
        """Return all leases as they were granted."""
        with self._guard:
            return [grant.info for grant in self._grants.values()]

    def add(self, grant: Grant) -> None:
        """Store a new lease."""
        with self._guard:
            self._grants[grant.info.key] = grant

    def renew(self, grant: Grant, *, trusted_until: float) -> None:
        """Update the expiry of a lease, unless it was dropped or replaced in the meantime."""
        key = grant.info.key
        with self._guard:
            if self._grants.get(key) is grant:
                self._grants[key] = msgspec.structs.replace(grant, trusted_until=trusted_until)

    def drop(self, grant: Grant) -> None:
        """Forget a lease, but not a later one of the same key."""
        with self._guard:
            if self._grants.get(grant.info.key) is grant:
                del self._grants[grant.info.key]

    def holder_for(self, key: str, owner: str) -> str:
        """Return the holder name for a request: that of an earlier request with an unknown outcome, or a new one."""
        with self._guard:
            return self._unconfirmed.pop((key, owner), None) or holder_name(owner)

    def remember_holder(self, request: LockRequest) -> None:
        """Keep the holder name of a request whose outcome is unknown, for `holder_for`."""
        with self._guard:
            self._unconfirmed[request.key, owner_of(request.holder)] = request.holder


@contextmanager
def acquiring(
    lock: DistributedLock,
    key: str,
    metadata: Any,
    *,
    limit_s: float | None,
    owner: str | None = None,
    holders: int = 1,
    keep_s: float = 0.0,
) -> Iterator[LockWaiter]:
    """Yield the waiter for one acquisition; every kind of lock is acquired inside this block.

    If the block raises `Unknown`, the next acquisition of the key by the same owner reuses the holder name, and so finds
    the lease if it was granted after all.
    """
    checked_key(key)
    text = checked_metadata(metadata)
    leases = lock._local_leases()
    request = LockRequest(
        key=key,
        holder=leases.holder_for(key, lock.owner if owner is None else owner),
        ttl_s=lock.ttl_s,
        metadata=text,
        fair=lock.fair,
        clock=lock.clock,
        holders=holders,
        keep_s=keep_s,
    )
    waiter = LockWaiter(
        lock._calls,
        request,
        limit_s=limit_s,
        channel=(lock._full_url, key),
        budget_s=lock.timeout_s,
        poll_s=lock.poll_s,
        rng=lock._rng,
        tally=lock.tally,
        witness=lock._witness_of(owner_of(request.holder), metadata),
    )
    try:
        yield waiter
    except Unknown:
        leases.remember_holder(waiter.request)
        raise


def start_renewal(lock: DistributedLock, grant: Grant) -> Renewal:
    """Start the thread that renews a lease. Closing `lock` stops the thread and releases the lease."""
    channel, fair = (lock._full_url, grant.wanted), lock.fair
    renewal = Renewal(
        lock._renewals,
        grant,
        ttl_s=lock.ttl_s,
        timeout_s=lock.timeout_s,
        clock=lock.clock,
        on_release=lambda: local_waiters.wake(channel, everyone=fair),
        witness=lock._witness_of(grant.info.owner, grant.info.metadata),
    )
    lock.tally.hold(1)
    renewal.listen(lambda _: lock.tally.lose())
    renewal.released.add_done_callback(lambda _: lock.tally.hold(-1))
    lock._running[grant.info.key, grant.info.token] = renewal
    renewal.start()
    return renewal


def witness_with(lock: DistributedLock, witness_of: Callable[[str, Any], Witness]) -> None:
    """Report waits and self-renewing leases to `witness_of(owner, metadata)`, which is called in the holder's context."""
    lock._witness_of = witness_of


def revoke(lock: DistributedLock, key: str, reason: str | None) -> bool:
    """Release a lock by force, blocking, and tell its holder if that uses `lock`. Return False if it was free."""
    info = lock._check_call(key).wait()
    if info is None or not lock._force_call(key, reason).wait():
        return False
    lock._witness_of(lock.owner, None).record(event_of("force", info, reason or ""))
    if (renewal := lock._running.get((key, info.token))) is not None:
        renewal.revoke(forced(reason))
    lock._wake_waiters(key)
    return True


def read_leases(lock: DistributedLock, budget_s: float) -> list[LockInfo]:
    """Return the leases of all locks that are held, with another timeout than that of `lock`."""
    return lock._list_call(budget_s).wait()


def start_listing(lock: DistributedLock, *, creates_tables: bool) -> DatabaseCall[list[LockInfo]]:
    """Start reading the leases of all locks that are held. Creating the tables first shares the call's timeout."""

    def create_and_read(dialect: Dialect, conn: Connection, _: bool) -> list[LockInfo]:
        dialect.create(conn)
        return dialect.read_all(conn)

    if creates_tables:
        return lock._calls.submit("listing of locks", create_and_read, lock.timeout_s)
    return lock._list_call()


def renewals_of(lock: DistributedLock) -> list[Renewal]:
    """Return the renewals of the self-renewing leases of `lock`. Some may have ended."""
    return [renewal for reference in lock._running.valuerefs() if (renewal := reference()) is not None]


def own_leases(lock: DistributedLock) -> list[LockInfo]:
    """Return the leases that `lock` acquired with its own methods, without reading the database."""
    return lock._local_leases().infos()


def _remade(kind: type[DistributedLock], url: str, owner: str | None, ttl_s: float, settings: Any) -> Any:
    fair, timeout_s, poll_s, clock = settings
    return kind(url, owner, ttl_s, fair=fair, timeout_secs=timeout_s, poll_secs=poll_s, clock=clock)


def _dismiss(*databases: Database) -> None:
    for database in databases:
        database.dismiss()
