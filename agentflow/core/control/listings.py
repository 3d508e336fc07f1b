"""A sorted list of queued items that finds those whose amounts of resources fit, without looking at them all.

The list is divided into about √n blocks, and each block knows its smallest amounts. A search passes over a whole block if
none of those fits.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Hashable, Iterator, Sequence
from itertools import chain
from operator import attrgetter, le
from typing import Final, Generic, NamedTuple, TypeAlias, TypeVar

Item = TypeVar("Item")

Amounts: TypeAlias = tuple[float, ...]
"""An amount for each of some resources, in a fixed order."""

UNLIMITED: Final[Amounts] = ()
"""A capacity that limits no resource."""

MIN_SPLIT: Final = 32
"""A block of up to this size is never split."""

POSITION: Final = attrgetter("position")
_LISTINGS: Final = attrgetter("listings")


class Listing(NamedTuple, Generic[Item]):
    """An item at its position in one row of a table, with the amounts that it needs."""

    table: Hashable
    row: Hashable
    position: tuple[float, ...]
    item: Item
    amounts: Amounts = ()


class Listings(Generic[Item]):
    """Listings in the order of their positions, which are unique."""

    __slots__ = ("_blocks",)

    def __init__(self) -> None:
        self._blocks: list[_Block[Item]] = []

    def __bool__(self) -> bool:
        return bool(self._blocks)

    def add(self, listing: Listing[Item]) -> None:
        """Insert a listing at its position."""
        if not self._blocks:
            self._blocks.append(_Block([listing]))
            return
        index = self._block_for(listing)
        block = self._blocks[index]
        block.add(listing)
        size = len(block.listings)
        if size > max(MIN_SPLIT, 2 * len(self._blocks)):
            halves = block.listings[: size // 2], block.listings[size // 2 :]
            self._blocks[index : index + 1] = map(_Block, halves)

    def remove(self, listing: Listing[Item]) -> None:
        """Remove a listing that was added."""
        index = self._block_for(listing)
        self._blocks[index].remove(listing)
        if not self._blocks[index].listings:
            del self._blocks[index]

    def within(self, capacities: Sequence[Amounts]) -> Iterator[Listing[Item]]:
        """Iterate over the listings that fit into one of the `capacities`."""
        if UNLIMITED in capacities:
            return chain.from_iterable(map(_LISTINGS, self._blocks))
        blocks = (block for block in self._blocks if block.has_fitting(capacities))
        return (each for block in blocks for each in block.listings if _fits(each.amounts, capacities))

    def _block_for(self, listing: Listing[Item]) -> int:
        return bisect_left(self._blocks, listing.position, hi=len(self._blocks) - 1, key=_Block.last_position)


class _Block(Generic[Item]):
    """Consecutive listings. `_smallest` caches the amounts that no other listing undercuts in every resource."""

    __slots__ = ("_smallest", "listings")

    def __init__(self, listings: list[Listing[Item]]) -> None:
        self.listings = listings
        self._smallest: list[Amounts] | None = None

    def last_position(self) -> tuple[float, ...]:
        return self.listings[-1].position

    def add(self, listing: Listing[Item]) -> None:
        insort(self.listings, listing, key=POSITION)
        self._smallest = None

    def remove(self, listing: Listing[Item]) -> None:
        removed = self.listings.pop(bisect_left(self.listings, listing.position, key=POSITION))
        assert removed is listing, "the positions in a row are unique"
        if self._smallest is not None and listing.amounts in self._smallest:
            self._smallest = None

    def has_fitting(self, capacities: Sequence[Amounts]) -> bool:
        if self._smallest is None:
            if _fits(self.listings[0].amounts, capacities):  # the usual case needs no sorting
                return True
            self._smallest = _smallest_of({each.amounts for each in self.listings})
        return any(_fits(amounts, capacities) for amounts in self._smallest)


def _fits(amounts: Amounts, capacities: Sequence[Amounts]) -> bool:
    return any(all(map(le, amounts, capacity)) for capacity in capacities)


def _smallest_of(distinct: set[Amounts]) -> list[Amounts]:
    """Return the amounts into which no other fits.

    Examples
    --------
    >>> _smallest_of({(1, 8), (2, 4), (3, 5), (4, 1)})
    [(1, 8), (2, 4), (4, 1)]
    """
    smallest: list[Amounts] = []
    for amounts in sorted(distinct):
        if not any(_fits(earlier, [amounts]) for earlier in reversed(smallest)):
            smallest.append(amounts)
    return smallest
