"""The database operations on a lock: acquire, renew and release.

Each is safe to retry after a lost reply, because the holder name in the row shows whether it took effect.

A lock with several holders has one row per permit, such as `api#1` to `api#5`. There are exactly as many
permits as allowed holders, so concurrent requests cannot exceed the limit.
"""

from __future__ import annotations

import sys
import time
import zlib
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

from agentflow.locks.checks import permit_key
from agentflow.locks.database import Work
from agentflow.locks.dialects.base import Connection, Dialect
from agentflow.locks.info import LockInfo

QUEUE_TTL_S: Final = 3.0
"""How long a waiter keeps its position in the queue of a fair lock without polling."""


class Grant(msgspec.Struct, frozen=True):
    """A granted lease, and the time on the holder's clock until which it can be trusted.

    `wanted` is the requested key, without the number of a permit. The lock stays taken for at least
    `keep_s` after the grant, even if it is released earlier.
    """

    info: LockInfo
    trusted_until: float
    wanted: str
    keep_s: float = 0.0


class Busy(msgspec.Struct, frozen=True):
    """The result of a failed attempt.

    `info` is the lease in the way, or None if it was not read or has ended since. `first` is the holder
    at the head of the queue, if that is why the attempt failed.
    """

    info: LockInfo | None = None
    first: str | None = None


class LockRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A request for a lock; it is the same for every attempt."""

    key: str
    holder: str
    ttl_s: float
    metadata: str | None
    fair: bool
    clock: Callable[[], float]
    holders: int = 1
    keep_s: float = 0.0

    def work(self, *, first: bool, will_retry: bool, needs_holder: bool) -> Work[Grant | Busy]:
        """Return the work for one attempt.

        Parameters
        ----------
        first : bool
            Write without reading first, because the lock is probably free. Later attempts read first,
            because even a rejected upsert writes to PostgreSQL's log.
        will_retry : bool
            Whether the caller will try again, and should therefore join the queue of a fair lock.
        needs_holder : bool
            Whether a `Busy` result must include the current lease.
        """

        def attempt(dialect: Dialect, conn: Connection, maybe_applied: bool) -> Grant | Busy:
            if self.fair:
                if will_retry:
                    dialect.join_queue(conn, self.key, self.holder, QUEUE_TTL_S)
                head = dialect.queue_head(conn, self.key)
                if head not in (None, self.holder):
                    return Busy(self._blocking_lease(dialect, conn), first=head)
            found = self._keys_to_try(dialect, conn, first=first)
            if isinstance(found, LockInfo):
                return Busy(found)
            for key in found:
                began = self.clock()
                info = dialect.acquire(conn, key, self.holder, self.ttl_s, self.metadata)
                if info is None:
                    continue
                if self.fair and will_retry:
                    dialect.leave_queue(conn, self.holder)
                # Counted from before the statement was sent, because the reply may have been slow.
                trusted_until = began + min(info.remaining_s, self.ttl_s) - margin(self.ttl_s)
                return Grant(info, trusted_until, self.key, self.keep_s)
            return Busy(self._blocking_lease(dialect, conn) if needs_holder else None)

        return attempt

    def _keys_to_try(self, dialect: Dialect, conn: Connection, *, first: bool) -> Sequence[str] | LockInfo:
        """Return the keys that may be free, or the lease to wait for."""
        if self.holders > 1:
            return free_permits(
                self.key, self.holders, self.holder, dialect.read_range(conn, *permit_range(self.key))
            )
        held = None if first else dialect.read(conn, self.key)
        return (self.key,) if held is None or held.holder == self.holder else held

    def _blocking_lease(self, dialect: Dialect, conn: Connection) -> LockInfo | None:
        """Return the lease that must end before this request can succeed, if there is one."""
        found = self._keys_to_try(dialect, conn, first=False)
        return found if isinstance(found, LockInfo) else None


def releasing(info: LockInfo, keep_s: float = 0.0) -> Work[bool]:
    """Return the work that clears this holder's row, or shortens the lease to end `keep_s` after its grant.

    On a retry after a lost reply, a row that is already cleared counts as success.
    """

    def release(dialect: Dialect, conn: Connection, maybe_applied: bool) -> bool:
        if keep_s and dialect.keep(conn, info.key, info.holder, info.token, keep_s):
            return True
        if dialect.release(conn, info.key, info.holder, info.token):
            return True
        return maybe_applied and dialect.was_released(conn, info.key, info.token)

    return release


def renewing(info: LockInfo, span_s: float) -> Work[float | None]:
    """Return the work that extends an unexpired lease. It is idempotent."""

    def renew(dialect: Dialect, conn: Connection, maybe_applied: bool) -> float | None:
        return dialect.renew(conn, info.key, info.holder, info.token, span_s)

    return renew


def margin(ttl_s: float) -> float:
    """Return how long before its expiry a lease stops being trusted: a tenth of the TTL, and at least 50 ms.

    Examples
    --------
    >>> margin(30.0), margin(0.2)
    (3.0, 0.05)
    """
    return max(0.05, 0.1 * ttl_s)


def lease_clock() -> float:
    """Return seconds on a monotonic clock that, where the system has one, includes time spent suspended."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    if sys.platform == "darwin":  # unlike this clock, `time.monotonic` stops during sleep there
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    return time.monotonic()


def permit_range(key: str) -> tuple[str, str]:
    """Return two keys between which, in byte order, all permits of a lock lie.

    Examples
    --------
    >>> low, high = permit_range("api")
    >>> low < "api#1" < "api#10000" < high < "api2"
    True
    """
    return f"{key}#", f"{key}$"


def free_permits(
    key: str, holders: int, holder: str, between: Iterable[LockInfo]
) -> Sequence[str] | LockInfo:
    """Return the permits to try, or the lease that expires first if all are taken.

    Parameters
    ----------
    key : str
        The key of the lock.
    holders : int
        The number of permits.
    holder : str
        The requester. If it already has a permit, because a reply was lost, only that one is returned.
        Otherwise a hash of the name picks the first permit, so that concurrent requesters try different
        ones.
    between : iterable of LockInfo
        The leases in `permit_range(key)`.

    Examples
    --------
    >>> free_permits("api", 1, "w1/41/c0ffee", [])
    ['api#1']
    """
    taken = {info.key: info for info in between if info.key.removeprefix(f"{key}#").isdecimal()}
    mine = [info.key for info in taken.values() if info.holder == holder]
    if mine:
        return mine
    if len(taken) >= holders:  # permits of callers with a larger limit count too
        return min(taken.values(), key=lambda info: info.remaining_s)
    free = [name for number in range(1, holders + 1) if (name := permit_key(key, number)) not in taken]
    begin = zlib.crc32(holder.encode()) % len(free)
    return free[begin:] + free[:begin]
