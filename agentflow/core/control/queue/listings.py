"""A sorted list of queued items that finds those whose amounts of resources fit, without looking at them all.

`queue_index` keeps its items in such lists. A *capacity* is what one worker offers, and an item *fits* into it if it needs no
more of any resource.

The list is divided into about √n blocks, and each block knows its smallest amounts. A search skips a whole block if none of
those fits. For example, a block's items need (1 core, 8 GB), (2, 4) and (3, 5). Its smallest amounts are (1, 8) and (2, 4),
because (2, 4) fits wherever (3, 5) does. Neither fits into (1, 6), so a search for that capacity skips the block.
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
"""A capacity that limits no resource: it has no amount to compare with."""

MIN_SPLIT: Final = 32
"""A block of up to this size is never split."""

SORT_KEY: Final = attrgetter("sort_key")
_LISTINGS: Final = attrgetter("listings")


class Listing(NamedTuple, Generic[Item]):
    """An item, the table and row of the `QueueIndex` that list it, its key in that row, and the amounts that it needs."""

    table: Hashable
    row: Hashable
    sort_key: tuple[float, ...]
    item: Item
    amounts: Amounts = ()


class Listings(Generic[Item]):
    """Listings sorted by their keys, which are unique."""

    __slots__ = ("_blocks",)

    def __init__(self) -> None:
        self._blocks: list[_Block[Item]] = []

    def __bool__(self) -> bool:
        return bool(self._blocks)

    def add(self, listing: Listing[Item]) -> None:
        """Insert a listing."""
        if not self._blocks:
            self._blocks.append(_Block([listing]))
            return
        index = self._block_for(listing)
        block = self._blocks[index]
        block.add(listing)
        size = len(block.listings)
        # Tying the size of a block to the number of blocks keeps both near √n.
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
        """Return the index of the first block that does not end before a listing, or else of the last block."""
        return bisect_left(self._blocks, listing.sort_key, hi=len(self._blocks) - 1, key=_Block.last_key)


class _Block(Generic[Item]):
    """Consecutive listings. `_smallest` caches `_smallest_of` their amounts, and is None until a search needs it."""

    __slots__ = ("_smallest", "listings")

    def __init__(self, listings: list[Listing[Item]]) -> None:
        self.listings = listings
        self._smallest: list[Amounts] | None = None

    def last_key(self) -> tuple[float, ...]:
        return self.listings[-1].sort_key

    def add(self, listing: Listing[Item]) -> None:
        insort(self.listings, listing, key=SORT_KEY)
        self._smallest = None

    def remove(self, listing: Listing[Item]) -> None:
        removed = self.listings.pop(bisect_left(self.listings, listing.sort_key, key=SORT_KEY))
        assert removed is listing, "the keys in a row are unique"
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
    """Return the amounts into which no other fits. If any of `distinct` fits into a capacity, one of these does.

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
