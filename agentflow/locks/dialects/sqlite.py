"""Locks in a SQLite file: the default, for the processes of one machine.

Every statement runs alone in autocommit mode. A transaction that reads before it writes can fail
immediately with SQLITE_BUSY_SNAPSHOT, regardless of the busy timeout.
"""

from __future__ import annotations

import logging
import os
import sqlite3
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, ClassVar, Final
from urllib.parse import quote, unquote

from sqlalchemy import text

from agentflow._util.system.mounts import file_system
from agentflow._util.system.paths import path_of
from agentflow.errors import AgentflowError, InvalidConfig
from agentflow.locks.dialects.base import (
    Dialect,
    ErrorKind,
    disk_full,
    make_statements,
    no_table,
    unknown_table,
)
from agentflow.locks.file_systems import is_shared

if TYPE_CHECKING:
    from sqlalchemy.engine import URL


# unixepoch('now', 'subsec') silently returns NULL before SQLite 3.42. 'now' has one value per statement,
# which is read after the write lock is taken.
NOW: Final = "CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)"
# No lock has the empty key. A home restored from a backup stores under it the token that all new ones must
# exceed.
FIRST_TOKEN: Final = "1 + coalesce((SELECT fencing_token FROM distributed_locks WHERE lock_key = ''), 0)"
TRUE: Final = frozenset({"1", "true", "t", "yes", "y", "on"})  # as SQLAlchemy reads them
RETURNED: Final = f"fencing_token, acquired_at * 1000, expires_at * 1000, (expires_at - {NOW}) * 1000"

REPAIR = (
    "restore it, or stop the programs that use it (at a home: `agentflow stop`), delete it, and reset the tokens that the "
    "protected resources have seen"
)


