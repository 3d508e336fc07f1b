"""The interface and the shared implementation of all dialects.

The holder name in the row decides who holds a lock. Drivers count changed rows in different ways, so that
count is used only for updates whose condition names the holder and the token.
"""

from __future__ import annotations

import enum
import json
import logging
import socket
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple, Protocol

from agentflow.errors import InvalidConfig, Refused
from agentflow.locks.info import LockInfo, info_of

if TYPE_CHECKING:
    from sqlalchemy.engine import URL
    from sqlalchemy.sql.elements import TextClause

    from agentflow.errors import AgentflowError


# Servers and drivers limit their timeouts (PostgreSQL to 24 days, PyMySQL to a year). A longer wait is
# interrupted after a day and restarted.
LONGEST_WAIT_S: Final = 86_400.0


class Connection(Protocol):
    """The interface that a dialect needs from a connection."""

    def fetch(self, statement: TextClause, **parameters: Any) -> list[Any]:
        """Run a statement and return its rows."""

    def change(self, statement: TextClause, **parameters: Any) -> int:
        """Run a statement and return the number of rows that it matched."""

    def run(self, sql: str) -> list[Any]:
        """Run SQL in the driver's own syntax; return its rows, if it has any."""


class ErrorKind(enum.Enum):
    """The two kinds of driver error after which a call is retried."""

    CONFLICT = "nothing happened: a conflict, a deadlock or a busy file"
    DISCONNECTED = "the connection ended or was never made: it may have happened"


class Statements(NamedTuple):
    """The statements of one database, with named parameters."""

    acquire: TextClause
    renew: TextClause
    keep: TextClause
    release: TextClause
    released: TextClause
    read: TextClause
    read_all: TextClause
    read_range: TextClause
    cleanup: TextClause
    force: TextClause
    forced: TextClause
    enqueue: TextClause
    refresh: TextClause
    queue_head: TextClause
    leave_queue: TextClause
    sweep: TextClause


def make_statements(
    *,
    acquire: TextClause,
    renew: TextClause,
    now: str,
    ttl: str,
    epoch: str,
    columns: str,
    metadata: str = ":metadata",
    for_update: str = "",
) -> Statements:
    """Add to a database's own statements those that differ only in some expressions.

    Parameters
    ----------
    now, epoch : str
        The current time, and the expiry of a released lock.
    ttl, metadata : str
        The parameters of those names, as an interval and as the type of the column.
    columns : str
        What is read of a lock: its token, times and metadata.
    for_update : str
        The end of the queries that check whether a lock was released or forced.
    """
    from sqlalchemy import text

    return Statements(
        acquire=acquire,
        renew=renew,
        keep=text(f"""
            UPDATE distributed_locks SET expires_at = acquired_at + {ttl}
            WHERE lock_key = :key AND owner = :holder AND fencing_token = :token
              AND acquired_at + {ttl} > {now}"""),
        release=text(f"""
            UPDATE distributed_locks SET owner = NULL, acquired_at = NULL, expires_at = {epoch}, metadata = NULL
            WHERE lock_key = :key AND owner = :holder AND fencing_token = :token"""),
        released=text(f"""
            SELECT 1 FROM distributed_locks
            WHERE lock_key = :key AND owner IS NULL AND fencing_token = :token AND expires_at = {epoch}{for_update}"""),
        read=text(f"""
            SELECT owner, {columns} FROM distributed_locks
            WHERE lock_key = :key AND owner IS NOT NULL AND expires_at > {now}"""),
        read_all=text(f"""
            SELECT lock_key, owner, {columns} FROM distributed_locks
            WHERE owner IS NOT NULL AND expires_at > {now} ORDER BY lock_key"""),
        read_range=text(f"""
            SELECT lock_key, owner, {columns} FROM distributed_locks
            WHERE owner IS NOT NULL AND expires_at > {now}
              AND lock_key > :low AND lock_key < :high"""),
        cleanup=text(f"""
            UPDATE distributed_locks SET owner = NULL, acquired_at = NULL, metadata = NULL
            WHERE owner IS NOT NULL AND expires_at <= {now}"""),
        force=text(f"""
            UPDATE distributed_locks SET owner = NULL, acquired_at = NULL, expires_at = {epoch},
              fencing_token = fencing_token + 1, metadata = {metadata}
            WHERE lock_key = :key AND owner IS NOT NULL"""),
        forced=text(
            f"SELECT metadata FROM distributed_locks WHERE lock_key = :key AND owner IS NULL{for_update}"
        ),
        enqueue=text(f"""
            INSERT INTO distributed_lock_waiters (lock_key, owner, expires_at)
            VALUES (:key, :holder, {now} + {ttl})"""),
        refresh=text(f"""
            UPDATE distributed_lock_waiters SET expires_at = {now} + {ttl}
            WHERE owner = :holder AND expires_at > {now}"""),
        queue_head=text(f"""
            SELECT owner FROM distributed_lock_waiters
            WHERE lock_key = :key AND expires_at > {now} ORDER BY id LIMIT 1"""),
        leave_queue=text("DELETE FROM distributed_lock_waiters WHERE owner = :holder"),
        sweep=text(f"DELETE FROM distributed_lock_waiters WHERE expires_at <= {now}"),
    )


