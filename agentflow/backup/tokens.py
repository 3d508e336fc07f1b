"""The fencing tokens of a home's own locks, which must go on growing when the home goes back in time."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

from agentflow.errors import StorageFailed

__all__ = ["largest_token", "start_tokens_above"]


def largest_token(database: Path) -> int:
    """Return the largest token that was granted; 0 if there is none."""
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
    """Make a new database of locks in which the first token of every key is above this one."""
    from agentflow.locks.dialects.sqlite import Sqlite

    database.touch(mode=0o600)
    try:
        with closing(sqlite3.connect(database, isolation_level=None)) as connection:
            for statement in Sqlite.schema:
                connection.execute(statement)
            connection.execute("INSERT INTO distributed_locks VALUES ('', NULL, ?, NULL, 0, NULL)", (token,))
    except sqlite3.Error as error:
        raise StorageFailed(f"{database} cannot be written ({error})", path=str(database)) from None
