"""A disk in one SQLite file, for clusters that outlive their kernel.

Each `save` is one transaction, synced before it returns (write-ahead log, synchronous=FULL). Raft requires the
term, the vote and the entries to be durable before a node replies (Raft thesis, section 3.8). One transaction
also means that a crash never leaves a part of a write.

SQLite's pages have no checksums, so each record has one. A file that is damaged, in use, or belongs to
another program, node or newer release is rejected without being modified.
"""

from __future__ import annotations

import enum
import os
import sqlite3
import threading
import zlib
from collections.abc import Mapping
from typing import Any, TypeVar

import msgspec

from agentflow._util.system.paths import path_of
from agentflow._util.system.portable_files import make_folder, sync_folder
from agentflow.core.raft.messages import Entry, HardState, Snapshot, Stored, Write
from agentflow.errors import Closed, InvalidConfig, StorageFailed
from agentflow.ids import NodeId, Term
from agentflow.storage.base import check_stored, check_write, damaged, failed, pack, unpack
from agentflow.storage.database_lock import connect_exclusively

_APPLICATION = 0x61664453  # "afDS", in the file's header
_VERSION = 11
"""The file format. All formats have the same tables and columns.

Raise it when the log gains a command, a field or a scheduling rule. A release that lacks one would replay the log to
other tables without an error, so it must refuse the file.
"""

# Not WITHOUT ROWID, as it is in older files. There SQLite reads a whole row to compare its key, so saving a vote reads
# the snapshot, and with a large one no election ends in time.
_CREATE_STATE = "CREATE TABLE state (name TEXT PRIMARY KEY, body BLOB NOT NULL, crc INTEGER NOT NULL)"
_SCHEMA = (
    _CREATE_STATE,
    "CREATE TABLE entries (idx INTEGER PRIMARY KEY, body BLOB NOT NULL, crc INTEGER NOT NULL)",
)
_UPGRADE = (
    "ALTER TABLE state RENAME TO old_state",
    _CREATE_STATE,
    "INSERT INTO state SELECT name, body, crc FROM old_state",
    "DROP TABLE old_state",
    f"PRAGMA user_version = {_VERSION}",
)
_PUT_STATE = "INSERT OR REPLACE INTO state VALUES (?, ?, ?)"
_PUT_ENTRY = "INSERT INTO entries VALUES (?, ?, ?)"

_T = TypeVar("_T")
_encode = msgspec.msgpack.Encoder().encode


