"""Finds the first of many queued items whose locks are free, without looking at them all.

Invariant: the answers depend only on the items that are listed, not on the order in which they came. A master that has
loaded a snapshot therefore decides like the others.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Callable, Container, Hashable, Iterator
from heapq import merge
from operator import attrgetter
from typing import Generic, NamedTuple, TypeVar

Item = TypeVar("Item")

_POSITION = attrgetter("position")


class Listing(NamedTuple, Generic[Item]):
    """An item at its position in one row of a table."""

    table: Hashable
    row: Hashable
    position: tuple[float, ...]
    item: Item


class LockIndex(Generic[Item]):
    """Tables of sorted rows.

    A row is divided by the keys that many of its items need, so that a search skips them all while that key is held.
    """

    def __init__(self) -> None:
        self._tables: dict[Hashable, dict[Hashable, dict[str | None, list[Listing[Item]]]]] = {}
        self._listed: dict[Hashable, tuple[tuple[str, ...], str | None, list[Listing[Item]]]] = {}
        self._users = Counter[str]()

    def __contains__(self, table: Hashable) -> bool:
        return table in self._tables

    def add(self, owner: Hashable, locks: tuple[str, ...], listings: list[Listing[Item]]) -> None:
        """List the items of a new owner, which all need these locks."""
        self._users.update(locks)
        commonest = max(locks, key=self._users.__getitem__)
        # The square root bounds both the parts of a row and the items that one held key makes a search pass over.
        part = commonest if self._users[commonest] ** 2 > len(self._listed) + 1 else None
        self._listed[owner] = locks, part, listings
        for each in listings:
            parts = self._tables.setdefault(each.table, {}).setdefault(each.row, {})
            insort(parts.setdefault(part, []), each, key=_POSITION)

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
            removed = parts[part].pop(bisect_left(parts[part], each.position, key=_POSITION))
            assert removed is each, "the positions in a row are unique"
            if not parts[part]:
                del parts[part]
            if not parts:
                del rows[each.row]
            if not rows:
                del self._tables[each.table]

    def firsts(
        self, table: Hashable, accepts: Callable[[Item], bool] | None = None, held: Container[str | None] = ()
    ) -> Iterator[Item]:
        """Yield the first accepted item of each row. `accepts` must refuse every item that needs a `held` key."""
        for parts in self._tables.get(table, {}).values():
            free = [listings for key, listings in parts.items() if key not in held]
            for each in merge(*free, key=_POSITION):
                if accepts is None or accepts(each.item):
                    yield each.item
                    break
