"""Resources that check fencing tokens, to reject a holder that has lost its lock without noticing.

Invariant: the tokens accepted for one name never decrease. A write from a paused holder is accepted only
if no later holder has written yet. Fencing orders writes; it does not detect that a lease has expired
(Kleppmann, "How to do distributed locking", 2016).
"""

from __future__ import annotations

import logging
import os
import re
import stat
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from agentflow._util import numeric
from agentflow._util.system.paths import path_of
from agentflow._util.system.portable_files import locked, read_at, retry_in_use, write_at
from agentflow.errors import InvalidConfig, StaleToken
from agentflow.errors.suspect_results import warn_of_results
from agentflow.locks.checks import NAME_CHARACTERS, checked_name

if TYPE_CHECKING:
    from sqlalchemy import Connection


T = TypeVar("T")

DIGITS: Final = 20
LARGEST_TOKEN: Final = 2**63 - 1  # what a BIGINT holds
MYSQL: Final = frozenset({"mysql", "mariadb"})
SERVER_STATUS_IN_TRANS: Final = 1
PQTRANS_IDLE: Final = 0

FORMAT: Final = 2
"""The format of a `FencedTable` on MySQL and MariaDB, which is stored in the table's comment.

Two names must share a row only if they are the same text. SQLite and PostgreSQL compare that way by
default, but MySQL and MariaDB use the column's collation.

1. No comment. The server's default collation applies, which may treat 'resume' and 'résumé' as equal.
2. Names are compared character by character. Clients of format 1 can use the table too.
"""

COMMENT: Final = "agentflow fence, format"


class FencedResource(Generic[T]):
    """A value in memory that only the newest holder may change.

    Parameters
    ----------
    value
        The initial value.
    name : str
        The name used in error messages.

    Examples
    --------
    >>> account = FencedResource(100, name="account")
    >>> account.write(90, token=7)
    >>> account.write(80, token=6)
    Traceback (most recent call last):
    agentflow.errors.StaleToken: account has seen token 7 and refuses token 6; ...
    >>> account.read(), account.token, account.rejected
    (90, 7, 1)
    """

    def __init__(self, value: T, *, name: str = "the resource") -> None:
        self.name = name
        self.token = 0
        self.accepted = 0
        self.rejected = 0
        self._value = value
        self._guard = threading.Lock()

    def read(self) -> T:
        """Return the value. Reading needs no token."""
        with self._guard:
            return self._value

    def write(self, value: T, token: int) -> None:
        """Replace the value, or raise `StaleToken` if a larger token has been seen."""
        self.change(lambda _: value, token)

    def change(self, edit: Callable[[T], T], token: int) -> T:
        """Replace the value with `edit(value)` and return it, or raise `StaleToken` if a larger token has been seen.

        Examples
        --------
        >>> account = FencedResource(100)
        >>> account.change(lambda balance: balance - 10, token=1)
        90
        """
        token = _checked_token(token)
        with self._guard:
            if token < self.token:
                self.rejected += 1
                raise _stale(self.name, token, self.token, reset="create the resource again")
            self._value = edit(self._value)
            self.token = token
            self.accepted += 1
            return self._value

    def __repr__(self) -> str:
        return f"<FencedResource {self.name} token={self.token} {self.accepted} accepted {self.rejected} refused>"