class Dialect(ABC):
    """One database's schema, statements and errors.

    Every method runs on a connection in autocommit mode, in a thread that may block.
    """

    name: ClassVar[str]
    units_per_second: ClassVar[int]
    schema: ClassVar[tuple[str, ...]]
    statements: Statements
    prepares_first: ClassVar[bool] = False
    """Whether the statements that SQLAlchemy runs on a new connection depend on `prepare` too."""

    # --- connections ---------------------------------------------------------------------------------

    def checked_url(self, url: URL) -> URL:
        """Validate a URL and return the one to connect to."""
        return url

    @abstractmethod
    def connect_args(self, timeout_s: float) -> dict[str, Any]:
        """Return driver arguments that keep its calls from waiting much longer than `timeout_s`."""

    @abstractmethod
    def prepare(self, raw: Any, timeout_s: float) -> None:
        """Set up a new connection of the driver."""

    @abstractmethod
    def classify(self, error: BaseException, where: str) -> ErrorKind | AgentflowError:
        """Return the kind of a retryable error, or else the exception to raise for it."""

    @abstractmethod
    def is_answer(self, error: BaseException) -> bool:
        """Return whether the database itself reported an error, as opposed to being out of reach."""

    def is_permanent(self, error: BaseException) -> bool:
        """Return whether a statement would fail again, although the class of its error suggests a retry."""
        return False

    def connect_error(self, error: BaseException, where: str) -> AgentflowError:
        """Return the error for a connection that cannot be opened."""
        detail = " ".join(str(error).split())
        return InvalidConfig(
            f"{where} cannot be opened: {detail}; correct the URL, or this user's permissions on the server",
            field="url",
        )

    def abort(self, raw: Any) -> None:
        """Interrupt a driver that is waiting for the server. This is called from another thread."""
        with (
            suppress(Exception),
            socket.fromfd(self.fileno(raw), socket.AF_INET, socket.SOCK_STREAM) as sock,
        ):
            sock.shutdown(socket.SHUT_RDWR)

    def fileno(self, raw: Any) -> int:
        """Return the file descriptor of the socket of a driver's connection."""
        return int(raw.fileno())

    def create(self, conn: Connection) -> None:
        """Create the missing tables and indexes. If all exist, the user needs no permission to create them."""
        there = self.existing(conn)
        for statement in self.schema:
            name = statement.partition("NOT EXISTS ")[2].partition(" ")[0]
            if name not in there:
                conn.run(statement)

    def existing(self, conn: Connection) -> frozenset[str]:
        """Return the names of the tables and indexes that exist."""
        return frozenset()

    # --- locks ---------------------------------------------------------------------------------------

    def acquire(
        self, conn: Connection, key: str, holder: str, ttl_s: float, metadata: str | None
    ) -> LockInfo | None:
        """Take the lock if it is free, expired or already held by `holder`. Return None if another holder has it."""
        found = conn.fetch(
            self.statements.acquire,
            key=self.encode_key(key),
            holder=holder,
            ttl=self.units(ttl_s),
            metadata=metadata,
        )
        return granted_info(key, holder, found, metadata)

    def renew(self, conn: Connection, key: str, holder: str, token: int, ttl_s: float) -> float | None:
        """Extend an unexpired lease to at least `ttl_s` from now. Return the seconds left, or None if it is gone."""
        found = conn.fetch(
            self.statements.renew, key=self.encode_key(key), holder=holder, token=token, ttl=self.units(ttl_s)
        )
        return found[0][0] / 1e6 if found else None

    def release(self, conn: Connection, key: str, holder: str, token: int) -> bool:
        """Clear the row if it is this holder's."""
        return conn.change(self.statements.release, key=self.encode_key(key), holder=holder, token=token) > 0

    def keep(self, conn: Connection, key: str, holder: str, token: int, span_s: float) -> bool:
        """Set this holder's lease to end `span_s` after its grant.

        Return False if that is past or the lease is gone.
        """
        found = {"key": self.encode_key(key), "holder": holder, "token": token, "ttl": self.units(span_s)}
        return conn.change(self.statements.keep, **found) > 0

    def was_released(self, conn: Connection, key: str, token: int) -> bool:
        """Return whether a `release` of this token has taken effect; used after a lost reply."""
        found = conn.fetch(self.statements.released, key=self.encode_key(key), token=token)
        return bool(found)

    def read(self, conn: Connection, key: str) -> LockInfo | None:
        """Return the current lease of a key, or None."""
        found = conn.fetch(self.statements.read, key=self.encode_key(key))
        return _info(key, found[0]) if found else None

    def read_all(self, conn: Connection) -> list[LockInfo]:
        """Return all current leases, sorted by key."""
        found = conn.fetch(self.statements.read_all)
        return [_info(self.decode_key(row[0]), row[1:]) for row in found]

    def read_range(self, conn: Connection, low: str, high: str) -> list[LockInfo]:
        """Return the current leases whose keys lie between `low` and `high`."""
        found = conn.fetch(self.statements.read_range, low=self.encode_key(low), high=self.encode_key(high))
        return [_info(self.decode_key(row[0]), row[1:]) for row in found]

    def cleanup(self, conn: Connection) -> int:
        """Clear expired rows, keeping their tokens, and return how many there were."""
        conn.change(self.statements.sweep)
        return conn.change(self.statements.cleanup)

    def force(self, conn: Connection, key: str, metadata: str) -> bool:
        """Clear the row regardless of its holder, and make the token stale."""
        return conn.change(self.statements.force, key=self.encode_key(key), metadata=metadata) > 0

    def was_forced(self, conn: Connection, key: str, call: str) -> bool:
        """Return whether the row has the id of this call of `force`; used after a lost reply."""
        found = conn.fetch(self.statements.forced, key=self.encode_key(key))
        return any(call in str(metadata) for (metadata,) in found)

    # --- the queue of a fair lock --------------------------------------------------------------------

    def join_queue(self, conn: Connection, key: str, holder: str, wait_s: float) -> None:
        """Keep the holder's position in the queue for `wait_s` more, or append the holder if it has none."""
        until = self.units(wait_s)
        if not conn.change(self.statements.refresh, holder=holder, ttl=until):
            conn.change(self.statements.enqueue, key=self.encode_key(key), holder=holder, ttl=until)

    def queue_head(self, conn: Connection, key: str) -> str | None:
        """Return the first holder in the queue whose entry has not expired."""
        found = conn.fetch(self.statements.queue_head, key=self.encode_key(key))
        return str(found[0][0]) if found else None

    def leave_queue(self, conn: Connection, holder: str) -> None:
        """Remove the holder from the queue."""
        conn.change(self.statements.leave_queue, holder=holder)

    # --- values --------------------------------------------------------------------------------------

    def encode_key(self, key: str) -> Any:
        """Convert a key to a statement parameter."""
        return key

    def decode_key(self, stored: Any) -> str:
        """Convert a stored key to text."""
        return str(stored)

    def units(self, span_s: float) -> Any:
        """Convert a duration to a statement parameter, never rounding it down to zero."""
        return max(1, round(span_s * self.units_per_second))


