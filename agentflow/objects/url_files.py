"""File operations under an fsspec URL, retried while the service is unavailable.

An outage shorter than `OUTAGE_SECS_MAX` only delays a call; a longer one raises `StoreUnavailable`. A local
folder that is missing, or whose disk is unmounted, counts as an outage. Every operation is idempotent, so it
is safe to retry. Removing a file never waits for an outage to end, because it is called from event loops.
"""

from __future__ import annotations

import errno
import functools
import logging
import os
import pickle
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from pathlib import Path
from secrets import token_hex
from typing import Any, Final, TypeVar

from agentflow._util.system.forks import free_in_children, in_children
from agentflow._util.system.paths import url_of
from agentflow.errors import InvalidConfig, MissingExtra
from agentflow.introspection.global_generators import jitter
from agentflow.objects.base import StoreUnavailable
from agentflow.objects.folder_writes import write_failed, write_file

_log = logging.getLogger("agentflow")

_T = TypeVar("_T")

OUTAGE_SECS_MAX: Final = 300.0
"""How long one operation is retried. A request in progress is not interrupted."""

PAUSE_SECS_MIN: Final = 0.1
PAUSE_SECS_MAX: Final = 5.0

REMOVAL_SECS_MAX: Final = 1.0
"""How long a caller waits for a removal, which then continues in the background."""

SHARED_MODE: Final = 0o666
"""The mode of new files.

Machines may access a folder as different users, so its permissions and the umask control access.
"""

_NETWORK_ERRORS: Final = frozenset(
    {
        *("ConnectionError", "HTTPClientError", "IncompleteReadError", "ResponseParserError"),  # botocore
        *("ClientConnectionError", "ClientPayloadError"),  # aiohttp
    }
)
"""Network errors that do not derive from `OSError`. They are matched by name because the packages are optional."""

_DEFINITE_ERRORS: Final = (
    FileNotFoundError,
    FileExistsError,
    PermissionError,
    IsADirectoryError,
    NotADirectoryError,
)
_DEFINITE_ERRNOS: Final = frozenset(
    {
        *(errno.EINVAL, errno.EPERM, errno.EMSGSIZE, errno.ENOSYS, errno.ENAMETOOLONG),
        *(errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EROFS),
    }
)

_ENVIRONMENT_AT_IMPORT: Final = dict(os.environ)


def open_url(url: str, prepare: Callable[[UrlFiles], None], *, waits: bool = False) -> UrlFiles:
    """Open a URL with a new client, using the credentials that are currently in the environment.

    Parameters
    ----------
    url : str
        The value of `objects=`.
    prepare : callable
        Creates the store's folder, or checks that files can be written.
    waits : bool
        Whether to wait for a service that does not respond. By default the address is assumed to be wrong.

    Raises
    ------
    InvalidConfig, MissingExtra
        If the URL cannot be used, or fsspec is not installed.
    StoreUnavailable
        If `waits` is true and the service does not recover.
    """
    try:
        from fsspec.core import url_to_fs
    except ImportError as error:
        raise MissingExtra.of("fsspec", "files", f"objects={url!r}") from error
    full_url = url_of(url, "objects")
    _check_chain(full_url)
    try:
        # A cached client has old credentials, and a cached listing does not show what other machines write.
        options = {**_changed_options(full_url), "skip_instance_cache": True, "use_listings_cache": False}
        fs, root = url_to_fs(full_url, **options)
        files = UrlFiles(fs, full_url, root.rstrip("/"))
        if waits:
            files.retry(prepare, files)
        else:
            prepare(files)
    except StoreUnavailable:
        raise
    except Exception as error:  # a service's own errors, as for missing credentials, have no common class
        fact = str(error) or type(error).__name__
        raise InvalidConfig(f"objects={url!r} cannot be written to: {fact}", field="objects") from error
    return files


def missing_folder(url: str) -> Path | None:
    """Return the local folder that a URL refers to if it does not exist, otherwise None. Nothing is created."""
    files = open_url(url, lambda _: None)
    return Path(files.root) if files.is_local and not os.path.lexists(files.root or "/") else None


