"""Values as files, under any URL that fsspec knows: for several machines, or for more than memory holds.

Law: a reader gets the value that was written, or `ObjectLost`. This process keeps the length and checksum of each
file: if it is gone, cut short or overwritten, its value counts as lost and is computed again.

Calls and exceptions never leave this process, and need not be picklable.

The checksum finds damage, not malice: reading a pickle can run code, so use no URL to which untrusted people can write.
"""

from __future__ import annotations

import logging
import pickle
import threading
import zlib
from collections.abc import Callable
from secrets import token_hex
from typing import Any
from urllib.parse import quote

from agentflow._util.forks import free_in_children
from agentflow.errors import ObjectLost
from agentflow.objects.base import Key, ObjectStore, StoreStats, StoreUnavailable, lost
from agentflow.objects.lending import Kept
from agentflow.objects.temporary_values import plain_value
from agentflow.objects.url_files import UrlFiles, open_url

_log = logging.getLogger("agentflow")


class FileStore:
    """A store with one file per value, in a folder that is removed when the store is closed.

    Parameters
    ----------
    url : str
        Where to make the folder: "file:///scratch", "s3://bucket/results", "memory://", ...
    dumps : callable
        Pickles a value.

    Raises
    ------
    InvalidConfig
        If fsspec does not know this kind of URL, or cannot write there.
    MissingExtra
        If fsspec is not installed.

    Examples
    --------
    >>> store = FileStore("memory://results")
    >>> size = store.put(("value", 1), [1, 2, 3])
    >>> store.get(("value", 1))
    [1, 2, 3]
    >>> store.close()
    """

    def __init__(self, url: str, *, dumps: Callable[[Any], bytes] = pickle.dumps) -> None:
        name = f"agentflow-{token_hex(6)}"
        self._files = open_url(url, lambda files: _prepare(files, f"{files.root}/{name}"))
        self._folder = f"{self._files.root}/{name}"
        self.url = self._files.url
        self._dumps = dumps
        self._lock = free_in_children(threading.Lock())
        self._known: dict[Key, tuple[int, int]] = {}
        self._bytes = self._puts = self._gets = self._deletes = self._lost = 0

    def __repr__(self) -> str:
        return f"<FileStore {self.url}: {len(self._known)} values, {self._bytes:,} bytes>"

    def __contains__(self, key: Key) -> bool:
        return key in self._known

    def put(self, key: Key, value: Any, size: int | None = None) -> int:
        """Write a value; return the length of its file."""
        data = self._dumps(plain_value(value))
        self._files.write(self._path(key), data)
        with self._lock:
            self._bytes += len(data) - self._known.get(key, (0, 0))[0]
            self._known[key] = (len(data), zlib.crc32(data))
            self._puts += 1
        return len(data)

    def get(self, key: Key) -> Any:
        """Read a value; raise `ObjectLost` if it is not there as it was written."""
        try:
            value = read(self._files, self._path(key), key, *self._known.get(key, (-1, 0)))
        except ObjectLost:
            self.forget(key)
            raise
        with self._lock:
            self._gets += 1
        return value

    def kept(self, key: Key) -> Kept:
        """Read a value, as `get` does; no other reader has it."""
        return Kept(self.get(key))

    take = kept

    def forget(self, key: Key) -> None:
        """Count a value as lost, because a reader did not find its file."""
        with self._lock:
            self._lost += 1
            self._bytes -= self._known.pop(key, (0, 0))[0]

    def reference(self, key: Key) -> Reference | None:
        """Return a reference by which another process reads the value; None if it cannot see these files."""
        known = self._known.get(key)
        if known is None:
            raise lost(key)
        if self._files.is_in_memory:
            return None
        return Reference(self._files, self._path(key), key, *known)

    def delete(self, key: Key) -> bool:
        """Remove a value; return whether there was one."""
        with self._lock:
            known = self._known.pop(key, None)
            if known is None:
                return False
            self._bytes -= known[0]
            self._deletes += 1
        self._files.remove(self._path(key))
        return True

    def size(self, key: Key) -> int:
        """Return the length of one value's file; raise `ObjectLost` if it is not there."""
        if key not in self._known:
            raise lost(key)
        return self._known[key][0]

    def stats(self) -> StoreStats:
        """Return counts and sizes."""
        with self._lock:
            return StoreStats(
                count=len(self._known),
                bytes=self._bytes,
                puts=self._puts,
                gets=self._gets,
                deletes=self._deletes,
                lost=self._lost,
            )

    def close(self) -> None:
        """Remove the folder with everything in it; if the service is unavailable, log where it stays."""
        with self._lock:
            self._known.clear()
            self._bytes = 0
        self._files.close()
        try:
            self._files.retry(lambda: self._files.fs.rm(self._folder, recursive=True))
        except FileNotFoundError:
            return
        except StoreUnavailable as error:
            _log.warning("%s could not be removed (%s); delete it by hand", self._folder, error.reason)

    def _path(self, key: Key) -> str:
        name = key if isinstance(key, str) else "-".join(map(str, key))
        return f"{self._folder}/{quote(name, safe='')}"


