"""Finds the first of many queued items whose locks are free and whose resources fit, without looking at them all.

Invariant: the answers depend only on the items that are listed, not on when they were added. A master that has loaded a
snapshot therefore decides like the others.

The index has *tables*, a table has *rows*, and a row has items sorted by a key. A search reads one table and returns at most
one item from each row. A `Listing` puts an item into one row; an item may be listed in several tables. Listings are added
and removed together by their *owner*.

Only `ready_queue` uses this. Its items are the heads of lanes, and their owners are demands. Its main tables are the demand
classes, with a row for each priority and number of retries.

If 500 items of a row need the lock "db", a search should not try each of them while "db" is held. So a row is divided into
*parts*: one for each lock that many owners need, and one for all other items. A search skips the parts of held locks.

Examples
--------
>>> index = QueueIndex()
>>> index.add("needs db", ("db",), [Listing("tasks", "low", (1,), "backup")])
>>> index.add("needs log", ("log",), [Listing("tasks", "low", (2,), "rotate")])
>>> list(index.firsts("tasks"))
['backup']
>>> list(index.firsts("tasks", accepts=lambda item: item != "backup", held={"db"}))
['rotate']
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Hashable, Iterator, Sequence
from heapq import merge
from typing import Any, Generic, TypeAlias

from agentflow.core.control.queue.listings import SORT_KEY, UNLIMITED, Amounts, Item, Listing, Listings

Part: TypeAlias = str | None
"""The key of a lock that all items in a part need, or None for the part with all other items."""


class QueueIndex(Generic[Item]):
    """Tables of sorted rows. Empty parts, rows and tables are deleted."""

    def __init__(self) -> None:
        self._tables: dict[Hashable, dict[Hashable, dict[Part, Listings[Item]]]] = {}
        """The listings by table, row and part."""
        self._owners: dict[Hashable, tuple[tuple[str, ...], Part, list[Listing[Item]]]] = {}
        """The locks, the part and the listings of each owner."""
        self._owners_per_lock = Counter[str]()

    def __contains__(self, table: Hashable) -> bool:
        return table in self._tables

    def add(self, owner: Hashable, locks: tuple[str, ...], listings: list[Listing[Item]]) -> None:
        """List the items of a new owner, which all need these locks."""
        self._owners_per_lock.update(locks)
        part = self._part_for(locks)
        self._owners[owner] = locks, part, listings
        for listing in listings:
            rows = self._tables.setdefault(listing.table, {})
            parts = rows.setdefault(listing.row, {})
            if part not in parts:
                parts[part] = Listings()
            parts[part].add(listing)

    def _part_for(self, locks: tuple[str, ...]) -> Part:
        """Return the part for a new owner: that of its most common lock, if more than √n of the n owners need that.

        A row then has about √n parts at most, and a held lock without a part makes a search try about √n items at most.
        """
        if not locks:
            return None
        most_common = max(locks, key=self._owners_per_lock.__getitem__)
        owner_count = len(self._owners) + 1
        is_needed_by_many = self._owners_per_lock[most_common] ** 2 > owner_count
        return most_common if is_needed_by_many else None

    def discard(self, owner: Hashable) -> None:
        """Remove the items of an owner, if it has any."""
        if owner not in self._owners:
            return
        locks, part, listings = self._owners.pop(owner)
        for lock in locks:
            self._owners_per_lock[lock] -= 1
            if not self._owners_per_lock[lock]:
                del self._owners_per_lock[lock]
        for listing in listings:
            rows = self._tables[listing.table]
            parts = rows[listing.row]
            parts[part].remove(listing)
            if not parts[part]:
                del parts[part]
            if not parts:
                del rows[listing.row]
            if not rows:
                del self._tables[listing.table]

    def firsts(
        self,
        table: Hashable,
        accepts: Callable[[Item], bool] | None = None,
        held: Container[str | None] = (),
        capacities_of: Callable[[Any], Sequence[Amounts]] | None = None,
    ) -> Iterator[Item]:
        """Yield the first item of each row that is accepted, and whose amounts fit into one of `capacities_of(row)`.

        The keys of the `held` locks only speed up the search. `accepts` must refuse every item that needs one of them,
        because such an item may be in another part.
        """
        for row, parts in self._tables.get(table, {}).items():
            capacities = [UNLIMITED] if capacities_of is None else capacities_of(row)
            if not capacities:
                continue
            fitting = [listings.within(capacities) for part, listings in parts.items() if part not in held]
            for listing in merge(*fitting, key=SORT_KEY):
                if accepts is None or accepts(listing.item):
                    yield listing.item
                    break
