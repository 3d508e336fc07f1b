"""Stores that keep values as files under any URL that fsspec supports.

`FileStore` is private to one cluster in one process, and is deleted with it. It keeps an index in memory, so
`in` and `stats` need no request to the service, and it caches no values, so it can hold more than fits in
memory. `RemoteFiles` is shared by several machines and outlives them. It has no index: each file carries its
own checksums, and reads are cached.

Invariant: a reader gets the value that was written, or `ObjectLost`. A missing or damaged result is
recomputed.

Checksums detect damage, not tampering. Unpickling can run code, so untrusted users must not be able to write
to the URL.
"""

from __future__ import annotations

import functools
import logging
import os
import pickle
import shutil
import threading
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from secrets import token_hex
from tempfile import SpooledTemporaryFile, TemporaryDirectory, gettempdir
from typing import IO, Any

from agentflow._util import stored_names
from agentflow._util.system.forks import free_in_children
from agentflow._util.system.git_ignore import GITIGNORE, ignore_in_git
from agentflow._util.system.portable_files import make_folder
from agentflow.errors import ObjectLost
from agentflow.objects.base import (
    Key,
    ObjectStore,
    Reference,
    StoreStats,
    StoreUnavailable,
    file_name,
    is_irreplaceable,
    lost,
    unreadable,
)
from agentflow.objects.folder_writes import NO_ROOM, chunks_of, write_failed, write_file
from agentflow.objects.lending import StoredValue, keep
from agentflow.objects.read_cache import CACHE_BYTES, ReadCache
from agentflow.objects.scratch import Scratch
from agentflow.objects.shared_memory import Pages
from agentflow.objects.temporary_values import plain_value
from agentflow.objects.url_files import SHARED_MODE, UrlFiles, open_url
from agentflow.objects.value_files import (
    Damaged,
    Dumps,
    is_whole,
    pack_value,
    pickle_value,
    read_value,
)
from agentflow.serialization.numpy_nan import plain_dumps

_log = logging.getLogger("agentflow")


class FileStore(ObjectStore):
    """A store with one file per value, in a folder that is removed when the store is closed.

    Parameters
    ----------
    url : str
        Where to create the folder: "file:///scratch", "s3://bucket/results", "memory://", ...
    dumps : callable
        Pickles a value.

    Raises
    ------
    InvalidConfig
        If fsspec does not support this kind of URL, or cannot write there.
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
        self._files = open_url(url, lambda files: _prepare_private(files, f"{files.root}/{name}"))
        self._folder = f"{self._files.root}/{name}"
        self.url = self._files.url
        self._dumps = dumps
        self.scratch = Scratch()
        self._lock = free_in_children(threading.Lock())
        self._known: dict[Key, tuple[int, int]] = {}
        self._bytes = 0

    def __repr__(self) -> str:
        return f"<FileStore {self.url}: {len(self._known)} values, {self._bytes:,} bytes>"

    def __contains__(self, key: Key) -> bool:
        return key in self._known

    def put(self, key: Key, value: Any, size: int | None = None) -> int:
        """Write a value, and return the size of its file."""
        data = self._dumps(plain_value(value))
        self._files.write(self._path(key), data)
        with self._lock:
            self._bytes += len(data) - self._known.get(key, (0, 0))[0]
            self._known[key] = (len(data), zlib.crc32(data))
        return len(data)

    def get(self, key: Key) -> Any:
        """Read a value, or raise `ObjectLost` if its file is missing or has changed."""
        try:
            return _read_checked(self._files, self._path(key), key, *self._known.get(key, (-1, 0)))
        except ObjectLost:
            self.forget(key)
            raise

    def kept(self, key: Key) -> StoredValue:
        """Read a value as `get` does. The caller is its only user."""
        return StoredValue(self.get(key))

    def forget(self, key: Key) -> None:
        """Mark a value as lost after a reader failed to read its file."""
        with self._lock:
            self._bytes -= self._known.pop(key, (0, 0))[0]

    def reference(self, key: Key) -> Reference | None:
        """Return a reference that another process can resolve, or None if the files are in this process's memory."""
        known = self._known.get(key)
        if known is None:
            raise lost(key)
        if self._files.is_in_memory:
            return None
        return Reference(_read_checked, self._files, self._path(key), key, *known)

    def delete(self, key: Key) -> bool:
        """Remove a value, and return whether it existed."""
        with self._lock:
            known = self._known.pop(key, None)
            if known is None:
                return False
            self._bytes -= known[0]
        self._files.remove(self._path(key))
        return True

    def size(self, key: Key) -> int:
        """Return the size of a value's file, or raise `ObjectLost`."""
        if key not in self._known:
            raise lost(key)
        return self._known[key][0]

    def stats(self) -> StoreStats:
        """Return counts and sizes."""
        with self._lock:
            return StoreStats(count=len(self._known), bytes=self._bytes)

    def close(self) -> None:
        """Remove the folder and its contents. If the service is unavailable, log a warning with the path."""
        with self._lock:
            self._known.clear()
            self._bytes = 0
        self.scratch.close()
        self._files.close()
        try:
            self._files.retry(lambda: self._files.fs.rm(self._folder, recursive=True))
        except FileNotFoundError:
            return
        except StoreUnavailable as error:
            _log.warning("%s could not be removed (%s); delete it by hand", self._folder, error.reason)

    def _path(self, key: Key) -> str:
        return f"{self._folder}/{file_name(key)}"


