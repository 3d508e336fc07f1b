"""Locks in PostgreSQL, through psycopg 3.

Statements use `clock_timestamp()`, because `now()` is the start of the transaction, which may have waited
for a row. The token is incremented in the locked row; a sequence could be read before that wait.

No setting outlives its statement, because behind PgBouncer consecutive statements may run on different
connections.
"""

from __future__ import annotations

import math
import re
from typing import Any, ClassVar, Final

from psycopg import ClientCursor
from sqlalchemy import text

from agentflow.errors import AgentflowError, InvalidConfig
from agentflow.locks.dialects.base import (
    LONGEST_WAIT_S,
    Connection,
    Dialect,
    ErrorKind,
    disk_full,
    make_statements,
    no_permission,
    no_table,
    read_only,
    unknown_table,
    warn_not_durable,
)

NOW: Final = "clock_timestamp()"
RETURNED: Final = f"""fencing_token,
    CAST(EXTRACT(EPOCH FROM acquired_at) * 1000000 AS bigint),
    CAST(EXTRACT(EPOCH FROM expires_at) * 1000000 AS bigint),
    CAST(EXTRACT(EPOCH FROM expires_at - {NOW}) * 1000000 AS bigint)"""
# Serialization failure, deadlock, and lock_not_available or query_canceled from our own timeouts.
CONFLICTS: Final = frozenset({"40001", "40P01", "55P03", "57014"})
# Raised when two sessions create the same table or index at once.
CONCURRENT_CREATE: Final = frozenset({"23505", "42P07", "42710", "XX000"})
# A column is missing, of another type, required, or not unique.
UNKNOWN_TABLE: Final = frozenset({"42703", "42804", "42883", "23502", "42P10"})
QUOTES: Final = "\"'`«»‹›„“”‚‘’「」『』"
# libpq's messages for a URL whose options this server cannot satisfy.
CONNECT_ERRORS: Final = re.compile(r"SSL was required|invalid \w+ value|certificate")
LOGIN_ERRORS: Final = re.compile(r"authentication failed|pg_hba\.conf|no password supplied")
# Sent in one message with each statement, and therefore local to its transaction.
SETTINGS: Final = (
    "SET TRANSACTION ISOLATION LEVEL READ COMMITTED",  # at a stricter level, waiters would abort a renewal
    # Only ever raised: if a crash or a failover lost a commit, the same token could be granted twice.
    "SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') IN ('off', 'local')",
)


class Cursor(ClientCursor[Any]):
    """A cursor that binds parameters on the client, so it can send several statements at once and prepares none."""

    preface = ""

    def execute(self, query: Any, params: Any = None, **options: Any) -> Cursor:
        """Run the settings and then the statement, and keep the statement's result."""
        super().execute(self.preface + query, params, **options)
        while self.nextset():
            pass
        return self


