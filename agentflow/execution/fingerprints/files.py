"""`File`, a path whose fingerprint includes the state of the file.

It keeps referring to the same file, whatever its reader's working directory is.

Keys and stored pickles refer by name to this module, to `File` and its members, to `_Origin` and to `_path_here`.
"""

from __future__ import annotations

import contextlib
import os
import socket
from typing import Any, NamedTuple, Self, TypeAlias

from agentflow.errors import InvalidConfig

Stamp: TypeAlias = tuple[int, int] | tuple[int, int, str] | None
"""A file's size and modification time in nanoseconds, plus the base folder for a relative `File`; None if it
is missing.
"""


class _Origin(NamedTuple):
    """A relative path, with the working directory and host where it was resolved."""

    name: str
    folder: str
    host: str


class File(str):
    """The path of an existing file, which the cache and `reuse=` check for changes.

    It is a `str`, so it works wherever a path does. The cache and `reuse=` see most files without it; a warning
    asks for it where they know that they cannot.

    As an argument, it declares that the task reads the file: the task runs again if
    the file has changed. As a result, it declares that the task wrote the file: the task runs again if the
    file was changed or deleted. The cache compares contents, also those of a folder; `reuse=` compares the size and
    modification time.

    A relative path refers to the working directory in which the `File` was created. A task or reader with a
    different working directory gets the absolute path.

    Raises
    ------
    InvalidConfig
        If the file does not exist. Pass the path of a file that a task will create as a plain string.

    Examples
    --------
    >>> source = File(__file__)
    >>> source.endswith(".py"), os.path.exists(source)
    (True, True)
    >>> File("no/such/file")
    Traceback (most recent call last):
    ...
    agentflow.errors.InvalidConfig: there is no file 'no/such/file' in ...; ...
    """

    stamp: Stamp
    _origin: _Origin | None = None

    def __new__(cls, path: str | os.PathLike[str]) -> Self:
        """Check that the file exists, and record its stamp."""
        name = os.fspath(path)
        stamp = stamp_of(name)
        if stamp is None:
            raise InvalidConfig(
                f"there is no file {name!r} in {os.getcwd()}; pass the path of a file that a task will create as a "
                "plain string",
                field="path",
                value=name,
            )
        origin = path._origin if isinstance(path, File) else None
        if origin is None and not os.path.isabs(name):
            origin = _Origin(name, os.getcwd(), socket.gethostname())
        if origin is None:
            return cls._known(name, stamp)
        return cls._found_from(origin, (*stamp[:2], origin.folder))

    @classmethod
    def _known(cls, name: str, stamp: Stamp) -> Self:
        made = str.__new__(cls, name)
        made.stamp = stamp
        return made

    @classmethod
    def _found_from(cls, origin: _Origin, stamp: Stamp) -> Self:
        made = cls._known(_path_here(origin), stamp)
        made._origin = origin
        return made

    def __reduce__(self) -> tuple[Any, ...]:
        # Each task and each reader of a result gets a copy, so this is where the working directory is compared.
        if self._origin is None:
            return self._known, (str(self), self.stamp)
        return self._found_from, (self._origin, self.stamp)

    def __repr__(self) -> str:
        return f"File({str(self)!r})"


def _path_here(origin: _Origin) -> str:
    """Return the file's path for this process. It stays relative if the working directory is the original one."""
    with contextlib.suppress(FileNotFoundError):  # the working directory was deleted
        if os.getcwd() == origin.folder:
            return origin.name
    absolute = os.path.join(origin.folder, origin.name)
    # Another machine may have its own copy of the project, in another folder.
    return absolute if origin.host == socket.gethostname() or os.path.exists(absolute) else origin.name


def path_now(path: str) -> str:
    """Return a path that leads to the file from the current working directory."""
    origin = path._origin if isinstance(path, File) else None
    return path if origin is None else _path_here(origin)


def stamp_of(path: str) -> Stamp:
    """Return a file's current stamp."""
    origin = path._origin if isinstance(path, File) else None
    try:
        status = os.stat(path_now(path))
    except OSError:
        return None
    stamp = status.st_size, status.st_mtime_ns
    return stamp if origin is None else (*stamp, origin.folder)
