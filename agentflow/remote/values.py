"""Locates and opens the stores in which a cluster's processes keep values and locks.

A home keeps both in its folder. A cluster on several machines keeps values under the URL given as
`--objects`, in one folder per history, so that clusters can share a bucket. A marker file identifies that
folder under any URL, because machines may mount it at different paths and it may be copied elsewhere.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from agentflow._util.system.git_ignore import ignore_in_git
from agentflow._util.system.paths import sqlite_url, url_of
from agentflow._util.system.portable_files import make_folder
from agentflow.core.control.identity import values_url
from agentflow.core.nodes.standing import Standing
from agentflow.errors import InvalidConfig, Refused
from agentflow.execution.submission.shared_values import remote_values, shared_values
from agentflow.ids import NodeId
from agentflow.objects import Key, ObjectStore, StoreStats
from agentflow.objects.files import RemoteFiles
from agentflow.objects.folder_writes import write_failed
from agentflow.objects.lending import StoredValue
from agentflow.objects.scratch import Scratch
from agentflow.objects.shared_files import SharedFiles
from agentflow.objects.shared_memory import version_of
from agentflow.objects.url_files import missing_folder
from agentflow.remote.homes.home import SETTINGS, VALUE_FILES, Home, HomeSettings

OBJECTS: Final = "objects"
"""The worker attribute that holds the URL of the values. Workers at a home do not set it."""

ADDRESS: Final = "address"
"""The worker attribute that holds the address at which clients can reach the worker."""

MARKER: Final = "history"
"""The key of the marker that identifies a history's folder."""


def home_values(home: Home) -> SharedFiles:
    """Open a home's store of functions, arguments, results and errors."""
    return shared_values(
        home.folder / "values", is_replaced=_ReplacementCheck(home).has_happened, is_known=True
    )


class _ReplacementCheck:
    """Detects that another cluster was created at a home's path. Its values would have the same keys."""

    def __init__(self, home: Home) -> None:
        self._home, self._path = home, str(home.folder / SETTINGS)
        self._cluster = home.settings().cluster
        self._seen: tuple[object, bool] = (None, False)
        """The version of `cluster.json` that was read last, and the result for that version."""

    def has_happened(self) -> bool:
        """Return whether the home was replaced. This costs one `stat` unless the settings have changed.

        While the settings cannot be read, the previous result is returned.
        """
        with suppress(OSError, InvalidConfig):
            if (version := version_of(os.stat(self._path))) != self._seen[0]:
                self._seen = version, self._home.settings().cluster != self._cluster
        return self._seen[1]


def home_locks(home: Home, settings: HomeSettings) -> str:
    """Return the URL of a home's lock database."""
    if settings.locks:
        return settings.locks
    database = home.folder / "locks.db"
    database.touch(mode=0o600)  # SQLite would create it world-readable
    return sqlite_url(database)


def checked_url(objects: str, *, waits: bool = False) -> str:
    """Return the normalized URL for values; raise `InvalidConfig` if it is not writable.

    A missing local folder is not created, because only the masters know whether it is new or just not mounted.
    If it `waits`, a service that does not respond has an outage; otherwise its address is taken to be wrong.
    """
    if (folder := missing_folder(objects)) is None:
        store = remote_values(objects, waits=waits)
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
    """Open the store of the history that `standing` describes, and create its folder if it has never had one.

    Raises
    ------
    InvalidConfig
        If the history keeps its values elsewhere, or if its folder is missing and `waits_for_folder` is false.
    """
    identity = standing.identity
    place = url if identity is None else values_url(url, identity)
    is_marked_somewhere = standing.objects or (standing.has_runs and identity is not None and identity.folder)
    if (folder := missing_folder(place)) is not None:
        if not is_marked_somewhere:
            _make_folder(url, folder)
        elif url not in standing.objects:
            raise _wrong_place_error(url, standing)
        elif not waits_for_folder:
            raise InvalidConfig(
                f"the folder of this cluster's values, {folder}, is missing; mount its disk or put it back. If the "
                "values are lost for good, create the folder: runs that need them then fail with ObjectLost",
                field="objects",
            )
    store = remote_values(place, waits=True)
    if is_marked_somewhere and url not in standing.objects and MARKER not in store:
        store.close()
        raise _wrong_place_error(url, standing)
    ignore_values_in_git(store)
    return store