class Postgres(Dialect):
    """PostgreSQL 10 or newer."""

    name = "postgresql"
    units_per_second: ClassVar[int] = 1
    schema: ClassVar[tuple[str, ...]] = (
        """CREATE TABLE IF NOT EXISTS distributed_locks (
             lock_key text COLLATE "C" PRIMARY KEY, owner text, fencing_token bigint NOT NULL,
             acquired_at timestamptz, expires_at timestamptz NOT NULL, metadata json)""",
        "CREATE INDEX IF NOT EXISTS idx_distributed_locks_owner ON distributed_locks (owner)",
        "CREATE INDEX IF NOT EXISTS idx_distributed_locks_expires_at ON distributed_locks (expires_at)",
        """CREATE TABLE IF NOT EXISTS distributed_lock_waiters (
             id bigserial PRIMARY KEY, lock_key text COLLATE "C" NOT NULL, owner text NOT NULL,
             expires_at timestamptz NOT NULL)""",
        "CREATE INDEX IF NOT EXISTS idx_distributed_lock_waiters_key ON distributed_lock_waiters (lock_key, id)",
    )
    statements = make_statements(
        acquire=text(f"""
            INSERT INTO distributed_locks AS l (lock_key, owner, fencing_token, acquired_at, expires_at, metadata)
            VALUES (:key, :holder, 1, {NOW}, {NOW} + make_interval(secs => :ttl), CAST(:metadata AS json))
            ON CONFLICT (lock_key) DO UPDATE SET
              fencing_token = l.fencing_token + CAST(l.owner IS DISTINCT FROM EXCLUDED.owner AS int),
              owner = EXCLUDED.owner, acquired_at = {NOW},
              expires_at = {NOW} + make_interval(secs => :ttl), metadata = EXCLUDED.metadata
            WHERE l.expires_at <= {NOW} OR l.owner = EXCLUDED.owner
            RETURNING {RETURNED}"""),
        renew=text(f"""
            UPDATE distributed_locks
            SET expires_at = GREATEST(expires_at, {NOW} + make_interval(secs => :ttl))
            WHERE lock_key = :key AND owner = :holder AND fencing_token = :token AND expires_at > {NOW}
            RETURNING CAST(EXTRACT(EPOCH FROM expires_at - {NOW}) * 1000000 AS bigint)"""),
        now=NOW,
        ttl="make_interval(secs => :ttl)",
        epoch="'epoch'",
        columns=f"{RETURNED}, CAST(metadata AS text)",
        metadata="CAST(:metadata AS json)",
    )

    def connect_args(self, timeout_s: float) -> dict[str, Any]:
        """Set the connect timeout. libpq uses whole seconds, with a minimum of two."""
        wait_s = max(2, math.ceil(min(timeout_s, LONGEST_WAIT_S)))
        return {
            "connect_timeout": wait_s,
            "application_name": "agentflow locks",
            "client_encoding": "utf8",  # a server that uses SQL_ASCII would return bytes
        }

    def prepare(self, raw: Any, timeout_s: float) -> None:
        """Install a cursor that sends the settings, so that the server times out when the client does."""
        millis = max(1, round(min(timeout_s, LONGEST_WAIT_S) * 1000))
        settings = (
            *SETTINGS,
            f"SET LOCAL lock_timeout = {millis}",
            f"SET LOCAL statement_timeout = {millis}",
        )
        raw.cursor_factory = type("Cursor", (Cursor,), {"preface": "; ".join(settings) + "; "})

    def create(self, conn: Connection) -> None:
        """Create the tables, and warn if the server may lose a commit in a crash."""
        super().create(conn)
        if conn.run("SHOW fsync") == [("off",)]:
            warn_not_durable("fsync", "off")

    def existing(self, conn: Connection) -> frozenset[str]:
        """Return the names of tables and indexes.

        CREATE INDEX IF NOT EXISTS blocks writers even if the index exists.
        """
        return frozenset(
            row[0] for row in conn.run("SELECT relname FROM pg_class WHERE pg_table_is_visible(oid)")
        )

    def units(self, span_s: float) -> Any:
        """Return seconds as a float, as `make_interval` expects."""
        return float(span_s)

    def classify(self, error: BaseException, where: str) -> ErrorKind | AgentflowError:
        """Classify an error by its SQLSTATE, or by its message for a failed connection, which has none."""
        state = getattr(error, "sqlstate", None) or ""
        primary = getattr(getattr(error, "diag", None), "message_primary", None)
        detail = " ".join((primary or str(error)).split())
        if state in CONFLICTS or state in CONCURRENT_CREATE:
            return ErrorKind.CONFLICT
        if state in ("28P01", "28000") or LOGIN_ERRORS.search(detail):
            return InvalidConfig(f"{where} refused user or password: {detail}", field="url")
        if state == "3D000" or ('database "' in detail and "does not exist" in detail):
            return InvalidConfig(
                f"{where}: the database does not exist; create it first (createdb)", field="url"
            )
        if not state and names_user_or_database(error) and "too many connections" not in detail:
            return InvalidConfig(
                f"{where} refused user or password, or the database does not exist: {detail}", field="url"
            )
        if not state and CONNECT_ERRORS.search(detail):
            return self.connect_error(error, where)
        if state == "42P01":
            return no_table(where)
        if state in UNKNOWN_TABLE:
            return unknown_table(where, detail)
        if state == "25006":
            return read_only(where, detail)
        if state in ("42501", "3F000"):
            return no_permission(where, detail)
        if state == "53100":
            return disk_full(where, detail)
        if state in ("22P05", "22021"):
            return InvalidConfig(
                f"{where} cannot store this text: {detail}; use a database with the encoding UTF8",
                field="url",
            )
        return ErrorKind.DISCONNECTED

    def is_answer(self, error: BaseException) -> bool:
        """Look for a SQLSTATE, or for the two spaces that libpq puts after a server's "FATAL:" in any language."""
        return bool(getattr(error, "sqlstate", None)) or ":  " in str(error)


def names_user_or_database(error: BaseException) -> bool:
    """Return whether a connection error quotes the name of the user or the database.

    libpq does not report the SQLSTATE of a failed connection, and the message may be in any language. A
    server that is starting, stopping or out of connections quotes neither name.
    """
    tried = getattr(error, "pgconn", None)
    names = [re.escape(name.decode(errors="replace")) for name in (tried.user, tried.db)] if tried else []
    answer = str(error).rpartition(": ")[2]  # what comes before may quote a host of the same name
    return any(name and re.search(rf"[{QUOTES}]\s*{name}\s*[{QUOTES}]", answer) for name in names)
