"""The cache on disk, which several programs share without locks.

Every entry is a record in one of the files of the subfolder `packs`; see `pack_set`. A small value is in its record. A
large one has a file in the subfolder `entries`, which is named by the record's id and is written first.

Invariant: a reader gets an entry as its owner wrote it, or nothing. A file is renamed into place once it is complete. A
new one is not synced: after a power cut its checksums fail.

Invariant: only files in those two subfolders that are named like ours are ever deleted.
"""

from __future__ import annotations

import functools
import hashlib
import json
import os
import re
import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from agentflow._util.system.forks import free_in_children
from agentflow._util.system.git_ignore import HEX_DIGIT, ignore_in_git
from agentflow._util.system.portable_files import make_folder
from agentflow.errors import InvalidConfig
from agentflow.execution.cache.entry_files import Entry, Found, entry_file, read_entry, read_packed
from agentflow.execution.cache.pack_set import Copy, PackSet
from agentflow.execution.cache.packs import PackTable, Record
from agentflow.execution.cache.private_files import (
    check_private,
    is_mine,
    names_in,
    stale_as_missing,
    unlink,
    write_atomically,
    write_file,
)
from agentflow.objects.value_files import Damaged

FORMAT: Final = 4
"""Formats 1 and 2 have no packs, and name each entry's file by its key. Format 1 lacks `Entry.facts`.

The entries of format 3 are read as they are. They have no facts about links and environment variables, no arguments, and
the keys of `former_keys`.
"""

MARKER: Final = "agentflow-cache.json"

INLINE_BYTES: Final = 8192
"""A value of up to this size is stored in its record, and is held in memory once it has been found."""

EVICT_TO: Final = 0.9
"""Eviction leaves this share of the limit, so that the next writes need none."""

ABANDONED_SECS: Final = 3600.0
"""An incomplete file of this age, or a value without a record, was left by a process that died."""

_UPGRADED_AT_ONCE: Final = 2048

_ID: Final = HEX_DIGIT * 16
_VALUE: Final = re.compile(r"[0-9a-f]{16}\.value")
_OLD_ENTRY: Final = re.compile(r"[0-9a-f]{64}\.entry")
_INCOMPLETE: Final = re.compile(
    r"([0-9a-f]{16}\.(pack|value)|[0-9a-f]{64}\.entry)\.([0-9a-f]{16}\.new|merging)"
)


@functools.lru_cache(64, typed=True)
def folder_at(path: str) -> CacheFolder:
    """Return this process's `CacheFolder` for an absolute path, which may be a `TrustedPath`."""
    folder = CacheFolder(path)
    # A run that an earlier release left at a home may use its folder before any `Cache` has opened that.
    if os.path.isdir(os.path.join(path, "entries")) and not os.path.isdir(os.path.join(path, "packs")):
        with suppress(InvalidConfig):  # nothing is found then, and writing reports it
            folder.prepare()
    return folder