def _prepare(files: UrlFiles, folder: str) -> None:
    """Make the folder, or check that files can be written where the path begins with the name of a bucket."""
    if folder.startswith("/") or files.is_local:
        files.fs.makedirs(folder, exist_ok=True)
    else:
        files.probe(folder)


class Reference:
    """Stands for a value in a pickled call; unpickling it reads the value."""

    def __init__(self, files: UrlFiles, path: str, key: Key, size: int, checksum: int) -> None:
        self._parts = (files, path, key, size, checksum)

    def __reduce__(self) -> tuple[Any, ...]:
        return read, self._parts


class DividedStore:
    """Values in one store, everything else in another.

    Parameters
    ----------
    values : FileStore
        For keys that begin with "value".
    rest : ObjectStore
        For all others.
    """

    def __init__(self, values: FileStore, rest: ObjectStore) -> None:
        self.values = values
        self.rest = rest

    def __repr__(self) -> str:
        return repr(self.values)

    def _of(self, key: Key) -> ObjectStore:
        return self.values if key[0] == "value" else self.rest

    def put(self, key: Key, value: Any, size: int | None = None) -> int:
        """Keep a value; return its size in bytes."""
        return self._of(key).put(key, value, size)

    def get(self, key: Key) -> Any:
        """Return the value; raise `ObjectLost` if it is not there."""
        return self._of(key).get(key)

    def kept(self, key: Key) -> Kept:
        """Return the value to lend from; raise `ObjectLost` if it is not there."""
        return self._of(key).kept(key)

    def take(self, key: Key) -> Kept:
        """Return the value for its last reader."""
        return self._of(key).take(key)

    def delete(self, key: Key) -> bool:
        """Forget the value; return whether there was one."""
        return self._of(key).delete(key)

    def __contains__(self, key: Key) -> bool:
        return key in self._of(key)

    def stats(self) -> StoreStats:
        """Return counts and sizes of the values."""
        return self.values.stats()

    def reference(self, key: Key) -> Reference | None:
        """Return a reference by which another process reads the value; None if it cannot."""
        return self.values.reference(key)

    def forget(self, key: Key) -> None:
        """Count a value as lost."""
        self.values.forget(key)

    def close(self) -> None:
        """Remove the files."""
        self.values.close()


def read(files: UrlFiles, path: str, key: Key, size: int, checksum: int) -> Any:
    """Read what was written, or raise `ObjectLost`."""
    if size < 0:
        raise lost(key)
    try:
        data = files.retry(files.fs.cat_file, path)
    except FileNotFoundError:
        raise lost(key, f"is gone from {path}") from None
    if len(data) != size or zlib.crc32(data) != checksum:
        raise lost(key, f"is not as it was written to {path}")
    return pickle.loads(data)
