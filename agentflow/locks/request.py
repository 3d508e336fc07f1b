"""What is asked of the database about a lock: to grant it, to renew it and to release it.

Law: each is safe to ask again after a reply was lost, because the holder's name in the row tells who was granted what.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from agentflow.locks.info import LockInfo
from agentflow.locks.places import free_places, place_range

if TYPE_CHECKING:
    from agentflow.locks.connection import Connection
    from agentflow.locks.database_call import Work
    from agentflow.locks.dialects.base import Dialect

__all__ = ["Busy", "Grant", "LockRequest", "lease_clock", "margin", "releasing", "renewing"]

PLACE_S: Final = 3.0


class Grant(msgspec.Struct, frozen=True):
    """A lease that was granted, and how long its holder can trust it by its own clock.

    Its waiters ask for `wanted`, which is the key without the number of a place. The lock stays taken for `keep_s` after
    it was granted, even if it is released before.
    """

    info: LockInfo
    trusted_until: float
    wanted: str
    keep_s: float = 0.0


class Busy(msgspec.Struct, frozen=True):
    """Another holder has the lock or is ahead in line; `info` is None if it was not read or the lock is free now."""

    info: LockInfo | None = None
    first: str | None = None


class LockRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A request for a lock, which is the same at every try."""

    key: str
    holder: str
    ttl_s: float
    metadata: str | None
    fair: bool
    clock: Callable[[], float]
    holders: int = 1
    keep_s: float = 0.0

    def work(self, *, first: bool, patient: bool, curious: bool) -> Work[Grant | Busy]:
        """One try.

        Parameters
        ----------
        first : bool
            Write at once, because the lock is probably free. Later tries read first, because even a refused upsert
            writes to PostgreSQL's log.
        patient : bool
            The caller will try again, so it takes a place in the line of a fair lock.
        curious : bool
            The answer must name the holder.
        """

        def attempt(dialect: Dialect, conn: Connection, doubtful: bool) -> Grant | Busy:
            if self.fair:
                if patient:
                    dialect.stand(conn, self.key, self.holder, PLACE_S)
                head = dialect.head(conn, self.key)
                if head not in (None, self.holder):
                    return Busy(self._in_the_way(dialect, conn), first=head)
            found = self._keys_to_try(dialect, conn, first=first)
            if isinstance(found, LockInfo):
                return Busy(found)
            for key in found:
                began = self.clock()
                info = dialect.acquire(conn, key, self.holder, self.ttl_s, self.metadata)
                if info is None:
                    continue
                if self.fair and patient:
                    dialect.leave(conn, self.holder)
                # Counted from before the statement was sent: the reply may have taken long.
                trusted_until = began + min(info.remaining_s, self.ttl_s) - margin(self.ttl_s)
                return Grant(info, trusted_until, self.key, self.keep_s)
            return Busy(self._in_the_way(dialect, conn) if curious else None)

        return attempt

    def _keys_to_try(self, dialect: Dialect, conn: Connection, *, first: bool) -> Sequence[str] | LockInfo:
        if self.holders > 1:
            return free_places(
                self.key, self.holders, self.holder, dialect.between(conn, *place_range(self.key))
            )
        held = None if first else dialect.look(conn, self.key)
        return (self.key,) if held is None or held.holder == self.holder else held

    def _in_the_way(self, dialect: Dialect, conn: Connection) -> LockInfo | None:
        """The lease that must end first, if no place is free."""
        found = self._keys_to_try(dialect, conn, first=False)
        return found if isinstance(found, LockInfo) else None


def releasing(info: LockInfo, keep_s: float = 0.0) -> Work[bool]:
    """Clear the row if it is this holder's, or let it end `keep_s` after it was granted.

    After a lost reply, a row that a release has cleared counts as released.
    """

    def release(dialect: Dialect, conn: Connection, doubtful: bool) -> bool:
        if keep_s and dialect.keep(conn, info.key, info.holder, info.token, keep_s):
            return True
        if dialect.release(conn, info.key, info.holder, info.token):
            return True
        return doubtful and dialect.was_released(conn, info.key, info.token)

    return release


def renewing(info: LockInfo, span_s: float) -> Work[float | None]:
    """Extend an unexpired lease; doing it twice does no harm."""

    def renew(dialect: Dialect, conn: Connection, doubtful: bool) -> float | None:
        return dialect.renew(conn, info.key, info.holder, info.token, span_s)

    return renew


def margin(ttl_s: float) -> float:
    """How much before its end a lease is no longer trusted: a tenth, at least 50 ms.

    Examples
    --------
    >>> margin(30.0), margin(0.2)
    (3.0, 0.05)
    """
    return max(0.05, 0.1 * ttl_s)


def lease_clock() -> float:
    """Seconds on a clock that never goes back and, where the system has one, counts the time a laptop slept."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    if sys.platform == "darwin":  # `time.monotonic` stands still during sleep there; this one does not
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    return time.monotonic()
