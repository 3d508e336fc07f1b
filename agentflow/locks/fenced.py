"""Resources that check fencing tokens, and so refuse a holder that has lost its lock without noticing.

Law: the tokens accepted for one name never decrease. A paused holder's write is accepted only if no later holder's
came before it: fencing orders writes, it does not tell the time (Kleppmann, "How to do distributed locking", 2016).
"""

from __future__ import annotations

import os
import stat
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final, Generic, TypeVar

from agentflow._util import numeric
from agentflow._util.paths import path_of
from agentflow._util.portable_files import locked, read_at, retry_in_use, write_at
from agentflow.errors import InvalidConfig, StaleToken
from agentflow.locks.checks import checked_name
from agentflow.locks.fence_table import MYSQL, checked_connection, create_fence

if TYPE_CHECKING:
    from sqlalchemy import Connection

__all__ = ["FencedFile", "FencedResource", "FencedTable"]

T = TypeVar("T")

DIGITS: Final = 20
LARGEST_TOKEN: Final = 2**63 - 1  # what a BIGINT holds


class FencedResource(Generic[T]):
    """A value in memory that only the newest holder may change.

    Parameters
    ----------
    value
        The first value.
    name : str
        Its name in errors.

    Examples
    --------
    >>> account = FencedResource(100, name="account")
    >>> account.write(90, token=7)
    >>> account.write(80, token=6)
    Traceback (most recent call last):
    agentflow.errors.StaleToken: account has seen token 7 and refuses token 6; its lock went to a later holder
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
        """The value; reading needs no token."""
        with self._guard:
            return self._value

    def write(self, value: T, token: int) -> None:
        """Replace the value, unless a later token has been seen."""
        self.change(lambda _: value, token)

    def change(self, edit: Callable[[T], T], token: int) -> T:
        """Replace the value by `edit(value)`, unless a later token has been seen; returns the new value."""
        token = _checked_token(token)
        with self._guard:
            if token < self.token:
                self.rejected += 1
                raise _stale(self.name, token, self.token)
            self._value = edit(self._value)
            self.token = token
            self.accepted += 1
            return self._value

    def __repr__(self) -> str:
        return f"<FencedResource {self.name} token={self.token} {self.accepted} accepted {self.rejected} refused>"


class FencedFile:
    """A file that only the newest holder may replace; for the processes of one machine.

    The token is stored in `<path>.token`. Both files are changed under a file lock, the token first: a crash between
    them leaves old content with a newer token, never new content with an older one. Readers find the old content or the
    new, never a part. The file keeps its owner and its rights, and a symbolic link to it stays a link.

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
        """The newest token seen."""
        try:
            return int(retry_in_use(_token_path(self._target()).read_text, encoding="ascii") or "0")
        except FileNotFoundError:
            return 0

    def read(self) -> str:
        """The content as text."""
        return retry_in_use(self.path.read_text, encoding="utf-8")

    def read_bytes(self) -> bytes:
        """The content as bytes."""
        return retry_in_use(self.path.read_bytes)

    def write(self, content: str | bytes, token: int) -> None:
        """Replace the content, unless a later token has been seen; text is stored as UTF-8."""
        token = _checked_token(token)
        data = _bytes_of(content)
        target = self._target()
        with locked(_token_path(target), 0o666) as seen:
            current = int(read_at(seen, DIGITS, 0) or b"0")
            if token < current:
                raise _stale(str(self.path), token, current)
            # Overwritten in place and of one width: there is no instant at which the file is empty.
            write_at(seen, b"%0*d" % (DIGITS, token), 0)
            os.fsync(seen)
            _replace(target, data)

    def _target(self) -> Path:
        # Every name of the file must lead to one token.
        return Path(os.path.realpath(self.path))


def _token_path(target: Path) -> Path:
    return target.with_name(target.name + ".token")


