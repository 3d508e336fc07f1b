"""Finds the first of many queued items whose locks are free and whose resources fit, without looking at them all.

Invariant: the answers depend only on the items that are listed, not on the order in which they came. A master that has
loaded a snapshot therefore decides like the others.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Hashable, Iterator, Sequence
from heapq import merge
from typing import Any, Generic

from agentflow.core.control.listings import POSITION, UNLIMITED, Amounts, Item, Listing, Listings


class QueueIndex(Generic[Item]):
    """Tables of sorted rows.

    A row is divided by the lock keys that many of its items need, so that a search skips them all while that key is held.
    """

    def __init__(self) -> None:
        self._tables: dict[Hashable, dict[Hashable, dict[str | None, Listings[Item]]]] = {}
        self._listed: dict[Hashable, tuple[tuple[str, ...], str | None, list[Listing[Item]]]] = {}
        self._users = Counter[str]()

    def __contains__(self, table: Hashable) -> bool:
        return table in self._tables

    def add(self, owner: Hashable, locks: tuple[str, ...], listings: list[Listing[Item]]) -> None:
        """List the items of a new owner, which all need these locks."""
        self._users.update(locks)
        part = self._part_for(locks)
        self._listed[owner] = locks, part, listings
        for each in listings:
            parts = self._tables.setdefault(each.table, {}).setdefault(each.row, {})
            if part not in parts:
                parts[part] = Listings()
            parts[part].add(each)

    def _part_for(self, locks: tuple[str, ...]) -> str | None:
        if not locks:
            return None
        commonest = max(locks, key=self._users.__getitem__)
        # The square root bounds both the parts of a row and the items that one held key makes a search pass over.
        return commonest if self._users[commonest] ** 2 > len(self._listed) + 1 else None

    def discard(self, owner: Hashable) -> None:
        """Remove the items of an owner, if it has any."""
        locks, part, listings = self._listed.pop(owner, ((), None, []))
        for key in locks:
            self._users[key] -= 1
            if not self._users[key]:
                del self._users[key]
        for each in listings:
            rows = self._tables[each.table]
            parts = rows[each.row]
            parts[part].remove(each)
            if not parts[part]:
                del parts[part]
            if not parts:
                del rows[each.row]
            if not rows:
                del self._tables[each.table]

    def firsts(
        self,
        table: Hashable,
        accepts: Callable[[Item], bool] | None = None,
        held: Container[str | None] = (),
        capacities_of: Callable[[Any], Sequence[Amounts]] | None = None,
    ) -> Iterator[Item]:
        """Yield the first accepted item of each row, among those that fit into one of the row's capacities.

        `accepts` must refuse every item that needs a `held` key.
        """
        for row, parts in self._tables.get(table, {}).items():
            capacities = [UNLIMITED] if capacities_of is None else capacities_of(row)
            if not capacities:
                continue
            free = [listings.within(capacities) for key, listings in parts.items() if key not in held]
            for each in merge(*free, key=POSITION):
                if accepts is None or accepts(each.item):
                    yield each.item
                    break