class SqliteDisk:
    """One node's disk in one SQLite file.

    Parameters
    ----------
    path : str or Path
        The file; it and its folders are created if they do not exist.
    node_id : str
        The node that owns the disk. Another node cannot open the file.
    wait_secs : float
        How long to wait while another process uses the file.

    Raises
    ------
    InvalidConfig
        The file belongs to another program, another node or a newer agentflow; or `path` is a URL.
    StorageFailed
        The file is damaged, in use by another process, or cannot be opened.

    Examples
    --------
    >>> import tempfile
    >>> folder = tempfile.TemporaryDirectory()
    >>> disk = SqliteDisk(f"{folder.name}/master-1.db", "master-1")
    >>> disk.save(Write(hard_state=HardState(term=2, vote="master-3")))
    >>> disk.close()
    >>> disk = SqliteDisk(f"{folder.name}/master-1.db", "master-1")
    >>> disk.load().hard_state
    HardState(term=2, vote='master-3', commit=0)
    >>> disk.close(); folder.cleanup()
    """

    blocking = True

    def __init__(self, path: str | os.PathLike[str], node_id: NodeId, *, wait_secs: float = 0.2) -> None:
        if "://" in str(path):
            raise InvalidConfig(f"{path} is a URL; give the path of a file", path=str(path))
        self.path = path_of(path)
        self.node_id = node_id
        self._lock = threading.Lock()
        self._broken = ""
        self._is_outdated = False
        """Whether the file has an older format. The first write that stores something upgrades it."""
        self._connection: sqlite3.Connection | None = None
        try:
            make_folder(self.path.parent, mode=0o777)
            is_new = not self.path.exists()
            if is_new:
                self.path.touch(mode=0o600)  # SQLite's other files get the same mode
            # The connection is used from different threads, which `_lock` serializes.
            connection = connect_exclusively(self.path, wait_secs)
        except BlockingIOError as error:
            raise _in_use(str(self.path)) from error
        except (OSError, sqlite3.Error) as error:
            raise _unopenable(str(self.path), error) from error
        try:
            self._open(connection)
            if is_new:
                sync_folder(self.path.parent)
            self._base, self._base_term, self._last = 0, 0, 0
            self._connection = connection
            self._read()
        except BaseException:
            self._connection = None
            connection.close()
            raise

    def __repr__(self) -> str:
        return f"<SqliteDisk {self.path} of {self.node_id}>"

    def load(self) -> Stored:
        """Read the stored state, and verify every record's checksum."""
        with self._lock:
            return self._read()

    def save(self, write: Write) -> None:
        """Make one write durable in one transaction."""
        with self._lock:
            connection = self._usable()
            if write == Write():
                # A pre-vote asks for such a write. A master that its peers refuse must not upgrade its disk by it.
                return
            try:
                follows = write.snapshot is not None and self._follows(connection, write.snapshot)
                last = check_write(write, self._base, self._last, follows)
                connection.execute("BEGIN IMMEDIATE")
                if self._is_outdated:
                    for statement in _UPGRADE:
                        connection.execute(statement)
                if write.snapshot is not None:
                    up_to = write.snapshot.index if follows else self._last
                    connection.execute("DELETE FROM entries WHERE idx <= ?", (up_to,))
                    self._put(connection, "snapshot", _encode(write.snapshot))
                if write.entries:
                    self._put_entries(connection, write)
                if write.hard_state is not None:
                    self._put(connection, "hard_state", _encode(write.hard_state))
                connection.execute("COMMIT")
            except BaseException as error:
                self._undo(connection, error)
                raise
            if write.snapshot is not None:
                self._base, self._base_term = write.snapshot.index, write.snapshot.term
            self._last, self._is_outdated = last, False

    def load_stable(self) -> dict[str, Any]:
        """Return the values from the last `save_stable`."""
        with self._lock:
            body = self._get(self._usable(), "stable")
        return {} if body is None else unpack(body)

    def save_stable(self, values: Mapping[str, Any]) -> None:
        """Replace the stored values."""
        body = pack(values)
        with self._lock:
            connection = self._usable()
            try:
                self._put(connection, "stable", body)
            except BaseException as error:
                self._undo(connection, error)
                raise

    def shrink(self) -> None:
        """Return the file's unused pages to the file system. It rewrites the whole file, atomically."""
        with self._lock:
            connection = self._usable()
            try:
                connection.execute("VACUUM")
            except BaseException as error:
                self._undo(connection, error)
                raise

    def close(self) -> None:
        """Close the file. Idempotent."""
        with self._lock:
            connection, self._connection = self._connection, None
            if connection is not None:
                connection.close()

    # --- opening --------------------------------------------------------------------------------------

    def _open(self, connection: sqlite3.Connection) -> None:
        """Check that the file is this node's disk, or create the tables if it is empty."""
        name = str(self.path)
        try:
            # Exclusive before the first read: two nodes on one file would vote twice.
            connection.execute("PRAGMA locking_mode = EXCLUSIVE")
            application = connection.execute("PRAGMA application_id").fetchone()[0]
            version = connection.execute("PRAGMA user_version").fetchone()[0]
            tables = connection.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]
            if application != _APPLICATION and (application or version or tables):
                raise InvalidConfig(f"{name} is another program's database; name another file", path=name)
            if version > _VERSION:
                fact = f"{name} has format {version}, this agentflow supports up to {_VERSION}"
                raise InvalidConfig(f"{fact}; use the agentflow that wrote it", path=name)
            connection.execute("PRAGMA journal_mode = WAL")
            connection.execute("PRAGMA synchronous = FULL")
            connection.execute("PRAGMA fullfsync = ON")
            connection.execute("PRAGMA checkpoint_fullfsync = ON")
            if application == _APPLICATION:
                self._recognise(connection)
                (state,) = connection.execute("SELECT sql FROM sqlite_master WHERE name = 'state'").fetchone()
                self._is_outdated = version < _VERSION or state != _CREATE_STATE
            else:
                self._create(connection)
        except sqlite3.OperationalError as error:
            raise _refusal(name, error) from error
        except sqlite3.DatabaseError as error:
            raise damaged(name, f"is not a readable database ({error})") from error

    def _create(self, connection: sqlite3.Connection) -> None:
        connection.execute("BEGIN IMMEDIATE")
        connection.execute(f"PRAGMA application_id = {_APPLICATION}")
        connection.execute(f"PRAGMA user_version = {_VERSION}")
        for statement in _SCHEMA:
            connection.execute(statement)
        self._put(connection, "node", _encode(self.node_id))
        connection.execute("COMMIT")

    def _recognise(self, connection: sqlite3.Connection) -> None:
        name = str(self.path)
        problem = connection.execute("PRAGMA quick_check(1)").fetchone()[0]
        if problem != "ok":
            raise damaged(name, f"is a damaged database ({problem})")
        # Take the write lock now, and not at the first vote.
        connection.execute("BEGIN EXCLUSIVE")
        connection.execute("COMMIT")
        body = self._get(connection, "node")
        if body is None:
            raise damaged(name, "does not name its node")
        owner = self._decode(body, str, "node")
        if owner != self.node_id:
            fact = f"{name} is the disk of {owner}, not of {self.node_id}"
            raise InvalidConfig(f"{fact}; give each node a file of its own", path=name, owner=owner)

    # --- reading --------------------------------------------------------------------------------------

    def _read(self) -> Stored:
        connection = self._usable()
        try:
            state = self._state(connection, "hard_state", HardState, HardState())
            snapshot = self._state(connection, "snapshot", Snapshot, Snapshot())
            rows = connection.execute("SELECT idx, body, crc FROM entries ORDER BY idx").fetchall()
        except sqlite3.DatabaseError as error:
            raise damaged(str(self.path), f"cannot be read ({error})") from error
        decoder = msgspec.msgpack.Decoder(Entry)
        entries = []
        for index, body, crc in rows:
            if zlib.crc32(body) != crc:
                raise damaged(str(self.path), f"holds a damaged entry {index} (wrong checksum)")
            entry = decoder.decode(body)
            if entry.index != index:
                raise damaged(str(self.path), f"holds entry {entry.index} where entry {index} belongs")
            entries.append(entry)
        stored = check_stored(Stored(state, snapshot, tuple(entries)), str(self.path))
        self._base, self._base_term = snapshot.index, snapshot.term
        self._last = snapshot.index + len(entries)
        return stored

    def _state(self, connection: sqlite3.Connection, name: str, kind: type[_T], default: _T) -> _T:
        body = self._get(connection, name)
        return default if body is None else self._decode(body, kind, name)

    def _get(self, connection: sqlite3.Connection, name: str) -> bytes | None:
        row = connection.execute("SELECT body, crc FROM state WHERE name = ?", (name,)).fetchone()
        if row is None:
            return None
        body: bytes = row[0]
        if zlib.crc32(body) != row[1]:
            raise damaged(str(self.path), f"holds a damaged record {name!r} (wrong checksum)")
        return body

    def _decode(self, body: bytes, kind: type[_T], name: str) -> _T:
        try:
            return msgspec.msgpack.decode(body, type=kind)
        except msgspec.MsgspecError as error:
            raise damaged(
                str(self.path), f"holds a record {name!r} that cannot be decoded ({error})"
            ) from error

    def _follows(self, connection: sqlite3.Connection, snapshot: Snapshot) -> bool:
        if snapshot.index == self._base:
            return snapshot.term == self._base_term
        row = connection.execute("SELECT body FROM entries WHERE idx = ?", (snapshot.index,)).fetchone()
        return row is not None and _term_of(row[0]) == snapshot.term

    # --- writing --------------------------------------------------------------------------------------

    def _put(self, connection: sqlite3.Connection, name: str, body: bytes) -> None:
        connection.execute(_PUT_STATE, (name, body, zlib.crc32(body)))

    def _put_entries(self, connection: sqlite3.Connection, write: Write) -> None:
        base = self._base if write.snapshot is None else write.snapshot.index
        if write.entries[0].index <= self._last:
            connection.execute("DELETE FROM entries WHERE idx >= ?", (write.entries[0].index,))
        rows = []
        for entry in write.entries:
            if entry.index > base:
                body = _encode(entry)
                rows.append((entry.index, body, zlib.crc32(body)))
        connection.executemany(_PUT_ENTRY, rows)

    def _usable(self) -> sqlite3.Connection:
        if self._connection is None:
            raise Closed(f"{self!r} is closed")
        if self._broken:
            raise failed(str(self.path), f"an earlier write failed ({self._broken})")
        return self._connection

    def _undo(self, connection: sqlite3.Connection, error: BaseException) -> None:
        """Roll back a failed transaction, and raise `StorageFailed` with SQLite's message.

        After a failed sync, the kernel may drop the dirty pages and report the next sync as successful
        (Rebello et al., "Can Applications Recover from fsync Failures?", ATC 2020). The disk therefore stays
        usable only after a disk-full error, which occurs before anything is synced.
        """
        is_clean = not isinstance(error, sqlite3.Error) or _code(error) == sqlite3.SQLITE_FULL
        try:
            if connection.in_transaction:
                connection.execute("ROLLBACK")
        except sqlite3.Error:
            is_clean = False
        if not is_clean:
            self._broken = str(error)
        if isinstance(error, sqlite3.Error):
            raise failed(str(self.path), f"cannot write ({error})") from error