class FencedFile:
    """A file that only the newest holder may replace, for the processes of one machine.

    The token is stored in `<path>.token`. Both files are updated under a file lock, the token first, so a
    crash in between never leaves new content with an old token. Readers see either the old or the new
    content, never a partial file. The file keeps its owner and permissions, and a symbolic link to it
    stays a link.

    Examples
    --------
    >>> import tempfile
    >>> with tempfile.TemporaryDirectory() as folder:
    ...     report = FencedFile(Path(folder) / "report.txt")
    ...     report.write("by the seventh holder", token=7)
    ...     try:
    ...         report.write("by the sixth, late", token=6)
    ...     except StaleToken as error:
    ...         print(error.token, error.current, report.read())
    6 7 by the seventh holder
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path = path_of(path)

    @property
    def token(self) -> int:
        """The largest token seen so far."""
        try:
            return int(retry_in_use(_token_path(self._target()).read_text, encoding="ascii") or "0")
        except FileNotFoundError:
            return 0

    def read(self) -> str:
        """Return the content as text."""
        return retry_in_use(self.path.read_text, encoding="utf-8")

    def read_bytes(self) -> bytes:
        """Return the content as bytes."""
        return retry_in_use(self.path.read_bytes)

    def write(self, content: str | bytes, token: int) -> None:
        """Replace the content, or raise `StaleToken` if a larger token has been seen. Text is stored as UTF-8."""
        token = _checked_token(token)
        data = _bytes_of(content)
        target = self._target()
        with locked(_token_path(target), 0o666) as seen:
            current = int(read_at(seen, DIGITS, 0) or b"0")
            if token < current:
                raise _stale(str(self.path), token, current, reset=f"delete {_token_path(target)}")
            # The token has a fixed width and is overwritten in place, so the file is never empty.
            write_at(seen, b"%0*d" % (DIGITS, token), 0)
            os.fsync(seen)
            _replace(target, data)

    def _target(self) -> Path:
        # All paths to the file must share one token file.
        return Path(os.path.realpath(self.path))


def _token_path(target: Path) -> Path:
    return target.with_name(target.name + ".token")


def _replace(target: Path, data: bytes) -> None:
    # `tempfile.mkstemp` would make the file readable only by its owner. A fixed name is safe because the
    # caller holds the file lock, and the next writer removes what a crash leaves behind.
    new = target.with_name(target.name + ".token.new")
    new.unlink(missing_ok=True)
    try:
        with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666), "wb") as file:
            _copy_permissions(file.fileno(), target)
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        retry_in_use(os.replace, new, target)
    except BaseException:
        new.unlink(missing_ok=True)
        raise


def _copy_permissions(new: int, target: Path) -> None:
    if sys.platform == "win32":  # a new file inherits the permissions of its folder
        return
    try:
        old = target.stat()
    except FileNotFoundError:
        return
    for user, group in ((old.st_uid, -1), (-1, old.st_gid)):
        with suppress(PermissionError):  # only root may change a file's owner
            os.fchown(new, user, group)
    os.fchmod(new, stat.S_IMODE(old.st_mode))


def _bytes_of(content: str | bytes) -> bytes:
    # Checked before the token is stored, so that an invalid write does not lock out earlier holders.
    if isinstance(content, str):
        return content.encode()
    if isinstance(content, bytes | bytearray | memoryview):
        return bytes(content)
    raise InvalidConfig(
        f"the content of a file is text or bytes, not {type(content).__name__}; "
        "convert it first, for example by frame.to_csv()",
        field="content",
    )


class FencedTable:
    """Fencing for a resource in a SQL database: call `admit` inside your own transaction.

    `admit` checks and stores the token in one statement and keeps the row locked until the transaction
    ends, so only the newest holder can commit. This holds at every isolation level, whatever the
    transaction has read before. If the database aborts the transaction (a deadlock or a serialization
    failure), retry the whole transaction.

    Parameters
    ----------
    table : str
        The name of the table, which `create` creates with the columns `name` (primary key) and `token`.

    Examples
    --------
    >>> from sqlalchemy import create_engine
    >>> from sqlalchemy.pool import StaticPool
    >>> engine = create_engine("sqlite://", poolclass=StaticPool)
    >>> fence = FencedTable()
    >>> with engine.begin() as conn:
    ...     fence.create(conn)
    ...     fence.admit(conn, "orders", token=7)
    ...     # conn.execute(what the lock protects)
    >>> with engine.begin() as conn:
    ...     fence.admit(conn, "orders", token=6)
    Traceback (most recent call last):
    agentflow.errors.StaleToken: orders has seen token 7 and refuses token 6; ...
    >>> engine.dispose()
    """

    def __init__(self, table: str = "fenced_resources") -> None:
        if not table.replace("_", "").isalnum() or not table.isascii():
            raise InvalidConfig(
                f"{table!r} cannot be the table's name; use letters, digits and _", field="table", value=table
            )
        self.table: Final = table

    def create(self, conn: Connection) -> None:
        """Create the table if it is missing, or migrate it from an earlier format.

        MySQL and MariaDB commit the transaction in which a table is created or changed. There, a table without
        transactions (MyISAM) is converted to InnoDB, which waits for the open transactions on it.
        """
        _create_table(_checked_connection(conn), self.table)

    def token(self, conn: Connection, name: str) -> int:
        """Return the largest token seen for `name`, as visible to the connection's transaction."""
        from sqlalchemy import text

        found = _checked_connection(conn).execute(
            text(f"SELECT token FROM {self.table} WHERE name = :name"), {"name": name}
        )
        return int(found.scalar() or 0)

    def admit(self, conn: Connection, name: str, token: int) -> None:
        """Store the token, or raise `StaleToken` if a larger one has been seen for `name`."""
        from sqlalchemy import text

        conn, token = _checked_connection(conn), _checked_token(token)
        checked_name(name, bounded=conn.dialect.name != "sqlite")
        # The upsert waits for earlier transactions and locks the row even if it does not change it, so the
        # SELECT reads the newest token. InnoDB also needs FOR UPDATE, or it would return the transaction's
        # snapshot.
        insert = f"INSERT INTO {self.table} (name, token) VALUES (:name, :token)"
        if conn.dialect.name in MYSQL:
            on_conflict, locked = "ON DUPLICATE KEY UPDATE token = GREATEST(token, :token)", "FOR UPDATE"
        else:
            on_conflict, locked = (
                f"ON CONFLICT (name) DO UPDATE SET token = excluded.token "
                f"WHERE {self.table}.token < excluded.token",
                "",
            )
        conn.execute(text(f"{insert} {on_conflict}"), {"name": name, "token": token})
        if _has_committed(conn):
            warn_of_results(
                "this connection commits each statement at once, so a stale holder can still write after admit(); "
                'call it in a transaction, on an engine without isolation_level="AUTOCOMMIT"'
            )
        found = conn.execute(
            text(f"SELECT name, token FROM {self.table} WHERE name = :name {locked}"), {"name": name}
        )
        shown, current = found.one()
        if current > token:
            stale = _stale(name, token, current, reset=f"delete its row in {self.table}")
            if shown != name:
                stale.add_note(f"{self.table} treats {name!r} and {shown!r} as one name; call create() once")
            raise stale


