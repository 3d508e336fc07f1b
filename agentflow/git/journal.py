"""Stores the ledger in an SQLite file, so that it survives a restart of the service.

Each `save` is one transaction, synced before it returns.
"""

from __future__ import annotations

import contextlib
import os
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from agentflow.errors import InvalidConfig, StorageFailed
from agentflow.git.ledger import Head, Job, Ledger, Record, Report

VERSION: Final = 1
APPLICATION: Final = 0x61664769
"""The SQLite application id in the file's header: `afGi` in ASCII."""

_encode = msgspec.json.encode


class Journal:
    """The ledger's file, which one process at a time can open.

    Parameters
    ----------
    path : Path
        The file. If it does not exist, it is created readable by its owner only.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            os.close(os.open(path, os.O_RDWR | os.O_CREAT, 0o600))
            self._file = sqlite3.connect(path, timeout=1.0, isolation_level=None, check_same_thread=False)
            try:
                self._open()
            except BaseException:
                self._file.close()
                raise
        except OSError as error:
            raise InvalidConfig(
                f"state={str(path)!r} cannot be used: {error.strerror}", field="state"
            ) from None
        except sqlite3.Error as error:
            raise StorageFailed(
                f"{path} cannot be used: {error}; another service may have it, or it is not a state of this one",
                path=str(path),
            ) from None

    def _open(self) -> None:
        run = self._file.execute
        run("PRAGMA locking_mode = EXCLUSIVE")
        run("PRAGMA synchronous = FULL")
        run("BEGIN EXCLUSIVE")
        application, version = (
            run(f"PRAGMA {name}").fetchone()[0] for name in ("application_id", "user_version")
        )
        if not application and not run("SELECT count(*) FROM sqlite_master").fetchone()[0]:
            run(f"PRAGMA application_id = {APPLICATION}")
            run(f"PRAGMA user_version = {VERSION}")
            run(
                "CREATE TABLE records (kind TEXT, first TEXT, second TEXT, body BLOB, PRIMARY KEY (kind, first, second))"
            )
        elif application != APPLICATION or version > VERSION:
            raise InvalidConfig(
                f"{self.path} is another program's or a newer agentflow's; name another file with state=",
                field="state",
            )
        run("COMMIT")

    def records(self) -> Iterator[Record]:
        """Yield the stored records."""
        for (body,) in self._file.execute("SELECT body FROM records ORDER BY rowid"):
            yield msgspec.json.decode(body, type=Head | Job | Report)

    def save(self, ledger: Ledger) -> None:
        """Store the ledger's changes, and clear them."""
        if not ledger.changes:
            return
        try:
            self._file.execute("BEGIN")
            for (kind, key), record in ledger.changes.items():
                name = str(kind.__struct_config__.tag)
                if record is None:
                    self._file.execute(
                        "DELETE FROM records WHERE kind = ? AND first = ? AND second = ?", (name, *key)
                    )
                else:
                    self._file.execute(
                        "INSERT INTO records VALUES (?, ?, ?, ?) ON CONFLICT DO UPDATE SET body = excluded.body",
                        (name, *key, _encode(record)),
                    )
            self._file.execute("COMMIT")
        except sqlite3.Error as error:
            with contextlib.suppress(sqlite3.Error):
                self._file.execute("ROLLBACK")
            raise StorageFailed(f"{self.path} cannot be written: {error}", path=str(self.path)) from None
        ledger.changes.clear()

    def close(self) -> None:
        """Close the file."""
        self._file.close()
