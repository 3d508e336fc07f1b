"""Lists the locks of a database for a person who is waiting, and remembers the answer for an outage.

Law: `read` returns only what the database has answered to that call.

A database that refuses connections is known to be down at once. One that is silent cannot be told from a slow one,
so it gets the lock's whole timeout. After that, a call waits only briefly, until the database has answered again.
"""

from __future__ import annotations

import concurrent.futures
import time
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

import msgspec

from agentflow.errors import Disconnected, Unknown
from agentflow.locks.database import DatabaseCall
from agentflow.locks.info import LockInfo
from agentflow.locks.lock import DistributedLock, renewals_of, start_listing
from agentflow.locks.thread_events import in_thread


class Listed(NamedTuple):
    """The leases of other processes in one answer of the database, and its Unix time."""

    others: list[LockInfo]
    at: float


class LeaseListing:
    """Reads the leases that are held. Any thread may use it, since each field is only ever replaced as a whole.

    Parameters
    ----------
    lock : DistributedLock
        The database.
    patience_s : float
        How long to wait for a database that is known to be down.
    """

    def __init__(self, lock: DistributedLock, patience_s: float) -> None:
        self._lock = lock
        self._patience_s = patience_s
        self._is_silent = False
        self.last: Listed | None = None
        """The database's latest answer."""

    def read(self, *, creates_tables: bool) -> list[LockInfo]:
        """Return the current leases, sorted by key. Raise `Unknown` if the database is down."""
        call = start_listing(self._lock, creates_tables=creates_tables)
        answer = in_thread(lambda: self._remember(call), "agentflow-lock-listing")
        while concurrent.futures.wait([answer], self._patience_s).not_done:
            if call.connect_error is not None:
                call.abort()
                raise self._outage(call.connect_error) from call.connect_error
            if self._is_silent:
                # The call goes on, so that a late answer shows that the database is back.
                raise self._outage(None)
        try:
            return answer.result()
        except Unknown as error:
            self._is_silent = True
            raise self._outage(error.__cause__) from error.__cause__

    def known(self) -> list[LockInfo]:
        """Return the valid leases of this process, and those of others as they were last read, sorted by key."""
        found = {info.key: info for info in self.last.others} if self.last else {}
        for renewal in renewals_of(self._lock):
            if left_s := renewal.remaining():
                expires_at = datetime.now(UTC) + timedelta(seconds=left_s)
                info = msgspec.structs.replace(renewal.info, expires_at=expires_at, remaining_s=left_s)
                found[info.key] = info
        return [found[key] for key in sorted(found, key=str.encode)]

    def _remember(self, call: DatabaseCall[list[LockInfo]]) -> list[LockInfo]:
        own = {renewal.info.holder for renewal in renewals_of(self._lock)}
        leases = call.wait()
        self._is_silent = False
        self.last = Listed([info for info in leases if info.holder not in own], time.time())
        return leases

    def _outage(self, cause: BaseException | None) -> Disconnected:
        detail = " ".join(str(cause or "no answer in time").split())
        return Disconnected(f"the lock database {self._lock.url} cannot be read ({detail})")