def _checked_connection(conn: Any) -> Connection:
    """Return `conn` if it is a synchronous SQLAlchemy connection."""
    from sqlalchemy import Connection

    if isinstance(conn, Connection):
        return conn
    advice = "pass the one of `with engine.begin() as conn:`, or session.connection()"
    if hasattr(conn, "run_sync"):
        advice = "with an AsyncConnection, write `await conn.run_sync(fence.admit, name, token)`"
    raise InvalidConfig(
        f"a fenced table needs a SQLAlchemy Connection, not {type(conn).__name__}; {advice}", field="conn"
    )


def _has_committed(conn: Connection) -> bool:
    """Return whether no transaction is open after a write. SQLAlchemy reports one even in autocommit mode."""
    driver: Any = conn.connection.driver_connection
    if hasattr(driver, "in_transaction"):  # sqlite3, aiosqlite, MySQL Connector
        return not driver.in_transaction
    if hasattr(driver, "is_in_transaction"):  # asyncpg
        return not driver.is_in_transaction()
    if hasattr(driver, "server_status"):  # PyMySQL, aiomysql
        return not driver.server_status & SERVER_STATUS_IN_TRANS
    return getattr(getattr(driver, "info", None), "transaction_status", None) == PQTRANS_IDLE  # psycopg