class CacheFolder:
    """A folder of entries, which other threads and programs use at the same time.

    `_tidying` only spares the threads of this process from merging and evicting the same packs.
    """

    def __init__(self, path: str) -> None:
        self.path = path
        self._values = path + f"{os.sep}entries{os.sep}"  # only `+` preserves a `TrustedPath`
        self._packs = PackSet(path + f"{os.sep}packs{os.sep}")
        self._tidying = free_in_children(threading.Lock())
        self._has_swept = False

    # --- The folder -----------------------------------------------------------------------------------------

    def prepare(self) -> None:
        """Create or upgrade the folder if necessary; raise `InvalidConfig` if it is not safe to use or has a later format."""
        path = Path(self.path)
        try:
            if not path.is_dir():
                make_folder(path)
            elif is_mine(path.stat()) and not any(path.iterdir()):
                with suppress(PermissionError):  # the drive has fixed permissions, which are checked next
                    path.chmod(0o700)
            check_private(self.path)
            is_old = self._format() < FORMAT
            for subfolder in (self._values, self._packs.folder):
                with suppress(FileExistsError):
                    os.mkdir(subfolder, 0o700)
                check_private(subfolder)
            ignore_in_git(path, f"{MARKER}*", f"entries/{_ID}.value*", f"packs/{_ID}.pack*")
            if is_old:  # the marker comes last, so that an interrupted upgrade is continued
                self._upgrade(names_in(self._values))
                marker = {"format": FORMAT} | ({"upgraded": True} if names_in(self._packs.folder) else {})
                write_atomically(str(path / MARKER), [json.dumps(marker).encode()])
        except OSError as error:
            raise InvalidConfig(f"{path} cannot hold a cache: {error}", field="cache") from error

    def prepare_if_missing(self) -> None:
        """`prepare` the folder if it has been deleted, which is a way to clear it."""
        if not os.path.isdir(self._values):
            self.prepare()

    def is_upgraded(self) -> bool:
        """Return whether an earlier release may have written some of its entries."""
        try:
            return bool(json.loads(Path(self.path, MARKER).read_bytes()) != {"format": FORMAT})
        except (OSError, ValueError):  # `prepare` reports or repairs that
            return False

    def _format(self) -> int:
        try:
            number = int(json.loads(Path(self.path, MARKER).read_bytes())["format"])
        except (FileNotFoundError, ValueError, TypeError, KeyError):  # each entry is checked when it is read
            return 0
        if number > FORMAT:
            raise InvalidConfig(
                f"the cache in {self.path} has format {number}, and this agentflow reads format {FORMAT}; name another "
                "folder, or delete this one",
                field="cache",
            )
        return number

    def _upgrade(self, names: Iterable[str]) -> None:
        """Give records to the entries of earlier formats. The file of a large value is only renamed."""
        old = list(filter(_OLD_ENTRY.fullmatch, names))
        for first in range(0, len(old), _UPGRADED_AT_ONCE):
            records: dict[str, Record] = {}
            for name in old[first : first + _UPGRADED_AT_ONCE]:
                try:
                    records[name] = _record_of_old(read_entry(self._values + name, bytes.fromhex(name[:64])))
                except (FileNotFoundError, Damaged):  # another program may have upgraded it
                    unlink(self._values + name)
            if records:
                self._packs.add(list(records.values()))
            for name, record in records.items():
                if record.file_size:
                    with suppress(FileNotFoundError):  # another program has given it the same name
                        os.replace(self._values + name, self._value_path(record.id))
                else:
                    unlink(self._values + name)

    # --- Reading --------------------------------------------------------------------------------------------

    def find(self, key: bytes) -> Found | None:
        """Return an entry, or None if it is missing or damaged. It is then the last to be evicted."""
        return self.find_all((key,)).get(key)

    def refresh(self) -> bool:
        """Take note of what other programs have written, and return whether the packs have changed."""
        before = self._packs.index
        with suppress(OSError):  # as in `find_all`
            self._packs.refresh()
        return self._packs.index is not before

    def may_hold(self, key: bytes) -> bool:
        """Return False if the folder had no such entry at the last `refresh`. It needs no system call."""
        return self._packs.may_hold(key)

    def find_all(
        self, keys: Collection[bytes], *, is_used: bool = True, refreshes: bool = True
    ) -> dict[bytes, Found]:
        """Do what `find` does for many keys, reading each pack once. The order of eviction changes only if it `is_used`.

        Unless it `refreshes` after a miss, it may not find what was written since the last `refresh`.
        """
        try:
            return self._latest(self._packs.find(keys, is_used=is_used, refreshes=refreshes))
        except OSError:  # the results are computed instead, and writing them reports the error
            return {}

    def packed_value(self, key: bytes, digest: bytes) -> Any:
        """Return a private buffer with the value of an entry. Raise `OSError` or `Damaged` unless it has this digest."""
        for _ in range(2):  # another program may be replacing it by an equal value
            for record, entry, packed in self._packs.find((key,), is_used=False):
                if entry.digest == digest:
                    with suppress(FileNotFoundError), stale_as_missing():
                        return read_packed(self._value_path(record.id), key) if packed is None else packed
        raise FileNotFoundError("it was evicted, or another result has replaced it")

    def results(self) -> list[Found]:
        """Return the intact entries of tasks, without their values."""
        return self.entries_where(lambda entry: bool(entry.task))

    def calls_of(self, function: str, owner: str) -> list[Found]:
        """Return the intact entries of the calls of a function, as for `Entry.is_of`, with their values if those are small."""
        copies = (
            copy
            for copy in self._packs.every_copy()
            if copy.entry.is_of(function, owner) and copy.entry.task and copy.entry.items is None
        )
        return list(self._latest(copies).values())

    def entries_where(self, is_wanted: Callable[[Entry], bool]) -> list[Found]:
        """Search all intact entries, and return some without their values."""
        copies = (
            Copy(record, entry, None) for record, entry, _ in self._packs.every_copy() if is_wanted(entry)
        )
        return list(self._latest(copies).values())

    def size_bytes(self) -> int:
        """Return the total size of the entries."""
        tables = self._packs.tables()
        if not tables:
            return 0
        whole = _joined(tables.values())
        return int(whole.size[_by_recency(whole)].sum())

    def _latest(self, copies: Iterable[Copy]) -> dict[bytes, Found]:
        """Return one entry for each key. There are several if programs wrote it at the same time."""
        found: dict[bytes, Found] = {}
        for record, entry, packed in copies:
            is_newest = entry.key not in found or found[entry.key].entry.created < entry.created
            if is_newest and (not record.file_size or self._has_value(record, entry)):
                found[entry.key] = Found(entry, packed, record.size, record.used / 1e9)
        return found

    def _has_value(self, record: Record, entry: Entry) -> bool:
        try:
            return read_entry(self._value_path(record.id), entry.key).entry.token == entry.token
        except (OSError, Damaged):
            return False

    def _value_path(self, record_id: int) -> str:
        return self._values + f"{record_id:016x}.value"

    # --- Writing --------------------------------------------------------------------------------------------

    def write_all(
        self, entries: Iterable[tuple[Entry, Sequence[bytes | memoryview]]], max_bytes: int | None
    ) -> None:
        """Stage entries with their values, and publish them together."""
        records = {
            entry.key: record for entry, value in entries if (record := self.stage(entry, value, max_bytes))
        }
        if records:
            self.publish(records, max_bytes)

    def stage(
        self, entry: Entry, value: Sequence[bytes | memoryview], max_bytes: int | None
    ) -> Record | None:
        """Return the record to `publish`, or None if the entry alone exceeds the limit. A large value is written now."""
        file, packed, file_size = None, None, 0
        if sum(map(len, value)) <= INLINE_BYTES:
            packed = b"".join(value)
        else:
            file = entry_file(entry, value)
            file_size = sum(map(len, file))
        record = Record.of(entry, packed, record_id=_id_of(entry), file_size=file_size, used=time.time_ns())
        if max_bytes is not None and record.size > max_bytes:
            return None
        if file:
            self._write_file(record.id, file)
        return record

    def write_value(self, entry: Entry, value: Sequence[bytes | memoryview]) -> int:
        """Write a large value for the process that will stage it; return the file's size.

        Only the key, the digest and the token of the entry matter.
        """
        file = entry_file(entry, value)
        self._write_file(_id_of(entry), file)
        return sum(map(len, file))

    def _write_file(self, record_id: int, file: Sequence[bytes | memoryview]) -> None:
        check_private(self._values)
        write_atomically(self._value_path(record_id), file)

    def new_probe(self) -> str:
        """Create an empty file, by which a process on another machine can tell this folder from one with the same path."""
        path = f"{self._value_path(0)}.{os.urandom(8).hex()}.new"  # `_sweep` deletes it if its caller cannot
        write_file(path, (), os.O_CREAT | os.O_EXCL)
        return path

    def publish(self, records: Mapping[bytes, Record], max_bytes: int | None, *, erases: bool = True) -> None:
        """Write staged records in one pack, erase those that their keys had, and evict others if necessary.

        Unless it `erases`, a key may have several entries, of which readers get the one that was `created` last.
        """
        try:
            check_private(self._packs.folder)
            # Only these are erased. Two programs that write a key at the same time must not erase each other's records.
            earlier = self._packs.ids_of(records) if erases else set[int]()
            replaced = earlier - {record.id for record in records.values()}
            self._packs.add(list(records.values()))
        except BaseException:
            self.discard(records.values())
            raise
        if replaced:
            self.discard(self._packs.erase(records, replaced))
        with self._tidying:
            self._packs.merge_small()
            is_over_limit = max_bytes is not None and self._packs.size_bytes > max_bytes
            if is_over_limit or not self._has_swept:
                self._sweep()
            if max_bytes is not None and is_over_limit:
                self._evict(int(max_bytes * EVICT_TO), spared=[*records.values()][-1].id)

    def move(self, moves: Sequence[tuple[Found, Entry]]) -> None:
        """Give the values of some entries to new ones with other keys, and delete the old ones."""
        copies = ((new, [old.packed or self.packed_value(old.entry.key, new.digest)]) for old, new in moves)
        # A disk that is full or read-only still serves the old entries.
        with suppress(OSError, InvalidConfig, Damaged):
            self.write_all(copies, None)
            self.remove(*[old.entry.key for old, _ in moves])

    def discard(self, records: Iterable[Record]) -> None:
        """Delete the values of records that are in no pack."""
        for record in records:
            if record.file_size:
                unlink(self._value_path(record.id))

    def remove(self, *keys: bytes) -> None:
        """Delete some entries, unless the disk cannot be written."""
        with suppress(OSError):
            self.discard(self._packs.erase(frozenset(keys)))

    def clear(self) -> None:
        """Delete all entries, including damaged ones."""
        self._packs.clear()
        for name in names_in(self._values):
            if _VALUE.fullmatch(name) or _OLD_ENTRY.fullmatch(name):
                unlink(self._values + name)
        self._sweep()

    def _evict(self, size_bytes: int, spared: int) -> None:
        """Keep only the most recently used entries that fit in a size, and free the space of erased ones."""
        import numpy as np

        if not (tables := self._packs.tables()):
            return
        whole = _joined(tables.values())
        is_spared = (whole.id == np.uint64(spared)) & (whole.used > 0)
        whole.used[is_spared] = np.iinfo(np.uint64).max  # it counts as the most recently used
        order = _by_recency(whole)
        count = np.searchsorted(whole.size[order].cumsum(), size_bytes, side="right")
        is_kept = np.zeros(len(whole.id), bool)
        is_kept[order[: max(int(count), 1)]] = True
        has_file = whole.file_size > 0
        for record_id in np.setdiff1d(whole.id[has_file], whole.id[has_file & is_kept]).tolist():
            unlink(self._value_path(record_id))
        ends = np.cumsum([len(table.id) for table in tables.values()])
        for name, rows in zip(tables, np.split(is_kept, ends[:-1]), strict=True):
            if not rows.all():
                self._packs.merge([name], np.flatnonzero(rows).tolist())

    def _sweep(self) -> None:
        """Delete abandoned files, and upgrade the entries that a running program of an earlier release has added."""
        self._has_swept = True
        names = names_in(self._values)
        self._upgrade(names)
        unused = {self._values + name for name in names if _VALUE.fullmatch(name)}
        if unused:
            for table in self._packs.tables().values():
                needs_file = (table.file_size > 0) & (table.used > 0)
                unused.difference_update(map(self._value_path, table.id[needs_file].tolist()))
        for folder in (self._values, self._packs.folder):
            unused.update(folder + name for name in names_in(folder) if _INCOMPLETE.fullmatch(name))
        for path in unused:
            with suppress(FileNotFoundError):  # another program has deleted it
                if time.time() - os.lstat(path).st_mtime > ABANDONED_SECS:
                    unlink(path)


def record_of_written(entry: Entry, size: int) -> Record:
    """Return the record to `publish` for a file of `write_value`."""
    return Record.of(entry, None, record_id=_id_of(entry), file_size=size, used=time.time_ns())


def _id_of(entry: Entry) -> int:
    """Return the id of an entry's record. The token is random, and programs that upgrade a folder together agree."""
    return int.from_bytes(hashlib.sha256(entry.key + entry.digest + entry.token).digest()[:8])


def _record_of_old(found: Found) -> Record:
    entry, packed, size, used = found
    file_size = size if packed is None else 0
    used_ns = max(int(used * 1e9), 1)  # 0 would mean erased
    return Record.of(entry, packed, record_id=_id_of(entry), file_size=file_size, used=used_ns)


def _joined(tables: Iterable[PackTable]) -> PackTable:
    import numpy as np

    return PackTable(*map(np.concatenate, zip(*tables, strict=True)))


def _by_recency(table: PackTable) -> Any:
    """Return the rows of the entries, most recently used first, without erased records and second copies."""
    import numpy as np

    order = np.argsort(table.used, kind="stable")[::-1]
    order = order[table.used[order] > 0]
    return order[np.sort(np.unique(table.id[order], return_index=True)[1])]