def granted_info(key: str, holder: str, found: list[Any], metadata: str | None) -> LockInfo | None:
    """Return the lease in the rows that an acquisition returned, or None if there are none."""
    return _info(key, (holder, *found[0], metadata)) if found else None


def no_table(where: str) -> InvalidConfig:
    """Return the error for a database without the lock tables."""
    return InvalidConfig(
        f"{where} has no lock table yet; await lock.init_schema() once, or in code that is not async "
        "af.run_sync(lock.init_schema())",
        field="url",
    )


def unknown_table(where: str, detail: str) -> InvalidConfig:
    """Return the error for a lock table with unexpected columns."""
    return InvalidConfig(
        f"{where} has a lock table that this agentflow does not know ({detail}); another version or another program made "
        "it: upgrade agentflow, or name another database",
        field="url",
    )


def no_permission(where: str, detail: str) -> InvalidConfig:
    """Return the error for a user without the permissions that a lock needs."""
    return InvalidConfig(
        f"{where} does not let this user write: {detail}; grant the missing permissions or, if a table is missing, let a "
        "user who may create it call init_schema() once",
        field="url",
    )


def read_only(where: str, detail: str) -> InvalidConfig:
    """Return the error for a read-only database."""
    return InvalidConfig(
        f"{where} is read-only: {detail}; a lock must write, so name the primary server",
        field="url",
    )


def disk_full(where: str, detail: str) -> Refused:
    """Return the error for a database whose disk is full."""
    return Refused(
        f"{where} has no space left on its disk and changed nothing ({detail}); free some, then try again"
    )


def warn_not_durable(setting: str, value: str) -> None:
    """Warn of a server's setting that can lose commits, and that a session cannot change."""
    logging.getLogger("agentflow").warning(
        "%s is %s: after a crash of the server's machine a token may be granted twice; set it to 1",
        setting,
        value,
        extra={"setting": setting, "value": value},
    )


def _info(key: str, row: Any) -> LockInfo:
    holder, token, acquired_us, expires_us, remaining_us, metadata = row
    return info_of(key, holder, token, acquired_us, expires_us, remaining_us, _loads(metadata))


def _loads(metadata: Any) -> Any:
    return json.loads(metadata) if isinstance(metadata, str | bytes) else metadata