def ignore_values_in_git(store: RemoteFiles) -> None:
    """Keep the values of a history out of git, if they are in a local folder."""
    if store.local_folder is not None:
        ignore_in_git(store.local_folder, MARKER, *VALUE_FILES)


def _make_folder(url: str, folder: Path) -> None:
    """Create a history's folder with its parent's permissions, since a group of users may share it."""
    remote_values(url).close()
    try:
        make_folder(folder, folder.parent.stat().st_mode & 0o777)
    except OSError as error:
        raise write_failed(str(folder), error) from error


def _wrong_place_error(url: str, standing: Standing) -> InvalidConfig:
    known = " or ".join(standing.objects) or "the place to which its runs were submitted or restored"
    return InvalidConfig(
        f"{url} does not hold the values of this cluster, which are in {known}; give that as --objects (objects= of "
        "af.connect), or copy all its files to the new place first",
        field="objects",
    )


def mark_place(store: RemoteFiles, standing: Standing) -> None:
    """Write the history's marker, if it is missing. Call it before storing the first value."""
    if standing.identity is not None and MARKER not in store:
        store.put(MARKER, standing.identity.id)


class AnnouncedValues(ObjectStore):
    """The store that the workers use, located through the URL in their registrations.

    It is opened on first use, so that a client can connect before any worker has registered. Nothing is
    written while the workers disagree about the URL.

    Parameters
    ----------
    announced : callable
        Returns the URL that each worker has registered.
    standing : callable
        Returns the standing of the cluster's history, which determines its folder.
    url : str, optional
        The URL, if it is already known.
    """

    def __init__(
        self, announced: Callable[[], Mapping[NodeId, str]], standing: Callable[[], Standing], url: str | None
    ) -> None:
        self._announced = announced
        self._standing = standing
        self._url = None if url is None else checked_url(url)
        self._store: RemoteFiles | None = None
        self._is_marked = False
        self.scratch = Scratch()

    def __repr__(self) -> str:
        return f"<AnnouncedValues {self._store}>"

    def _opened(self) -> RemoteFiles:
        if self._store is None:
            self._store = open_place(self._url or self._workers_url(), self._standing())
        return self._store

    def _workers_url(self) -> str:
        urls = self._announced()
        if not urls:
            raise Refused(
                "no worker has registered yet, so the location of the values is unknown; start one with `agentflow worker`, "
                "or pass objects= to af.connect"
            )
        if len(set(urls.values())) > 1:
            places = ", ".join(f"{worker}: {url}" for worker, url in sorted(urls.items()))
            raise Refused(
                f"the workers keep values in different places ({places}), so none could read another's; start all with "
                "the same --objects"
            )
        return next(iter(urls.values()))

    def put(self, key: Key, value: Any, size: int | None = None) -> int:
        """Write a value; return its size in bytes."""
        store = self._opened()
        if not self._is_marked:
            mark_place(store, self._standing())
            self._is_marked = True
        return store.put(key, value, size)

    def get(self, key: Key) -> Any:
        """Return the value; raise `ObjectLost` if it is not there."""
        return self._opened().get(key)

    def kept(self, key: Key) -> StoredValue:
        """Return the value in a form that can be lent to readers; raise `ObjectLost` if it is not there."""
        return self._opened().kept(key)

    def delete(self, key: Key) -> bool:
        """Remove a value; return whether there was one."""
        return self._opened().delete(key)

    def __contains__(self, key: Key) -> bool:
        return key in self._opened()

    def size(self, key: Key) -> int:
        """Return the size of a value in bytes; raise `ObjectLost` if it is not there."""
        return self._opened().size(key)

    def is_intact(self, key: Key) -> bool:
        """Return whether a value exists and is undamaged."""
        return self._opened().is_intact(key)

    def forget(self, key: Key) -> None:
        """Mark a value as lost."""
        self._opened().forget(key)

    def stats(self) -> StoreStats:
        """Return counts and sizes, which are zero until the store has been located."""
        return StoreStats() if self._store is None and self._url is None else self._opened().stats()
