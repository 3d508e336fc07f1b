"""Finds the rows of packs that may hold some keys, in 12 bytes of memory for each entry.

An index is immutable, so threads share it without a lock. It consists of a few sorted arrays, each several times as
long as the next, so that adding a small pack does not sort the entries of all the others again.
"""

from __future__ import annotations

import itertools
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from agentflow.execution.cache.packs import prefix_of

GROWTH: Final = 8
"""Each sorted array is at least this many times as long as the next."""

MANY_KEYS: Final = 32
"""NumPy searches for this many keys at once. For fewer, `bisect` is faster, and it keeps the GIL."""

_PLACE_BITS: Final = 32


class PackSummary(NamedTuple):
    """The size of a pack, that of the values in files of their own, and an array with the prefix of each row."""

    size: int
    file_size: int
    prefixes: Any


class _Sorted:
    """The rows of some packs, ordered by prefix. Each number is a prefix, followed by a place among all those rows."""

    def __init__(self, packs: Mapping[str, PackSummary]) -> None:
        import numpy as np

        self.names = list(packs)
        self._starts = [0, *itertools.accumulate(len(pack.prefixes) for pack in packs.values())]
        numbers = np.concatenate([pack.prefixes for pack in packs.values()], dtype=np.uint64)
        numbers <<= np.uint64(_PLACE_BITS)
        numbers |= np.arange(len(numbers), dtype=np.uint32)
        numbers.sort()
        self.numbers: Sequence[int] = numbers.data

    def rows_with(self, prefixes: Collection[int]) -> Iterator[tuple[str, list[int]]]:
        numbers, count, places = self.numbers, len(self.numbers), []
        for prefix, at in self._search(prefixes):
            least = prefix << _PLACE_BITS
            while at < count and numbers[at] >> _PLACE_BITS == prefix:
                places.append(numbers[at] - least)
                at += 1
        places.sort()
        done = 0
        while done < len(places):
            pack = bisect_right(self._starts, places[done]) - 1
            first, done = done, bisect_left(places, self._starts[pack + 1], done)
            start = self._starts[pack]
            yield self.names[pack], [place - start for place in places[first:done]]

    def _search(self, prefixes: Collection[int]) -> Iterable[tuple[int, int]]:
        """Return the prefixes that may be here, each with the position at which its numbers would begin."""
        if len(prefixes) < MANY_KEYS or not self.numbers:
            return [(prefix, bisect_left(self.numbers, prefix << _PLACE_BITS)) for prefix in prefixes]
        import numpy as np

        numbers = np.asarray(self.numbers)
        wanted = np.fromiter(prefixes, np.uint64)
        shift = np.uint64(_PLACE_BITS)
        starts = numbers.searchsorted(wanted << shift)
        is_here = numbers.take(starts, mode="clip") >> shift == wanted
        return zip(wanted[is_here].tolist(), starts[is_here].tolist(), strict=True)


class PackIndex:
    """The index of some packs.

    Parameters
    ----------
    packs : mapping
        The packs, by name.
    earlier : PackIndex, optional
        An index whose work is reused.
    """

    def __init__(self, packs: Mapping[str, PackSummary], earlier: PackIndex | None = None) -> None:
        self.packs = packs
        arrays = earlier._sorted if earlier else []
        kept = [array for array in arrays if not packs.keys().isdisjoint(array.names)]
        indexed = {name for array in kept for name in array.names}
        added = {name: pack for name, pack in packs.items() if name not in indexed}
        while kept and len(kept[-1].numbers) < GROWTH * sum(len(pack.prefixes) for pack in added.values()):
            added.update({name: packs[name] for name in kept.pop().names if name in packs})
        self._sorted: list[_Sorted] = [*kept, _Sorted(added)] if added else kept

    def rows_with(self, keys: Iterable[bytes]) -> dict[str, list[int]]:
        """Return the rows that may hold these keys, in ascending order, by the name of their pack."""
        prefixes = set(map(prefix_of, keys)) if self._sorted else ()
        found = (pair for array in self._sorted for pair in array.rows_with(prefixes))
        return {name: rows for name, rows in found if name in self.packs}