def _create_table(conn: Connection, table: str) -> None:
    """Create the table where it is missing, or migrate it."""
    if conn.dialect.name not in MYSQL:
        conn.exec_driver_sql(
            f"CREATE TABLE IF NOT EXISTS {table} (name VARCHAR({NAME_CHARACTERS}) PRIMARY KEY, token BIGINT NOT NULL)"
        )
        return
    found = conn.exec_driver_sql(
        "SELECT t.ENGINE, t.TABLE_COMMENT, c.CHARACTER_MAXIMUM_LENGTH, c.COLLATION_NAME "
        "FROM information_schema.TABLES t "
        "JOIN information_schema.COLUMNS c ON c.TABLE_SCHEMA = t.TABLE_SCHEMA AND c.TABLE_NAME = t.TABLE_NAME "
        f"WHERE t.TABLE_SCHEMA = DATABASE() AND t.TABLE_NAME = '{table}' AND c.COLUMN_NAME = 'name'"
    ).one_or_none()
    column = f"CHARACTER SET utf8mb4 COLLATE {_exact_collation(conn)} NOT NULL"
    if found is None:
        conn.exec_driver_sql(
            f"CREATE TABLE IF NOT EXISTS {table} (name VARCHAR({NAME_CHARACTERS}) {column} PRIMARY KEY, "
            f"token BIGINT NOT NULL) ENGINE=InnoDB ROW_FORMAT=DYNAMIC COMMENT='{COMMENT} {FORMAT}'"
        )
        return
    engine, comment, length, collation = found
    number = re.fullmatch(rf"{COMMENT} (\d+)", comment)
    if number and int(number[1]) > FORMAT:
        raise InvalidConfig(
            f"table {table} has format {number[1]}, and this agentflow supports up to {FORMAT}; upgrade agentflow",
            field="table",
            value=table,
        )
    if engine in ("MyISAM", "Aria", "MEMORY"):  # format 1 used the default engine, and these lock no rows
        conn.exec_driver_sql(f"ALTER TABLE {table} ENGINE=InnoDB, ROW_FORMAT=DYNAMIC")
    if number is None and collation is not None:  # a binary column has no collation and compares exactly
        _migrate(conn, table, f"VARCHAR({length}) {column}", collation)


def _exact_collation(conn: Connection) -> str:
    # The first two also distinguish trailing spaces. MySQL has one of them since 8.0.17, MariaDB since 10.2.
    return str(
        conn.exec_driver_sql(
            "SELECT COLLATION_NAME FROM information_schema.COLLATIONS "
            "WHERE COLLATION_NAME IN ('utf8mb4_0900_bin', 'utf8mb4_nopad_bin', 'utf8mb4_bin') "
            "ORDER BY COLLATION_NAME = 'utf8mb4_bin' LIMIT 1"
        ).scalar_one()
    )


def _migrate(conn: Connection, table: str, column: str, collation: str) -> None:
    from sqlalchemy.exc import DBAPIError

    try:
        conn.exec_driver_sql(
            f"ALTER TABLE {table} MODIFY name {column}, ROW_FORMAT=DYNAMIC, COMMENT='{COMMENT} {FORMAT}'"
        )
    except DBAPIError as error:
        # Format 1 can reject a valid write but never accepts a stale one, so it is safe to keep using it.
        logging.getLogger("agentflow").warning(
            "table %s compares names by %s, which treats some different names as equal; "
            "let the table's owner call create(): %s",
            table,
            collation,
            error.orig,
            extra={"table": table, "collation": collation},
        )


def _checked_token(token: int) -> int:
    """Validate a token and return it as an `int`. NumPy integers are accepted."""
    found = numeric.whole(token)
    if found is None or not 1 <= found <= LARGEST_TOKEN:
        raise InvalidConfig(
            f"a fencing token is a positive whole number, not {token!r}; pass held.token",
            field="token",
            value=token,
        )
    return found


def _stale(name: str, token: int, current: int, *, reset: str) -> StaleToken:
    return StaleToken(
        f"{name} has seen token {current} and refuses token {token}; either its lock went to a later holder, or the "
        "tokens come from different lock databases, as each cluster has its own by default. In that case give every "
        f'cluster the same one, such as locks="sqlite:///locks.db", and {reset} before its first use',
        token=token,
        current=current,
    )