def _prepare_private(files: UrlFiles, folder: str) -> None:
    """Create the folder. In a bucket, which has no folders, check that files can be written."""
    if folder.startswith("/") or files.is_local:
        files.fs.makedirs(folder, exist_ok=True)
        if files.is_local:
            ignore_in_git(folder, "*")
    else:
        files.probe(folder)


def _read_checked(files: UrlFiles, path: str, key: Key, size: int, checksum: int) -> Any:
    """Read a pickle of known size and checksum, or raise `ObjectLost`."""
    if size < 0:
        raise lost(key)
    try:
        data = files.retry(files.fs.cat_file, path)
    except FileNotFoundError:
        raise lost(key, f"is gone from {path}") from None
    if len(data) != size or zlib.crc32(data) != checksum:
        raise lost(key, f"has changed since it was written to {path}")
    return stored_names.loads(data)


class DividedStore(ObjectStore):
    """Keeps results in one store, and calls and exceptions in another, where they need not be picklable.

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
        self.scratch = values.scratch

    def __repr__(self) -> str:
        return repr(self.values)

    def _of(self, key: Key) -> ObjectStore:
        return self.values if key[0] == "value" else self.rest

    def put(self, key: Key, value: Any, size: int | None = None) -> int:
        """Store a value, and return its size in bytes."""
        return self._of(key).put(key, value, size)

    def get(self, key: Key) -> Any:
        """Return a private copy of a value, or raise `ObjectLost`."""
        return self._of(key).get(key)

    def kept(self, key: Key) -> StoredValue:
        """Return the stored value without copying it, or raise `ObjectLost`."""
        return self._of(key).kept(key)

    def delete(self, key: Key) -> bool:
        """Remove a value, and return whether it existed."""
        return self._of(key).delete(key)

    def __contains__(self, key: Key) -> bool:
        return key in self._of(key)

    def size(self, key: Key) -> int:
        """Return the size of a value in bytes without reading it, or raise `ObjectLost`."""
        return self._of(key).size(key)

    def stats(self) -> StoreStats:
        """Return counts and sizes of the results."""
        return self.values.stats()

    def reference(self, key: Key) -> Reference | None:
        """Return a reference to a result that another process can resolve, or None."""
        return self.values.reference(key)

    def forget(self, key: Key) -> None:
        """Mark a result as lost."""
        self.values.forget(key)

    def close(self) -> None:
        """Remove the files."""
        self.values.close()


class RemoteFiles(ObjectStore):
    """A store that several machines share: a bucket, or a folder that all of them have mounted.

    A value is visible to every machine as soon as `put` returns. A result is written only once, so each
    process caches it after the first read. A run's calls are checked for a newer file on every read, because
    they are stored under the run's idempotency key, which may be reused after the run is released.

    Parameters
    ----------
    url : str
        "s3://bucket/values", "file:///mnt/shared/values", or any other URL that fsspec supports.
    dumps : callable
        Pickles a value.
    waits : bool
        Whether to wait if the service is unavailable at the start. Use it when the URL is known to be
        correct. A missing local folder is then waited for instead of created.

    Raises
    ------
    InvalidConfig
        If fsspec does not support this kind of URL, or cannot write there.
    MissingExtra
        If fsspec is not installed.

    Examples
    --------
    >>> mine, yours = RemoteFiles("memory://values"), RemoteFiles("memory://values")
    >>> _ = mine.put(("value", 1), [1, 2, 3])
    >>> yours.get(("value", 1))
    [1, 2, 3]
    >>> yours.delete(("value", 1)), ("value", 1) in mine
    (True, False)
    """

    def __init__(self, url: str, *, dumps: Dumps = plain_dumps, waits: bool = False) -> None:
        self._files = open_url(url, functools.partial(_prepare_shared, is_known=waits), waits=waits)
        self.url = self._files.url
        self._dumps = dumps
        self.scratch = Scratch()
        self._cache: ReadCache[Key, tuple[StoredValue, object]] = ReadCache(CACHE_BYTES)

    def __repr__(self) -> str:
        return f"<RemoteFiles {self.url}>"

    def __contains__(self, key: Key) -> bool:
        return self._files.info(self._path(key)) is not None  # `fs.exists` may return False for any error

    def size(self, key: Key) -> int:
        """Return the size of a value in bytes without reading it, or raise `ObjectLost`."""
        if (info := self._files.info(self._path(key))) is None:
            raise lost(key)
        return int(info["size"])

    def is_intact(self, key: Key) -> bool:
        """Read a value's whole file, and return whether it exists and is undamaged."""
        try:
            with _local_copy(self._files, self._path(key)) as copy:
                return is_whole(copy)
        except FileNotFoundError:
            return False

    def put(self, key: Key, value: Any, size: int | None = None) -> int:
        """Write a value, and return the size of its file."""
        data = b"".join(pack_value(*pickle_value(plain_value(value), self._dumps)))
        self._files.write(self._path(key), data, is_durable=is_irreplaceable(key))
        self._cache.forget(key)
        return len(data)

    def get(self, key: Key) -> Any:
        """Return a private copy of a value, or raise `ObjectLost` if it is missing or damaged."""
        return self.kept(key).lend()

    def kept(self, key: Key) -> StoredValue:
        """Return the cached value without copying it.

        Raises
        ------
        ObjectLost
            If it is missing or damaged.
        Unpicklable
            If this process cannot unpickle it, for example because a module is missing.
        """
        version = self._files.info(self._path(key)) if key[0] == "payload" else None
        known = self._cache.get(key)
        if known is None or known[1] != version:
            value, size = self._read(key)
            known = (value, version)
            self._cache.add(key, known, size)
        return known[0]

    def reference(self, key: Key) -> Reference | None:
        """Return a reference that another process can resolve, or None if there is no file that it could read."""
        if self._files.is_in_memory or key not in self:
            return None
        return Reference(_read_shared, self._files, self._path(key), key)

    def forget(self, key: Key) -> None:
        """Mark a value as lost after a reader found it missing or damaged."""
        self._cache.forget(key)

    def forget_values(self) -> None:
        """Remove all results from the cache, because their classes may have been redefined."""
        self._cache.forget_where(lambda key, _: key[0] == "value")

    def delete(self, key: Key) -> bool:
        """Remove a value for all machines, and return whether it existed.

        A bucket does not report that, and yields True.
        """
        self._cache.forget(key)
        return self._files.remove(self._path(key))

    @property
    def local_folder(self) -> str | None:
        """The store's folder, or None if it is not in this machine's file system."""
        return self._files.root if self._files.is_local else None

    def open_packed(self, key: Key) -> IO[bytes]:
        """Open a value's raw bytes, in the format of `value_files`, or raise `FileNotFoundError`."""
        if self._files.is_local:
            return open(self._path(key), "rb")

        def download() -> IO[bytes]:
            """Download it completely, since the file may be deleted or the service may fail partway."""
            with ExitStack() as on_error, self._files.fs.open(self._path(key), "rb") as file:
                copy = on_error.enter_context(SpooledTemporaryFile(1 << 20))
                shutil.copyfileobj(file, copy)
                copy.seek(0)
                on_error.pop_all()
            return copy

        return self._files.retry(download)

    def put_packed(self, key: Key, packed: IO[bytes]) -> None:
        """Write raw bytes from `open_packed`. The store must have no readers yet."""

        def upload() -> None:
            packed.seek(0)
            if self._files.is_local:
                write_file(
                    self._path(key), chunks_of(packed), is_durable=is_irreplaceable(key), mode=SHARED_MODE
                )
                return
            with self._files.fs.open(self._path(key), "wb") as file:
                shutil.copyfileobj(packed, file)

        self._files.retry(upload)

    def stats(self) -> StoreStats:
        """Return the contents of the store."""
        files = self._files
        listed = files.retry(functools.partial(files.fs.find, files.root, detail=True))
        found = [each for path, each in listed.items() if not path.endswith(GITIGNORE)]
        return StoreStats(count=len(found), bytes=sum(int(each["size"] or 0) for each in found))

    def close(self) -> None:
        """Stop waiting for an unavailable service. The values are kept, and so is `scratch`, for running tasks."""
        self._files.close()

    def _read(self, key: Key) -> tuple[StoredValue, int]:
        try:
            value, size, pages = _fetch(self._files, self._path(key))
        except (FileNotFoundError, Damaged) as error:
            self.forget(key)
            raise unreadable(key, error) from None
        # `pages` must stay alive until `keep` returns, so that it can reuse the mapped arrays.
        made = keep(value, size)
        del pages
        return made, size

    def _path(self, key: Key) -> str:
        return f"{self._files.root}/{file_name(key)}"