class Sqlite(Dialect):
    """SQLite 3.35 or newer, through the standard library's driver."""

    name = "sqlite"
    units_per_second: ClassVar[int] = 1000
    schema: ClassVar[tuple[str, ...]] = (
        "PRAGMA journal_mode = WAL",
        """CREATE TABLE IF NOT EXISTS distributed_locks (
             lock_key TEXT PRIMARY KEY NOT NULL, owner TEXT, fencing_token INTEGER NOT NULL,
             acquired_at INTEGER, expires_at INTEGER NOT NULL, metadata TEXT) WITHOUT ROWID""",
        "CREATE INDEX IF NOT EXISTS idx_distributed_locks_owner ON distributed_locks (owner)",
        "CREATE INDEX IF NOT EXISTS idx_distributed_locks_expires_at ON distributed_locks (expires_at)",
        """CREATE TABLE IF NOT EXISTS distributed_lock_waiters (
             id INTEGER PRIMARY KEY AUTOINCREMENT, lock_key TEXT NOT NULL, owner TEXT NOT NULL,
             expires_at INTEGER NOT NULL)""",
        "CREATE INDEX IF NOT EXISTS idx_distributed_lock_waiters_key ON distributed_lock_waiters (lock_key, id)",
    )
    statements = make_statements(
        acquire=text(f"""
            INSERT INTO distributed_locks (lock_key, owner, fencing_token, acquired_at, expires_at, metadata)
            VALUES (:key, :holder, {FIRST_TOKEN}, {NOW}, {NOW} + :ttl, :metadata)
            ON CONFLICT (lock_key) DO UPDATE SET
              fencing_token = distributed_locks.fencing_token + (distributed_locks.owner IS NOT excluded.owner),
              owner = excluded.owner, acquired_at = excluded.acquired_at,
              expires_at = excluded.expires_at, metadata = excluded.metadata
            WHERE distributed_locks.expires_at <= {NOW} OR distributed_locks.owner IS excluded.owner
            RETURNING {RETURNED}"""),
        renew=text(f"""
            UPDATE distributed_locks SET expires_at = max(expires_at, {NOW} + :ttl)
            WHERE lock_key = :key AND owner = :holder AND fencing_token = :token AND expires_at > {NOW}
            RETURNING (expires_at - {NOW}) * 1000"""),
        now=NOW,
        ttl=":ttl",
        epoch="0",
        columns=f"{RETURNED}, metadata",
    )

    def checked_url(self, url: URL) -> URL:
        """Validate the URL and make its path absolute, so that a later `chdir` does not switch to another file."""
        if sqlite3.sqlite_version_info < (3, 35):
            raise InvalidConfig(
                f"locks need SQLite 3.35 (RETURNING), this Python has {sqlite3.sqlite_version}", field="url"
            )
        path, is_uri = url.database or "", str(url.query.get("uri", "")).lower() in TRUE
        if is_uri:
            path = unquote(path.removeprefix("file:").removeprefix("//localhost").removeprefix("//"))
        if path in ("", ":memory:") or "mode=memory" in path or url.query.get("mode") == "memory":
            raise InvalidConfig(
                "a SQLite database in memory belongs to one connection, so it cannot keep others out; "
                "name a file, 'sqlite:///locks.db'",
                field="url",
            )
        if is_uri and any(str(url.query.get(name, "0")) != "0" for name in ("nolock", "immutable")):
            raise InvalidConfig(
                "nolock and immutable turn off SQLite's file locks, so it cannot keep others out; leave them out",
                field="url",
            )
        if is_uri and (vfs := str(url.query.get("vfs"))).endswith(("-none", "memdb")):
            raise InvalidConfig(
                f"vfs={vfs} has no file locks, so SQLite cannot keep others out; leave it out", field="url"
            )
        absolute = os.path.abspath(path_of(path, "url"))
        kind = file_system(Path(absolute))
        shared = is_shared(kind)
        if shared:
            raise InvalidConfig(
                f"{absolute} is on {kind}, which other machines may share, so SQLite's file locks cannot be trusted; "
                "use a local disk, PostgreSQL or MariaDB",
                field="url",
            )
        if shared is None:
            _warn_once(absolute, kind)
        return url.set(database=f"file:{quote(absolute)}" if is_uri else absolute)

    def connect_args(self, timeout_s: float) -> dict[str, Any]:
        """Set SQLite's busy timeout; the call is retried if the file is still busy after it."""
        return {"timeout": min(timeout_s, 1.0)}

    def prepare(self, raw: Any, timeout_s: float) -> None:
        """Make every commit durable: if a crash lost one, the same token would be granted twice."""
        raw.execute("PRAGMA synchronous = FULL").close()

    def abort(self, raw: Any) -> None:
        """Interrupt a running statement. A wait for the file ends with the busy timeout."""
        raw.interrupt()

    def classify(self, error: BaseException, where: str) -> ErrorKind | AgentflowError:
        """Classify an error by its code, or by its message where a code is ambiguous."""
        detail = str(error)
        code = getattr(error, "sqlite_errorcode", 0) & 0xFF
        if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_INTERRUPT):
            return ErrorKind.CONFLICT
        if code == sqlite3.SQLITE_READONLY:
            return InvalidConfig(
                f"{where} is read-only, but a lock must write; give write access to the file and its folder",
                field="url",
            )
        if code in (sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_PERM, sqlite3.SQLITE_AUTH):
            return InvalidConfig(
                f"{where} cannot be opened ({detail}); does its folder exist, and may you write there?",
                field="url",
            )
        if code == sqlite3.SQLITE_NOTADB:
            return InvalidConfig(
                f"{where} is not a SQLite database; name another file. If it is the file of the locks: {REPAIR}",
                field="url",
            )
        if code == sqlite3.SQLITE_FULL:
            return disk_full(where, detail)
        if code == sqlite3.SQLITE_CORRUPT:
            return InvalidConfig(f"{where} is damaged ({detail}); {REPAIR}", field="url")
        if "no such table" in detail:
            return no_table(where)
        if code == sqlite3.SQLITE_CONSTRAINT or "no such column" in detail or "has no column" in detail:
            return unknown_table(where, detail)
        return ErrorKind.DISCONNECTED

    def is_answer(self, error: BaseException) -> bool:
        """Count every error but that of a file which stayed busy."""
        return getattr(error, "sqlite_errorcode", 0) & 0xFF != sqlite3.SQLITE_BUSY


@cache
def _warn_once(path: str, kind: str) -> None:
    """Warn once that other machines may share the file."""
    logging.getLogger("agentflow").warning(
        "%s is on %s, which other machines may share; two machines could then hold one lock at once. "
        "If several machines use it, use PostgreSQL or MariaDB",
        path,
        kind,
        extra={"path": path, "file_system": kind},
    )
