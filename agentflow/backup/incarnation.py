"""Builds the initial state of a new incarnation from the tables of an earlier time.

Invariant: no run id or fencing token that was issued after that time is issued again. Those numbers are
unknown, so each counter jumps to the value that it would have after advancing at its top speed since 1970.
This also separates two restores of the same backup.
"""

from __future__ import annotations

import secrets
import sqlite3
import time
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import Final

from agentflow.core.control.commands import Batch, ClientOp, LoggedCommand, RemoveWorker
from agentflow.core.control.plane import Plane
from agentflow.core.control.snapshot import new_incarnation, save
from agentflow.core.raft import Snapshot, Stored, Write
from agentflow.errors import StorageFailed
from agentflow.ids import Index, NodeId, Term
from agentflow.storage.sqlite import SqliteDisk

RUNS_PER_SEC_MAX: Final = 10_000

JUMP_MIN: Final = 1_000_000
"""The minimum jump of a counter, in case the clock is behind."""

_CLIENT: Final = "//backup"


def first_write(plane: Plane, index: Index, term: Term, masters: Iterable[NodeId]) -> Write:
    """Return the write that initializes every disk of the new incarnation. It modifies `plane`.

    Workers and clients are removed, and tasks that were running are queued again without using up a retry.
    """
    apply_commands(plane, map(RemoveWorker, list(plane.workers)))
    plane.workers.clear()
    plane.sessions.of.clear()
    runs, attempts, delays = plane.made
    plane.tables.made = (jump(runs, RUNS_PER_SEC_MAX), attempts, delays)
    stored = Stored(snapshot=Snapshot(index, term, data=save(plane)))
    return new_incarnation(stored, masters, secrets.token_hex(8))


def save_to(path: Path, master: NodeId, write: Write) -> None:
    """Save a write to a master's disk, creating the file if necessary."""
    with closing(SqliteDisk(path, master)) as disk:
        disk.save(write)


def jump(counter: int, per_sec_max: int) -> int:
    """Return a number above any that a counter can have reached since it had this value."""
    return max(counter + JUMP_MIN, int(time.time() * per_sec_max))


def apply_commands(plane: Plane, commands: Iterable[LoggedCommand]) -> None:
    """Apply commands to an offline control plane, without advancing its time."""
    plane.apply(Batch(plane.at, tuple(ClientOp(_CLIENT, at, 0, each) for at, each in enumerate(commands))))
    plane.sessions.of.pop(_CLIENT, None)


def largest_token(database: Path) -> int:
    """Return the largest fencing token in a lock database, or 0 if there is none."""
    if not database.is_file():
        return 0
    try:
        with closing(sqlite3.connect(database, timeout=30.0)) as connection:
            if not connection.execute(
                "SELECT 1 FROM sqlite_master WHERE name = 'distributed_locks'"
            ).fetchall():
                return 0
            return int(
                connection.execute("SELECT max(fencing_token) FROM distributed_locks").fetchone()[0] or 0
            )
    except sqlite3.Error as error:
        raise StorageFailed(
            f"the locks in {database} cannot be read ({error}), so no backup was written", path=str(database)
        ) from None


def start_tokens_above(database: Path, token: int) -> None:
    """Create a lock database in which every key's first token is greater than `token`."""
    from agentflow.locks.dialects.sqlite import Sqlite

    database.touch(mode=0o600)
    try:
        with closing(sqlite3.connect(database, isolation_level=None)) as connection:
            for statement in Sqlite.schema:
                connection.execute(statement)
            connection.execute("INSERT INTO distributed_locks VALUES ('', NULL, ?, NULL, 0, NULL)", (token,))
    except sqlite3.Error as error:
        raise StorageFailed(f"{database} cannot be written ({error})", path=str(database)) from None
