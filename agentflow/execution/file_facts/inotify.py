"""Asks Linux which files in some folders are opened and written, by any library or process.

An event does not say who caused it. Nor does Linux report what other machines do on a network drive.
"""

from __future__ import annotations

import enum
import os
import struct
import sys
from collections import deque
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

MAX_FOLDERS: Final = 1_000
"""The most folders that a process watches. The system's limit is for all programs of a user together, and may be 8,192."""

MAX_ENTRIES: Final = 200_000
"""The search for subfolders ends after this many entries, which take about 0.1 s."""

_HEAD: Final = struct.Struct("iIII")
_IS_FOLDER, _ONLY_FOLDERS, _REMOVED = 0x4000_0000, 0x100_0000, 0x8000

_NOT_DATA: Final = frozenset({"agentflow-cache.json", "cluster.copy.json", "pyvenv.cfg", "conda-meta"})
"""A subfolder with such an entry is a cache, a cluster's home or an environment."""


class EventKind(enum.IntEnum):
    """What has happened to a path. The numbers are those of inotify(7)."""

    WRITTEN = 0x8
    READ = 0x10
    OPENED = 0x20
    MOVED_IN = 0x80
    CREATED = 0x100
    OVERFLOW = 0x4000


_KINDS: Final = sum(EventKind)


class FileEvent(NamedTuple):
    """An event of a file or a folder. An overflow has no path."""

    kind: EventKind
    path: str
    is_folder: bool = False


class Inotify:
    """An instance of inotify with its watched folders. Its caller serializes the calls.

    Raises
    ------
    OSError
        If the system has no inotify, or the user has too many instances.
    """

    def __init__(self) -> None:
        if not sys.platform.startswith("linux"):
            raise OSError("only Linux reports which files are opened")
        import ctypes

        # These calls return at once. Releasing the GIL for each would cost more than a short task.
        self._libc: ctypes.CDLL = ctypes.PyDLL(None, use_errno=True)
        # It blocks for milliseconds. By then `os.close` may be that of pyfakefs, whose descriptors are others.
        self._close: Callable[[int], int] = ctypes.CDLL(None).close
        self._descriptor: int = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._descriptor < 0:
            raise OSError(f"inotify is not available: {os.strerror(ctypes.get_errno())}")
        self._buffer: ctypes.Array[ctypes.c_char] = ctypes.create_string_buffer(1 << 16)
        self._folders: dict[int, str] = {}
        self._roots: set[int] = set()
        self._trees: dict[int, bool] = {}
        """The watches whose subfolders are watched too, and whether that is all of them."""

    def watch(self, folder: str, *, is_recursive: bool) -> bool:
        """Watch a folder unless it is watched already. Return False if it or a subfolder cannot be."""
        if (root := self._add(folder)) is None:
            return False
        self._roots.add(root)
        if is_recursive and root not in self._trees:
            self._watch_tree(root)
        return not is_recursive or self._trees[root]

    def events(self) -> Iterator[FileEvent]:
        """Yield the events since the last call."""
        while (size := self._libc.read(self._descriptor, self._buffer, len(self._buffer))) > 0:
            data, at = memoryview(self._buffer)[:size].tobytes(), 0
            while at < size:
                watch, mask, _, length = _HEAD.unpack_from(data, at)
                at += _HEAD.size + length
                yield from self._events_of(watch, mask, os.fsdecode(data[at - length : at].rstrip(b"\0")))

    def close(self) -> None:
        """Stop watching."""
        self._close(self._descriptor)

    def _events_of(self, watch: int, mask: int, name: str) -> Iterator[FileEvent]:
        if mask & EventKind.OVERFLOW:
            self._trees.clear()  # new folders may have been missed
            yield FileEvent(EventKind.OVERFLOW, "")
        elif mask & _REMOVED:
            self._forget(watch)
        elif name in _NOT_DATA and watch in self._folders.keys() - self._roots:
            self._prune(self._folders[watch])
        elif mask & _KINDS and watch in self._folders:
            kind, folder = EventKind(mask & _KINDS), self._folders[watch]
            path = os.path.join(folder, name) if name else folder
            is_new_folder = mask & _IS_FOLDER and kind in (EventKind.CREATED, EventKind.MOVED_IN)
            if not is_new_folder:
                yield FileEvent(kind, path, bool(mask & _IS_FOLDER))
            elif watch in self._trees and not _is_hidden(name) and (new := self._add(path)) is not None:
                # These got there before the watch did.
                yield from (FileEvent(EventKind.MOVED_IN, file) for file in self._watch_tree(new))

    def _add(self, folder: str) -> int | None:
        watch: int = self._libc.inotify_add_watch(
            self._descriptor, os.fsencode(folder), _KINDS & ~EventKind.OVERFLOW | _ONLY_FOLDERS
        )
        if watch < 0:
            return None
        known = self._folders.get(watch)
        if known is None and len(self._folders) >= MAX_FOLDERS:
            self._libc.inotify_rm_watch(self._descriptor, watch)
            return None
        # A folder that links also lead to keeps its first name, unless it has been renamed.
        if known is None or (known != folder and not _is_same(known, folder)):
            self._folders[watch] = folder
            self._trees.pop(watch, None)
        return watch

    def _watch_tree(self, root: int) -> list[str]:
        """Watch the folders below one, the nearest first, and return the files in them."""
        waiting, seen, files, is_complete = deque([root]), {root}, list[str](), True
        while waiting and len(files) < MAX_ENTRIES:
            watch = waiting.popleft()
            try:
                with os.scandir(self._folders[watch]) as listing:
                    entries = list(listing)
            except OSError:  # it is gone, or no task can list it either
                continue
            if watch not in self._roots and not _NOT_DATA.isdisjoint(entry.name for entry in entries):
                self._libc.inotify_rm_watch(self._descriptor, watch)
                self._forget(watch)
                continue
            for entry in entries:
                if not entry.is_dir():
                    files.append(entry.path)
                elif _is_hidden(entry.name):
                    continue
                elif (inner := self._add(entry.path)) is None:
                    is_complete &= not os.access(entry.path, os.R_OK)
                elif inner not in seen:
                    seen.add(inner)
                    waiting.append(inner)
        self._trees.update(dict.fromkeys(seen & self._folders.keys(), is_complete and not waiting))
        return files

    def _prune(self, folder: str) -> None:
        for watch, path in list(self._folders.items()):
            if os.path.join(path, "").startswith(os.path.join(folder, "")):
                self._libc.inotify_rm_watch(self._descriptor, watch)
                self._forget(watch)

    def _forget(self, watch: int) -> None:
        self._folders.pop(watch, None)
        self._trees.pop(watch, None)
        self._roots.discard(watch)


def _is_hidden(name: str) -> bool:
    return name.startswith(".") or name in ("node_modules", "site-packages")


def _is_same(one: str, other: str) -> bool:
    return os.path.realpath(one) == os.path.realpath(other)
