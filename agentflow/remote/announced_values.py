"""The store of values that the workers of a cluster use, found by what they tell of it.

Law: nothing is written to a place that the workers do not read.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from agentflow.core.nodes.standing import Standing
from agentflow.errors import Refused
from agentflow.ids import NodeId
from agentflow.objects import Key, StoreStats
from agentflow.objects.base import is_intact
from agentflow.objects.lending import Kept
from agentflow.objects.remote_files import RemoteFiles
from agentflow.remote.value_places import checked_url, mark_place, open_place

__all__ = ["AnnouncedValues"]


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