def _replace(target: Path, data: bytes) -> None:
    # Not `tempfile.mkstemp`, whose files only their owner may read. The caller's file lock makes one name enough, and
    # what a crash leaves under it is removed by the next writer.
    new = target.with_name(target.name + ".token.new")
    new.unlink(missing_ok=True)
    try:
        with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666), "wb") as file:
            _take_over_rights(file.fileno(), target)
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        retry_in_use(os.replace, new, target)
    except BaseException:
        new.unlink(missing_ok=True)
        raise


def _take_over_rights(new: int, target: Path) -> None:
    if sys.platform == "win32":  # there a file gets the rights of its folder
        return
    try:
        old = target.stat()
    except FileNotFoundError:
        return
    for user, group in ((old.st_uid, -1), (-1, old.st_gid)):
        with suppress(PermissionError):  # only root may give files away
            os.fchown(new, user, group)
    os.fchmod(new, stat.S_IMODE(old.st_mode))


def _bytes_of(content: str | bytes) -> bytes:
    # Before the token is stored: what cannot be written must not shut out earlier holders.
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
    """The same rule in SQL, for a resource in a database: call `admit` inside your own transaction.

    `admit` checks and stores the token in one statement and keeps the row locked until the transaction ends, so the
    rest of the transaction is written by the newest holder or not at all. This holds at every isolation level, whatever
    the transaction has read before. If the database ends a transaction by an error of its own (a deadlock, a failed
    serialization), begin that transaction again.

    Parameters
    ----------
    table : str
        A table of this shape, which `create` makes: `name` (primary key), `token`.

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
    agentflow.errors.StaleToken: orders has seen token 7 and refuses token 6; its lock went to a later holder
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

        MySQL and MariaDB commit the transaction in which a table is created or changed.
        """
        create_fence(checked_connection(conn), self.table)

    def token(self, conn: Connection, name: str) -> int:
        """The newest token seen for `name`, as the connection's transaction sees it."""
        from sqlalchemy import text

        found = checked_connection(conn).execute(
            text(f"SELECT token FROM {self.table} WHERE name = :name"), {"name": name}
        )
        return int(found.scalar() or 0)

    def admit(self, conn: Connection, name: str, token: int) -> None:
        """Raise `StaleToken` if a later token has been seen, else remember this one."""
        from sqlalchemy import text

        conn, token = checked_connection(conn), _checked_token(token)
        checked_name(name, bounded=conn.dialect.name != "sqlite")
        # The upsert waits for earlier transactions and locks the row, even if it does not change it; what is read
        # after it is the newest state. A plain SELECT would not do in InnoDB, which goes on showing what the
        # transaction saw at first.
        insert = f"INSERT INTO {self.table} (name, token) VALUES (:name, :token)"
        if conn.dialect.name in MYSQL:
            raising, locked = "ON DUPLICATE KEY UPDATE token = GREATEST(token, :token)", "FOR UPDATE"
        else:
            raising, locked = (
                f"ON CONFLICT (name) DO UPDATE SET token = excluded.token "
                f"WHERE {self.table}.token < excluded.token",
                "",
            )
        conn.execute(text(f"{insert} {raising}"), {"name": name, "token": token})
        found = conn.execute(
            text(f"SELECT name, token FROM {self.table} WHERE name = :name {locked}"), {"name": name}
        )
        shown, current = found.one()
        if current > token:
            stale = _stale(name, token, current)
            if shown != name:
                stale.add_note(f"{self.table} treats {name!r} and {shown!r} as one name; call create() once")
            raise stale


def _checked_token(token: int) -> int:
    """The token as an `int`: NumPy's and pandas' numbers are tokens too."""
    found = numeric.whole(token)
    if found is None or not 1 <= found <= LARGEST_TOKEN:
        raise InvalidConfig(
            f"a fencing token is a positive whole number, not {token!r}; pass held.token",
            field="token",
            value=token,
        )
    return found


def _stale(name: str, token: int, current: int) -> StaleToken:
    return StaleToken(
        f"{name} has seen token {current} and refuses token {token}; its lock went to a later holder",
        token=token,
        current=current,
    )
