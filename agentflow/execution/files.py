"""Files that tasks read and write, so that `reuse=` can tell whether they are as they were.

Law: a file is the same if its size and the time of its last change are. In doubt it is another one. A `File` keeps
naming the file that it found, whatever the working directory of its reader is.
"""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import Iterator
from typing import Any, NamedTuple, Self, TypeAlias

from agentflow.errors import InvalidConfig

__all__ = ["File", "Stamp", "files_in", "is_as_it_was", "stamp_of"]

Stamp: TypeAlias = tuple[int, int] | tuple[int, int, str] | None
"""The size of a file and when it was changed, in nanoseconds, and the folder of a relative `File`; None if it is not there."""


class _Origin(NamedTuple):
    """A relative path, and where it was looked up."""

    name: str
    folder: str
    host: str


class File(str):
    """The path of a file that is there. It is a string, so every function that takes a path takes it.

    As an argument it tells `submit(flow, reuse=run)` that the task reads the file: if that has changed since, the task
    runs again. As a result it says that the task has written the file: if that was changed or deleted since, the task
    runs again too.

    A relative path refers to the working directory in which it was made. A task or a reader of the result that has
    another one gets the absolute path.

    Raises
    ------
    InvalidConfig
        If there is no such file. Where a task is to write, give it a plain string.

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
        """Look the file up."""
        name = os.fspath(path)
        stamp = stamp_of(name)
        if stamp is None:
            raise InvalidConfig(
                f"there is no file {name!r} in {os.getcwd()}; the path of a file that a task is to write is a plain string "
                "until it is there",
                field="path",
                value=name,
            )
        origin = path._origin if isinstance(path, File) else None
        if origin is None and not os.path.isabs(name):
            origin = _Origin(name, os.getcwd(), socket.gethostname())
        return (
            cls._known(name, stamp)
            if origin is None
            else cls._found_from(origin, (*stamp[:2], origin.folder))
        )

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
    """Return the path by which this process finds the file now; a relative one stays relative if that is right."""
    with contextlib.suppress(FileNotFoundError):  # the working directory was deleted
        if os.getcwd() == origin.folder:
            return origin.name
    absolute = os.path.join(origin.folder, origin.name)
    # Another machine may have its own copy of the project, in another folder.
    return absolute if origin.host == socket.gethostname() or os.path.exists(absolute) else origin.name


def stamp_of(path: str) -> Stamp:
    """Look at a file as it is now."""
    origin = path._origin if isinstance(path, File) else None
    try:
        seen = os.stat(path if origin is None else _path_here(origin))
    except OSError:
        return None
    stamp = seen.st_size, seen.st_mtime_ns
    return stamp if origin is None else (*stamp, origin.folder)


def is_as_it_was(value: Any) -> bool:
    """Whether all files that a result names are still as its task left them."""
    return all(stamp_of(each) == each.stamp for each in files_in(value))


def files_in(value: Any, depth: int = 3) -> Iterator[File]:
    """Yield the files that a result names, also in lists, tuples, sets and dicts."""
    if type(value) is File:
        yield value
    elif depth and type(value) in (list, tuple, set, frozenset, dict):
        for each in value.values() if type(value) is dict else value:
            yield from files_in(each, depth - 1)