class Obstacle(enum.Enum):
    """Why a file was not read, although its contents may be fine."""

    IN_USE = enum.auto()
    UNOPENABLE = enum.auto()


def obstacle_of(error: StorageFailed) -> Obstacle | None:
    """Return what has kept a `SqliteDisk` from its file, or None if the error is about the contents."""
    return getattr(error, "_obstacle", None)


def _code(error: sqlite3.Error) -> int:
    """Return SQLite's primary result code; extended ones carry detail in their upper bytes."""
    return getattr(error, "sqlite_errorcode", 0) & 0xFF


def _term_of(body: bytes) -> Term:
    return msgspec.msgpack.decode(body, type=Entry).term


def _refusal(name: str, error: sqlite3.OperationalError) -> StorageFailed:
    if _code(error) in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
        return _in_use(name)
    return _unopenable(name, error)


def _unopenable(name: str, error: Exception) -> StorageFailed:
    return failed(name, f"cannot be opened ({error})", _obstacle=Obstacle.UNOPENABLE)


def _in_use(name: str) -> StorageFailed:
    fact = "in use by another process, or by another SqliteDisk of this one"
    return StorageFailed(
        f"{name} is {fact}; one file serves one node", path=name, reason=fact, _obstacle=Obstacle.IN_USE
    )
