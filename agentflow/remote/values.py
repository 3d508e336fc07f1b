"""Where the processes of a cluster keep values and locks."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from agentflow._util.paths import sqlite_url, url_of
from agentflow._util.portable_files import make_folder
from agentflow.core.control.identity import values_url
from agentflow.core.nodes.standing import Standing
from agentflow.errors import InvalidConfig, Refused
from agentflow.execution.shared_values import remote_values, shared_values
from agentflow.ids import NodeId
from agentflow.objects import Key, StoreStats
from agentflow.objects.base import is_intact
from agentflow.objects.folder_writes import write_failed
from agentflow.objects.lending import Kept
from agentflow.objects.remote_files import RemoteFiles
from agentflow.objects.shared_files import SharedFiles
from agentflow.objects.shared_memory import version_of
from agentflow.objects.url_files import missing_folder
from agentflow.remote.home import SETTINGS, Home, HomeSettings

__all__ = [
    "ADDRESS",
    "MARKER",
    "OBJECTS",
    "AnnouncedValues",
    "checked_url",
    "home_locks",
    "home_values",
    "mark_place",
    "open_place",
]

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


MARKER: Final = "history"
"""The key of the marker."""


def checked_url(objects: str) -> str:
    """Return the full form of a URL for values; raise `InvalidConfig` if nothing can be written there.

    A local folder that is missing is not created: only the masters know whether it is new or away.
    """
    if (folder := missing_folder(objects)) is None:
        store = remote_values(objects)
        store.close()
        return store.url
    parent = next(each for each in folder.parents if os.path.lexists(each))
    if not parent.is_dir() or not os.access(parent, os.W_OK | os.X_OK):
        raise InvalidConfig(
            f"objects={objects!r} cannot be written to: it does not exist, and no folder can be made in {parent}",
            field="objects",
        )
    return str(url_of(objects, "objects"))


def open_place(url: str, standing: Standing, *, waits_for_folder: bool = True) -> RemoteFiles:
    """Open the values of the history that a master's standing describes; make their folder if it has none yet.

    Raises
    ------
    InvalidConfig
        If the history has values or workers, and they are elsewhere; or if its folder is away and not waited for.
    """
    identity = standing.identity
    place = url if identity is None else values_url(url, identity)
    is_marked_somewhere = standing.objects or (standing.has_runs and identity is not None and identity.folder)
    if (folder := missing_folder(place)) is not None:
        if not is_marked_somewhere:
            _make_folder(url, folder)
        elif url not in standing.objects:
            raise _elsewhere(url, standing)
        elif not waits_for_folder:
            raise InvalidConfig(
                f"the folder of this cluster's values, {folder}, is missing; mount its disk or put it back. If the "
                "values are lost for good, create the folder: runs that need them then fail with ObjectLost",
                field="objects",
            )
    store = remote_values(place, waits=True)
    if is_marked_somewhere and url not in standing.objects and MARKER not in store:
        store.close()
        raise _elsewhere(url, standing)
    return store


def _make_folder(url: str, folder: Path) -> None:
    """Make a history's folder with the permissions of the place, which a group of users may share."""
    remote_values(url).close()
    try:
        make_folder(folder, folder.parent.stat().st_mode & 0o777)
    except OSError as error:
        raise write_failed(str(folder), error) from error


def _elsewhere(url: str, standing: Standing) -> InvalidConfig:
    known = " or ".join(standing.objects) or "the place to which its runs were submitted or restored"
    return InvalidConfig(
        f"{url} does not hold the values of this cluster, which are in {known}; give that as --objects (objects= of "
        "af.connect), or copy all its files to the new place first",
        field="objects",
    )


def mark_place(store: RemoteFiles, standing: Standing) -> None:
    """Mark a place as that of a history, before the first value is written there."""
    if standing.identity is not None and MARKER not in store:
        store.put(MARKER, standing.identity.id)


class AnnouncedValues:
    """Opens the place when a value is first needed: a client can connect before the first worker has.

    Parameters
    ----------
    announced : callable
        Gives the URL that each worker has told.
    standing : callable
        Gives the standing of the cluster's history, which names its folder.
    url : str, optional
        The place, if it is known already.
    """

    def __init__(
        self, announced: Callable[[], Mapping[NodeId, str]], standing: Callable[[], Standing], url: str | None
    ) -> None:
        self._announced = announced
        self._standing = standing
        self._url = None if url is None else checked_url(url)
        self._store: RemoteFiles | None = None
        self._is_marked = False

    def __repr__(self) -> str:
        return f"<AnnouncedValues {self._store}>"

    def _found(self) -> RemoteFiles:
        if self._store is None:
            self._store = open_place(self._url or self._workers_url(), self._standing())
        return self._store

    def _workers_url(self) -> str:
        told = self._announced()
        if not told:
            raise Refused(
                "no worker has registered yet, and they tell where values are kept; start one with `agentflow worker`, "
                "or pass objects= to af.connect"
            )
        if len(set(told.values())) > 1:
            places = ", ".join(f"{worker}: {url}" for worker, url in sorted(told.items()))
            raise Refused(
                f"the workers keep values in different places ({places}), so none could read another's; start all with "
                "the same --objects"
            )
        return next(iter(told.values()))

    def put(self, key: Key, value: Any, size: int | None = None) -> int:
        """Write a value; return its size in bytes."""
        store = self._found()
        if not self._is_marked:
            mark_place(store, self._standing())
            self._is_marked = True
        return store.put(key, value, size)

    def get(self, key: Key) -> Any:
        """Return the value; raise `ObjectLost` if it is not there."""
        return self._found().get(key)

    def kept(self, key: Key) -> Kept:
        """Return the value to lend from; raise `ObjectLost` if it is not there."""
        return self._found().kept(key)

    def take(self, key: Key) -> Kept:
        """Return the value for its last reader."""
        return self._found().take(key)

    def delete(self, key: Key) -> bool:
        """Remove a value; return whether there was one."""
        return self._found().delete(key)

    def __contains__(self, key: Key) -> bool:
        return key in self._found()

    def is_intact(self, key: Key) -> bool:
        """Return whether a value is there as it was written."""
        return is_intact(self._found(), key)

    def stats(self) -> StoreStats:
        """Return counts and sizes; none while no worker has told where values are."""
        return StoreStats() if self._store is None and self._url is None else self._found().stats()
