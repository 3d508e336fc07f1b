"""Values under a URL that several machines use at once: a bucket, or a folder that all of them have mounted.

Law: a value is there for every machine as soon as `put` has returned, and is read as it was written; one that is damaged or
gone counts as lost. A result is written once, so a process reads it once and remembers it. A run's calls are checked for a
newer file at each read: their key is its idempotency key, which may be used again after a release.

The checksums find damage, not malice: reading a pickle can run code, so the place must be the cluster's alone.
"""

from __future__ import annotations

import functools
import os
import shutil
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import SpooledTemporaryFile, TemporaryDirectory, gettempdir
from typing import IO, Any, Final

from agentflow._util.forks import free_in_children
from agentflow._util.portable_files import make_folder
from agentflow.errors import ObjectLost
from agentflow.objects.base import Key, StoreStats, is_irreplaceable, lost
from agentflow.objects.folder_writes import NO_ROOM, chunks_of, write_failed, write_file
from agentflow.objects.lending import Kept, keep
from agentflow.objects.remembered import Remembered
from agentflow.objects.shared_files import file_name
from agentflow.objects.shared_memory import Pages
from agentflow.objects.temporary_values import plain_value
from agentflow.objects.url_files import SHARED_MODE, UrlFiles, open_url
from agentflow.objects.value_files import (
    Damaged,
    Dumps,
    is_whole,
    pack_value,
    pickle_value,
    plain_dumps,
    read_value,
)

__all__ = ["RemoteFiles"]

REMEMBERED_BYTES: Final = 1 << 28
"""How many bytes of values a process remembers."""


