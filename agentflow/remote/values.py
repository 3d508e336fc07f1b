"""Where the processes of a cluster keep values and locks."""

from __future__ import annotations

import os
from contextlib import suppress
from typing import Final

from agentflow._util.paths import sqlite_url
from agentflow.errors import InvalidConfig
from agentflow.execution.shared_values import shared_values
from agentflow.objects.shared_files import SharedFiles
from agentflow.objects.shared_memory import version_of
from agentflow.remote.home import SETTINGS, Home, HomeSettings

__all__ = ["ADDRESS", "OBJECTS", "home_locks", "home_values"]

OBJECTS: Final = "objects"
"""The attribute by which a worker that has no home tells the URL of the values."""

ADDRESS: Final = "address"
"""The attribute by which it tells clients where it listens."""


def home_values(home: Home) -> SharedFiles:
    """Open the store of functions, arguments, results and errors."""
    return shared_values(home.folder / "values", is_replaced=_Replacement(home).has_happened, is_known=True)


class _Replacement:
    """Notices that another cluster was made at a home's path. Its attempts, and so its values, have the same numbers."""

    def __init__(self, home: Home) -> None:
        self._home, self._path = home, str(home.folder / SETTINGS)
        self._cluster = home.settings().cluster
        self._seen: tuple[object, bool] = (None, False)
        """The version of `cluster.json` that was read last, and the answer that it gave."""

    def has_happened(self) -> bool:
        """Answer by one `stat`, unless the settings have changed. While they cannot be read, the last answer holds."""
        with suppress(OSError, InvalidConfig):
            if (version := version_of(os.stat(self._path))) != self._seen[0]:
                self._seen = version, self._home.settings().cluster != self._cluster
        return self._seen[1]


def home_locks(home: Home, settings: HomeSettings) -> str:
    """Name the database of the locks."""
    if settings.locks:
        return settings.locks
    database = home.folder / "locks.db"
    database.touch(mode=0o600)  # SQLite would let others read it
    return sqlite_url(database)