def _prepare_shared(files: UrlFiles, *, is_known: bool) -> None:
    """Create a local folder if the store is new, and check that files can be written."""
    # If an existing store's folder is missing, that is an outage. Recreating it would make all values look
    # lost.
    if files.is_local and not is_known:
        with suppress(FileExistsError):
            make_folder(Path(files.root))
    files.probe(files.root)


def _read_shared(files: UrlFiles, path: str, key: Key) -> Any:
    try:
        return _fetch(files, path)[0]
    except (FileNotFoundError, Damaged) as error:
        raise unreadable(key, error) from None


def _fetch(files: UrlFiles, path: str) -> tuple[Any, int, Pages | None]:
    """Read a value through a local file, so that large arrays are mapped instead of held in memory twice."""
    with _local_copy(files, path) as copy:
        value, file, pages = read_value(copy)
        return value, file.st_size, pages


@contextmanager
def _local_copy(files: UrlFiles, path: str) -> Iterator[str]:
    """Download a file to a temporary folder, and yield its path."""
    try:
        # A folder, because Windows cannot open a `NamedTemporaryFile` a second time.
        with TemporaryDirectory(prefix="agentflow-value-", ignore_cleanup_errors=True) as folder:
            copy = os.path.join(folder, "value")
            files.retry(files.fs.get_file, path, copy)
            yield copy
    except OSError as error:
        if error.errno in NO_ROOM:
            raise write_failed(gettempdir(), error) from error
        raise