class RemoteFiles:
    """A store of values under a URL.

    Parameters
    ----------
    url : str
        Where: "s3://bucket/values", "file:///mnt/shared/values", or another URL that fsspec knows.
    dumps : callable
        Pickles a value.
    waits : bool
        Whether to wait for a service that is unavailable from the start: the URL is known to be right. A local folder
        that is missing is then waited for, not created.

    Raises
    ------
    InvalidConfig
        If fsspec does not know this kind of URL, or cannot write there.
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
        self._files = open_url(url, functools.partial(_prepare, is_known=waits), waits=waits)
        self.url = self._files.url
        self._dumps = dumps
        self._remembered: Remembered[Key, tuple[Kept, object]] = Remembered(REMEMBERED_BYTES)
        self._lock = free_in_children(threading.Lock())
        self._counts = {"puts": 0, "gets": 0, "deletes": 0, "lost": 0}

    def __repr__(self) -> str:
        return f"<RemoteFiles {self.url}>"

    def __contains__(self, key: Key) -> bool:
        return self._files.exists(self._path(key))

    def is_intact(self, key: Key) -> bool:
        """Return whether a value is there as it was written; this reads all of it."""
        try:
            with _local_copy(self._files, self._path(key)) as copy:
                return is_whole(copy)
        except FileNotFoundError:
            return False

    def put(self, key: Key, value: Any, size: int | None = None) -> int:
        """Write a value; return how many bytes that are."""
        data = b"".join(pack_value(*pickle_value(plain_value(value), self._dumps)))
        self._files.write(self._path(key), data, is_durable=is_irreplaceable(key))
        self._remembered.forget(key)
        self._count("puts")
        return len(data)

    def get(self, key: Key) -> Any:
        """Return the value, as the caller's own; raise `ObjectLost` if it is not there as it was written."""
        return self.kept(key).lend()

    def kept(self, key: Key) -> Kept:
        """Return the value to lend from.

        Raises
        ------
        ObjectLost
            It is not there as it was written.
        Unpicklable
            It is there, but this process lacks something that it is made of, as a module.
        """
        version = self._files.info(self._path(key)) if key[0] == "payload" else None
        known = self._remembered.get(key)
        if known is None or known[1] != version:
            value, size = self._read(key)
            known = (value, version)
            self._remembered.add(key, known, size)
        self._count("gets")
        return known[0]

    def take(self, key: Key) -> Kept:
        """Return the value for its last reader, and remember it no longer."""
        known = self.kept(key)
        self._remembered.forget(key)
        return known

    def reference(self, key: Key) -> Reference | None:
        """Return what is pickled in the value's place for a process that reads it itself; None if it cannot."""
        if self._files.is_in_memory or key not in self:
            return None
        return Reference(self._files, self._path(key), key)

    def forget(self, key: Key) -> None:
        """Count a value as lost, because a reader did not find it as it was written."""
        self._remembered.forget(key)
        self._count("lost")

    def forget_values(self) -> None:
        """Read every value anew when it is wanted next: the classes of some may have another definition now."""
        self._remembered.forget_where(lambda key, _: key[0] == "value")

    def delete(self, key: Key) -> bool:
        """Remove a value, for every machine; return whether there was one. A bucket does not tell, and counts as yes."""
        self._remembered.forget(key)
        if not self._files.remove(self._path(key)):
            return False
        self._count("deletes")
        return True

    def open_packed(self, key: Key) -> IO[bytes]:
        """Open a value's bytes, in the format of `value_files`; raise `FileNotFoundError` if there is none."""
        if self._files.is_local:
            return open(self._path(key), "rb")

        def download() -> IO[bytes]:
            """Read it whole: it may be deleted, or the service may fail, halfway."""
            with ExitStack() as on_error, self._files.fs.open(self._path(key), "rb") as file:
                copy = on_error.enter_context(SpooledTemporaryFile(1 << 20))
                shutil.copyfileobj(file, copy)
                copy.seek(0)
                on_error.pop_all()
            return copy

        return self._files.retry(download)

    def put_packed(self, key: Key, packed: IO[bytes]) -> None:
        """Write a value from `open_packed`, into a store that nobody reads yet."""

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
        """Return what is there, and what this process has done."""
        files = self._files
        found = files.retry(functools.partial(files.fs.find, files.root, detail=True)).values()
        with self._lock:
            return StoreStats(
                count=len(found), bytes=sum(int(each["size"] or 0) for each in found), **self._counts
            )

    def close(self) -> None:
        """Stop waiting for a service that is unavailable; the values stay."""
        self._files.close()

    # --- how ----------------------------------------------------------------------------------------------

    def _read(self, key: Key) -> tuple[Kept, int]:
        try:
            value, size, pages = _fetch(self._files, self._path(key))
        except (FileNotFoundError, Damaged) as error:
            self.forget(key)
            raise _lost(key, error) from None
        # The pages are named until the end: `keep` finds in them what need not be copied.
        made = keep(value, size)
        del pages
        return made, size

    def _count(self, what: str) -> None:
        with self._lock:
            self._counts[what] += 1

    def _path(self, key: Key) -> str:
        return f"{self._files.root}/{file_name(key)}"


def _prepare(files: UrlFiles, *, is_known: bool) -> None:
    """Make a new local folder, and check that files can be written."""
    # A known folder that is missing is away: an empty one would end the outage with all values lost.
    if files.is_local and not is_known:
        with suppress(FileExistsError):
            make_folder(Path(files.root))
    files.probe(files.root)


class Reference:
    """Stands for a value in a pickled call; unpickling it reads the value."""

    def __init__(self, files: UrlFiles, path: str, key: Key) -> None:
        self._parts = (files, path, key)

    def __reduce__(self) -> tuple[Any, ...]:
        return _read_again, self._parts


def _read_again(files: UrlFiles, path: str, key: Key) -> Any:
    try:
        return _fetch(files, path)[0]
    except (FileNotFoundError, Damaged) as error:
        raise _lost(key, error) from None


def _fetch(files: UrlFiles, path: str) -> tuple[Any, int, Pages | None]:
    """Read a value by way of a file here: large arrays are mapped from it and take no memory twice."""
    with _local_copy(files, path) as copy:
        value, file, pages = read_value(copy)
        return value, file.st_size, pages


@contextmanager
def _local_copy(files: UrlFiles, path: str) -> Iterator[str]:
    """Download a file, and give the path of the copy."""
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


def _lost(key: Key, error: Exception) -> ObjectLost:
    return lost(key, f"is damaged: {error}" if isinstance(error, Damaged) else "is not in the store")
