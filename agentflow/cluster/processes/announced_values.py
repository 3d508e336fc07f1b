"""The store of values that the workers of a cluster use, found by what they tell of it.

Law: nothing is written to a place that the workers do not read.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from agentflow.cluster.work.shared_values import remote_values
from agentflow.errors import Refused
from agentflow.ids import NodeId
from agentflow.objects import Key, ObjectStore, StoreStats
from agentflow.objects.base import is_intact
from agentflow.objects.lending import Kept

__all__ = ["AnnouncedValues"]


class AnnouncedValues:
    """Opens the place when a value is first needed: a client can connect before the first worker has.

    Parameters
    ----------
    announced : callable
        Gives the URL that each worker has told.
    url : str, optional
        The place, if it is known already.
    """

    def __init__(self, announced: Callable[[], Mapping[NodeId, str]], url: str | None) -> None:
        self._announced = announced
        self._store: ObjectStore | None = None if url is None else remote_values(url)

    def __repr__(self) -> str:
        return f"<AnnouncedValues {self._store}>"

    def _found(self) -> ObjectStore:
        if self._store is None:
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
            self._store = remote_values(next(iter(told.values())), waits=True)
        return self._store

    def put(self, key: Key, value: Any, size: int | None = None) -> int:
        """Write a value; return its size in bytes."""
        return self._found().put(key, value, size)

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
        return StoreStats() if self._store is None else self._store.stats()
