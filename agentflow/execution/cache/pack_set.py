"""The packs of a cache, which several programs read, add to, erase from and merge without locks.

Invariant: a record that is neither erased nor evicted is in some pack at every moment, since a merge renames its pack
into place before it deletes the sources. It may be in two.

Invariant: no merge brings an erased record back. A merge creates its temporary file before it reads the sources. After
erasing, a program deletes all such files, so that those merges fail, and looks for copies again.
"""

from __future__ import annotations

import os
import re
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, TypeVar

from agentflow._util.system.forks import free_in_children
from agentflow._util.system.portable_files import retry_in_use
from agentflow.execution.cache.entry_files import Entry
from agentflow.execution.cache.pack_index import PackIndex, PackSummary
from agentflow.execution.cache.packs import Pack, PackTable, Record, pack_file
from agentflow.execution.cache.private_files import (
    names_in,
    stale_as_missing,
    unlink,
    write_atomically,
    write_file,
)
from agentflow.objects.value_files import Damaged

_T = TypeVar("_T")

MERGED_PACKS: Final = 8
"""This many packs of a similar size are merged into one. An entry is thus copied about five times at most."""

FULL_BYTES: Final = 1 << 22
"""A pack of this size is not merged with others."""

SYNCED_BYTES: Final = 1 << 15
"""A merged pack of this size is synced, or a power cut could take the work of months. Smaller merges are too frequent."""

_TIERS: Final = 4
"""The number of size classes below `FULL_BYTES`."""

_PACK: Final = re.compile(r"[0-9a-f]{16}\.pack")
_MERGING: Final = re.compile(r"[0-9a-f]{16}\.pack\.merging")


class Copy(NamedTuple):
    """An intact record with its contents."""

    record: Record
    entry: Entry
    packed: bytes | None


