"""Files under a URL that fsspec knows, on a service that may be unavailable for a while.

A local folder that is gone, or whose disk is unmounted, counts as an outage.

Law: an outage shorter than `OUTAGE_SECS_MAX` only delays a call; a longer one raises `StoreUnavailable`. Removing a file
never waits for an outage, because event loops do it. Every operation is idempotent, so it is safe to repeat.
"""

from __future__ import annotations

import errno
import functools
import logging
import os
import pickle
import random
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from pathlib import Path
from secrets import token_hex
from typing import Any, Final, TypeVar

from agentflow._util.forks import free_in_children, in_children
from agentflow._util.paths import url_of
from agentflow.errors import InvalidConfig, MissingExtra
from agentflow.objects.base import StoreUnavailable
from agentflow.objects.folder_writes import write_failed, write_file

__all__ = ["SHARED_MODE", "UrlFiles", "missing_folder", "open_url"]

_log = logging.getLogger("agentflow")

_T = TypeVar("_T")

OUTAGE_SECS_MAX: Final = 300.0
"""For how long one operation is retried. A try that is under way is not cut short."""

PAUSE_SECS_MIN: Final = 0.1
PAUSE_SECS_MAX: Final = 5.0

REMOVAL_SECS_MAX: Final = 1.0
"""How long a caller waits for a removal, which then continues in the background."""

SHARED_MODE: Final = 0o666
"""Machines may use a folder as different users, so its permissions and the umask decide who reads a file."""

_NETWORK_ERRORS: Final = frozenset(
    {
        *("ConnectionError", "HTTPClientError", "IncompleteReadError", "ResponseParserError"),  # botocore
        *("ClientConnectionError", "ClientPayloadError"),  # aiohttp
    }
)
"""Classes of clients' errors that are no `OSError`. They are named because these packages are optional."""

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
    """Open a URL with a new client, which uses the credentials that the environment has at this moment.

    Parameters
    ----------
    url : str
        The value of `objects=`.
    prepare : callable
        Makes the store's folder, or checks that files can be written.
    waits : bool
        Whether to wait for a service that does not answer. By default that is taken for a wrong address.

    Raises
    ------
    InvalidConfig, MissingExtra
        If the URL cannot be used, or fsspec is not installed.
    StoreUnavailable
        If it `waits`, and the service does not come back.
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
    """Return the local folder that a URL names, if it does not exist. Nothing is created."""
    files = open_url(url, lambda _: None)
    return Path(files.root) if files.is_local and not os.path.lexists(files.root or "/") else None


def _check_chain(url: str) -> None:
    """Refuse "::" inside a path: fsspec reads it as a chain of file systems, and would use another folder."""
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
    """Return the options of `FSSPEC_*` variables that were changed: fsspec reads them only when it is imported."""
    from fsspec.config import set_conf_env
    from fsspec.utils import get_protocol

    by_protocol: dict[str, dict[str, Any]] = {}
    set_conf_env(by_protocol, dict(os.environ.items() - _ENVIRONMENT_AT_IMPORT.items()))
    return by_protocol.get(get_protocol(url), {})


class UrlFiles:
    """The files under a URL; any thread may use them. Another process gets a client of its own by pickle.

    Parameters
    ----------
    fs : fsspec.AbstractFileSystem
        The client.
    url : str
        The URL, for messages.
    root : str
        The same place as a path of `fs`.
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
        """Whether a removal was slow, and others still wait behind it."""
        self._is_unavailable = False

    def __reduce__(self) -> tuple[Any, ...]:
        client = pickle.dumps((type(self.fs), self.fs.storage_args, self.fs.storage_options))
        return _reopen, (self._id, client, self.url, self.root)

    def probe(self, folder: str) -> None:
        """Write and remove a file, once, to check a place that has no folders.

        Making a folder there (S3, Google, Azure) would create the bucket, even if its name is misspelt.
        """
        path = f"{folder}/.probe-{self._id}"
        self.fs.pipe_file(path, b"")
        self.fs.rm_file(path)

    def write(self, path: str, data: bytes, *, is_durable: bool = False) -> None:
        """Write a file; an earlier removal of it that is still pending does not affect it.

        A local file is synced if it `is_durable`; a bucket answers only when the file is durable.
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

    def exists(self, path: str) -> bool:
        """Return whether there is such a file; one that is waiting for its removal does not count."""
        return self.info(path) is not None  # `fs.exists` may answer False for any error

    def info(self, path: str) -> dict[str, Any] | None:
        """Return a file's metadata, which changes when the file is replaced; None if it does not exist."""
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
        """Call an operation until the service answers; errors that waiting does not cure are raised at once.

        Raises
        ------
        StoreUnavailable
            If the service did not answer for `OUTAGE_SECS_MAX`, or these files were closed meanwhile.
        """
        began, pause_secs = time.monotonic(), PAUSE_SECS_MIN
        while True:
            try:
                result = operation(*args)
            except Exception as error:
                if not is_transient(error) and not (isinstance(error, OSError) and self._is_folder_away()):
                    raise
                waited_secs = time.monotonic() - began
                if waited_secs >= OUTAGE_SECS_MAX or self._closed.is_set():
                    raise self._unavailable(error, waited_secs) from error
                self._warn_once(error)
                if self._closed.wait(pause_secs * random.uniform(0.5, 1.0)):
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

    def _is_folder_away(self) -> bool:
        return self.is_local and not (os.path.ismount if self._is_mounted else os.path.isdir)(
            self.root or "/"
        )

    def _write_local(self, path: str, data: bytes, is_durable: bool) -> None:
        if self._is_mounted and self._is_folder_away():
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
    """Return whether an error of a file system may go away by waiting.

    An unknown `OSError` counts as transient: a wrong "yes" delays an error, but a wrong "no" loses finished work.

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
    """Make one client per process for each time that a URL was opened, so that a new cluster has new credentials."""
    kind, args, options = pickle.loads(client)
    return UrlFiles(kind(*args, **{**options, "skip_instance_cache": True}), url, root)


in_children(_reopen.cache_clear)