def _check_chain(url: str) -> None:
    """Reject "::" inside a path: fsspec would read it as a chain of file systems and use a different folder."""
    first, *rest = url.split("::")
    protocol, mark, _ = first.partition("://")
    is_local = protocol in ("file", "local") if mark else os.path.basename(first) != first
    if rest and (is_local or (mark and "://" not in rest[-1] and not os.path.isabs(rest[-1]))):
        raise InvalidConfig(
            f"objects={url!r} has '::' in its path, which fsspec reads as a chain of file systems; name a folder "
            "without it, or a symbolic link to this one",
            field="objects",
        )


def _changed_options(url: str) -> dict[str, Any]:
    """Return the options from `FSSPEC_*` variables that have changed, since fsspec reads them only on import."""
    from fsspec.config import set_conf_env
    from fsspec.utils import get_protocol

    by_protocol: dict[str, dict[str, Any]] = {}
    set_conf_env(by_protocol, dict(os.environ.items() - _ENVIRONMENT_AT_IMPORT.items()))
    return by_protocol.get(get_protocol(url), {})


class UrlFiles:
    """The files under a URL. It is thread-safe, and creates a new client when unpickled in another process.

    Parameters
    ----------
    fs : fsspec.AbstractFileSystem
        The client.
    url : str
        The URL, for messages.
    root : str
        The same location as a path in `fs`.
    """

    def __init__(self, fs: Any, url: str, root: str) -> None:
        self.fs = fs
        self.url = url
        self.root = root
        protocols = {fs.protocol} if isinstance(fs.protocol, str) else set(fs.protocol)
        self.is_local = "file" in protocols
        self.is_in_memory = "memory" in protocols
        self._is_mounted = self.is_local and os.path.ismount(root)
        """Whether the folder is a mount point, which stays as an empty folder when its disk is unmounted."""
        self._id = token_hex(8)
        self._closed = threading.Event()
        self._lock = free_in_children(threading.Lock())
        self._removals: dict[str, Future[bool]] = {}
        """Paths to remove, oldest first."""
        self._is_removing = False
        self._is_behind = False
        """Whether a removal was slow and others are still queued behind it."""
        self._is_unavailable = False

    def __reduce__(self) -> tuple[Any, ...]:
        client = pickle.dumps((type(self.fs), self.fs.storage_args, self.fs.storage_options))
        return _reopen, (self._id, client, self.url, self.root)

    def probe(self, folder: str) -> None:
        """Check that a location is writable by creating and removing a file, without retries.

        On S3, Google Cloud and Azure, creating a folder instead would create the bucket, even if its name is
        misspelled.
        """
        path = f"{folder}/.probe-{self._id}"
        self.fs.pipe_file(path, b"")
        self.fs.rm_file(path)

    def write(self, path: str, data: bytes, *, is_durable: bool = False) -> None:
        """Write a file, cancelling or awaiting any pending removal of it.

        A local file is synced if `is_durable` is true. A bucket acknowledges a write only once it is durable.
        """
        if self.is_local:
            try:
                self.retry(self._write_local, path, data, is_durable)
            except OSError as error:
                raise write_failed(self.root, error) from error
            return
        removal = self._removals.get(path)
        if removal is not None and not removal.cancel():
            wait([removal])
        self.retry(self.fs.pipe_file, path, data)

    def info(self, path: str) -> dict[str, Any] | None:
        """Return a file's metadata, which changes when the file is replaced; None if it is missing or being removed."""
        removal = self._removals.get(path)
        if removal is not None and not removal.done():
            return None
        try:
            return dict(self.retry(self.fs.info, path))
        except FileNotFoundError:
            return None

    def remove(self, path: str) -> bool:
        """Remove a file, in the background if the service is slow; return False if it is known not to exist."""
        if self.is_local or self.is_in_memory:
            return self._remove_now(path)
        with self._lock:
            removal = self._removals.get(path)
            if removal is None or removal.done():
                removal = self._removals[path] = Future()
            if not self._is_removing:
                threading.Thread(target=self._remove_pending, name="agentflow-remove", daemon=True).start()
                self._is_removing = True
        if not wait([removal], 0.0 if self._is_behind else REMOVAL_SECS_MAX).done:
            with self._lock:
                self._is_behind = self._is_removing
            return True
        return removal.cancelled() or removal.result()

    def retry(self, operation: Callable[..., _T], *args: Any) -> _T:
        """Call an operation, and retry it after transient errors. Other errors are raised immediately.

        Raises
        ------
        StoreUnavailable
            If the service did not respond for `OUTAGE_SECS_MAX`, or `close` was called in the meantime.
        """
        began, pause_secs = time.monotonic(), PAUSE_SECS_MIN
        while True:
            try:
                result = operation(*args)
            except Exception as error:
                if not is_transient(error) and not (isinstance(error, OSError) and self._is_folder_missing()):
                    raise
                waited_secs = time.monotonic() - began
                if waited_secs >= OUTAGE_SECS_MAX or self._closed.is_set():
                    raise self._unavailable(error, waited_secs) from error
                self._warn_once(error)
                if self._closed.wait(pause_secs * jitter(0.5, 1.0)):
                    raise self._unavailable(error, waited_secs) from error
                pause_secs = min(2 * pause_secs, PAUSE_SECS_MAX)
            else:
                self._is_unavailable = False
                return result

    def close(self) -> None:
        """Stop waiting for the service, and drop pending removals. Later operations are tried once."""
        self._closed.set()
        with self._lock:
            for removal in self._removals.values():
                removal.cancel()

    def _is_folder_missing(self) -> bool:
        return self.is_local and not (os.path.ismount if self._is_mounted else os.path.isdir)(
            self.root or "/"
        )

    def _write_local(self, path: str, data: bytes, is_durable: bool) -> None:
        if self._is_mounted and self._is_folder_missing():
            raise FileNotFoundError(errno.ENOENT, "its disk is not mounted", self.root)
        write_file(path, [data], is_durable=is_durable, mode=SHARED_MODE)

    def _remove_now(self, path: str) -> bool:
        try:
            self.fs.rm_file(path)
        except FileNotFoundError:
            return False
        return True

    def _remove_pending(self) -> None:
        while True:
            with self._lock:
                if not self._removals:
                    self._is_removing = self._is_behind = False
                    return
                path, removal = next(iter(self._removals.items()))
            if removal.set_running_or_notify_cancel():
                try:
                    removal.set_result(self.retry(self._remove_now, path))
                except Exception as error:
                    if not self._closed.is_set():
                        _log.warning("%s could not be removed and stays in the store: %s", path, error)
                    removal.set_result(False)
            with self._lock:
                if self._removals[path] is removal:
                    del self._removals[path]

    def _warn_once(self, error: Exception) -> None:
        with self._lock:
            was_unavailable, self._is_unavailable = self._is_unavailable, True
        if not was_unavailable:
            fact = "the store %s is unavailable (%s: %s); reads and writes are retried for up to %g s"
            _log.warning(fact, self.url, type(error).__name__, error, OUTAGE_SECS_MAX)

    def _unavailable(self, error: Exception, waited_secs: float) -> StoreUnavailable:
        reason = f"{type(error).__name__}: {error}"
        return StoreUnavailable(
            f"the store {self.url} was unavailable for {waited_secs:.0f} s ({reason}); when it is back, repeat the "
            "call, or use run.retry() for tasks that failed; these may have run already",
            path=self.url,
            reason=reason,
        )


def is_transient(error: Exception) -> bool:
    """Return whether retrying may resolve a file system error.

    An unknown `OSError` counts as transient: a needless retry only delays the error, but giving up loses
    finished work.

    Examples
    --------
    >>> is_transient(ConnectionResetError()), is_transient(PermissionError()), is_transient(TypeError())
    (True, False, False)
    """
    if isinstance(error, OSError):
        return not isinstance(error, _DEFINITE_ERRORS) and error.errno not in _DEFINITE_ERRNOS
    return any(kind.__name__ in _NETWORK_ERRORS for kind in type(error).__mro__)


@functools.lru_cache(maxsize=8)
def _reopen(opening_id: str, client: bytes, url: str, root: str) -> UrlFiles:
    """Return this process's client for one opening of a URL.

    A new cluster gets a new client, with current credentials.
    """
    kind, args, options = pickle.loads(client)
    return UrlFiles(kind(*args, **{**options, "skip_instance_cache": True}), url, root)


in_children(_reopen.cache_clear)