class PackSet:
    """The packs in a folder. Any thread may use it. Its index is immutable, and `_lock` keeps an older from replacing a newer.

    An outdated index can only cause a miss, because a record that is found through it is read from its pack.
    """

    def __init__(self, folder: str) -> None:
        self.folder = folder
        self._lock = free_in_children(threading.Lock())
        self._index = PackIndex({})
        self._damaged: frozenset[str] = frozenset()

    @property
    def index(self) -> PackIndex:
        """The index of the packs when they were last listed."""
        return self._index

    @property
    def size_bytes(self) -> int:
        """The size of the packs and their values when they were last listed, including erased entries."""
        return sum(pack.size + pack.file_size for pack in self._index.packs.values())

    # --- Reading --------------------------------------------------------------------------------------------

    def find(self, keys: Collection[bytes], *, is_used: bool, refreshes: bool = True) -> list[Copy]:
        """Return the records of some keys. If they are `is_used`, they are the last to be evicted.

        Unless it `refreshes` after a miss, it may not find what was written since the last `refresh`.
        """
        missing, found, index = set(keys), list[Copy](), self._index
        for _ in range(2):
            for pack, copies in self._copies(frozenset(missing), index):
                found += copies.values()
                if is_used:
                    with suppress(OSError):  # the disk is read-only, so nothing is evicted either
                        pack.set_used(list(copies), time.time_ns())
            missing.difference_update([copy.entry.key for copy in found])
            if not (missing and refreshes):
                break
            searched, index = index, self.refresh()
            if index is searched:  # the folder has no new pack
                break
        return found

    def may_hold(self, key: bytes) -> bool:
        """Return False if no pack had a record of this key at the last `refresh`."""
        return bool(self._index.rows_with([key]))

    def ids_of(self, keys: Collection[bytes]) -> set[int]:
        """Return the ids of all records of some keys."""
        by_pack = self._copies(keys, self.refresh())
        return {copy.record.id for _, copies in by_pack for copy in copies.values()}

    def every_copy(self) -> Iterator[Copy]:
        """Yield all intact records."""
        for _, copies in self._read(_all_rows, _decoded, self.refresh()):
            yield from copies.values()

    def tables(self) -> dict[str, PackTable]:
        """Return the tables of the intact packs, by name."""
        tables = self._read(_all_rows, lambda pack, _: pack.table(), self.refresh())
        return {os.path.basename(pack.path): table for pack, table in tables}

    def _copies(self, keys: Collection[bytes], index: PackIndex) -> Iterator[tuple[Pack, dict[int, Copy]]]:
        """Yield each open pack that has records of these keys, with those by row."""
        for pack, found in self._read(lambda index: index.rows_with(keys), _decoded, index):
            if copies := {row: copy for row, copy in found.items() if copy.entry.key in keys}:
                yield pack, copies

    def _read(
        self,
        select: Callable[[PackIndex], Mapping[str, Sequence[int]]],
        read: Callable[[Pack, Sequence[int]], _T],
        index: PackIndex,
    ) -> Iterator[tuple[Pack, _T]]:
        """Yield each selected pack with what `read` finds in its rows. If one was merged away, go on with the new ones."""
        visited: set[str] = set()
        while True:
            has_moved = False
            for name, rows in select(index).items():
                if name in visited:
                    continue
                visited.add(name)
                try:
                    with stale_as_missing(), Pack(self.folder + name) as pack:
                        yield pack, read(pack, rows)
                except (FileNotFoundError, Damaged) as error:
                    has_moved |= isinstance(error, FileNotFoundError)
            if not has_moved:
                return
            index = self.refresh()

    def refresh(self) -> PackIndex:
        """List the folder, and return the index of its packs."""
        index = self._index
        if self._names(_PACK) == index.packs.keys() and not self._damaged:
            return index
        with self._lock:
            self._index, self._damaged = self._read_index(self._index)
            return self._index

    def _read_index(self, earlier: PackIndex) -> tuple[PackIndex, frozenset[str]]:
        """Return the index of the intact packs, and the names of the others."""
        known, damaged, before, names = dict(earlier.packs), set[str](), None, self._names(_PACK)
        while True:
            for name in names - known.keys() - damaged:
                try:
                    known[name] = self._summary(name)
                except FileNotFoundError:  # the next listing has the pack that it was merged into
                    continue
                except Damaged:
                    damaged.add(name)
            # A listing that overlaps a merge may show neither the sources nor the new pack.
            is_complete = before is not None and before <= names and names <= known.keys() | damaged
            if is_complete or before == names:
                break
            before, names = names, self._names(_PACK)
        return PackIndex({name: known[name] for name in names if name in known}, earlier), frozenset(damaged)

    def _summary(self, name: str) -> PackSummary:
        with stale_as_missing(), Pack(self.folder + name) as pack:
            table = pack.table()
            return PackSummary(pack.size, int(table.file_size.sum()), table.prefix.copy())

    def _names(self, pattern: re.Pattern[str]) -> set[str]:
        return set(filter(pattern.fullmatch, names_in(self.folder)))

    # --- Writing --------------------------------------------------------------------------------------------

    def add(self, records: Sequence[Record]) -> None:
        """Write a new pack."""
        import numpy as np

        name, data = _new_name(), pack_file(records)
        write_atomically(self.folder + name, [data])
        prefixes = np.array([record.prefix for record in records], np.uint32)
        summary = PackSummary(len(data), sum([record.file_size for record in records]), prefixes)
        with self._lock:
            self._index = PackIndex({**self._index.packs, name: summary}, self._index)

    def erase(self, keys: Collection[bytes], ids: Collection[int] | None = None) -> list[Record]:
        """Erase the records of some keys, or only those with these ids. Return them."""
        erased: list[Record] = []
        sparse: set[str] = set()
        while True:
            count = len(erased)
            for pack, copies in self._copies(keys, self.refresh()):
                to_erase = {
                    row: copy.record for row, copy in copies.items() if ids is None or copy.record.id in ids
                }
                if not to_erase:
                    continue
                try:
                    pack.erase(list(to_erase))
                    if 2 * (pack.table().used > 0).sum() <= pack.count:  # at least half of it is erased
                        sparse.add(os.path.basename(pack.path))
                except (OSError, Damaged):
                    # A result that may be wrong must not stay, even if others go with it.
                    if not unlink(pack.path):
                        continue
                erased += to_erase.values()
            if len(erased) == count:
                break
            self._cancel_merges()
        for name in sparse:
            self.merge([name])
        return erased

    def clear(self) -> None:
        """Delete all packs."""
        while sum(unlink(self.folder + name) for name in self._names(_PACK)):
            self._cancel_merges()
        self.refresh()

    def merge_small(self) -> None:
        """Merge packs until there are few of each size, and delete the damaged ones."""
        index = self._index
        for name in self._damaged:
            self.merge([name])
        while (names := _crowded(index.packs)) and self.merge(names):
            index = self.refresh()

    def merge(self, names: Sequence[str], kept: Sequence[int] | None = None) -> bool:
        """Replace some packs by one with their intact records, or with those in the rows `kept`.

        Return False if another program has got in the way, or the disk is full. No entry is lost by that.
        """
        path = self.folder + _new_name()
        try:
            write_file(temporary := f"{path}.merging", (), os.O_CREAT | os.O_EXCL)
            try:
                if records := self._read_for_merge(names, kept):
                    data = pack_file(records)
                    write_file(temporary, [data], syncs=len(data) >= SYNCED_BYTES)
                    for name in names:  # if another merge was faster, this one would only double the records
                        os.stat(self.folder + name)
                    os.replace(temporary, path)
            finally:
                unlink(temporary)
        except OSError:
            return False
        return sum(unlink(self.folder + name) for name in names) == len(names)

    def _read_for_merge(self, names: Sequence[str], kept: Sequence[int] | None) -> list[Record]:
        records: dict[int, Record] = {}
        for name in names:
            with suppress(Damaged), Pack(self.folder + name) as pack:  # a damaged pack is dropped
                pack.table()
                for record in pack.records(range(pack.count) if kept is None else kept).values():
                    if record.id not in records or records[record.id].used < record.used:
                        records[record.id] = record
        return list(records.values())

    def _cancel_merges(self) -> None:
        for name in self._names(_MERGING):
            with suppress(FileNotFoundError):  # it has ended, so the next listing has its pack
                retry_in_use(os.unlink, self.folder + name)


def _new_name() -> str:
    return f"{os.urandom(8).hex()}.pack"


def _all_rows(index: PackIndex) -> dict[str, range]:
    return {name: range(len(pack.prefixes)) for name, pack in index.packs.items()}


def _decoded(pack: Pack, rows: Sequence[int]) -> dict[int, Copy]:
    records = pack.records(rows)
    return {row: Copy(record, *contents) for row, record in records.items() if (contents := record.decode())}


def _crowded(packs: Mapping[str, PackSummary]) -> list[str]:
    """Return `MERGED_PACKS` packs of the smallest size class that has so many, or none."""
    least = 0
    for tier in reversed(range(_TIERS)):
        limit = FULL_BYTES // MERGED_PACKS**tier
        names = [name for name, pack in packs.items() if least <= pack.size < limit]
        if len(names) >= MERGED_PACKS:
            return names[:MERGED_PACKS]
        least = limit
    return []
