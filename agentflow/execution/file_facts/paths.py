"""Finds the paths among arguments, and tells which lead to the user's data."""

from __future__ import annotations

import itertools
import os
import re
from collections.abc import Iterable, Iterator, Set
from pathlib import PurePath
from typing import Any, Final
from urllib.parse import unquote

from agentflow.errors.user_code import installation_folders

_MAX_PATH: Final = 4096
"""A longer text is not taken for a path."""

_NOT_DATA: Final = ("/dev/", "/proc/", "/sys/", "\\\\.\\")
_FILE_NAME: Final = re.compile(r"[^\n]{1,500}\.[A-Za-z]\w{0,9}")
_FILE_URL: Final = re.compile(r"file:(?://(?:localhost)?)?(?:/(?=\w:))?([^?]*)")
_PATH_TYPES: Final = (PurePath, str, bytes, os.PathLike)
"""The first is there because it is quicker to test than the last."""


def local_path(source: Any) -> str:
    """Return the path in a reader's argument, or "" if that is a buffer, a descriptor or remote.

    Examples
    --------
    >>> [local_path(source) for source in ("a.csv", "file:a%20b.db?mode=ro", "s3://bucket/a.csv", 3)]
    ['a.csv', 'a b.db', '', '']
    """
    path: str = source
    if type(source) is not str:
        if not isinstance(source, _PATH_TYPES) or len(source := os.fspath(source)) > _MAX_PATH:
            return ""
        path = source if type(source) is str else str(os.fsdecode(source))
    if len(path) > _MAX_PATH or "\0" in path:
        return ""
    if ":" in path:
        if url := _FILE_URL.match(path):
            return unquote(url[1])
        if "://" in path:
            return ""
    return os.path.expanduser(path) if "~" in path else path


def file_names(values: Iterable[Any], depth: int = 2) -> Iterator[str]:
    """Yield the names of files among some values and in small containers.

    Examples
    --------
    >>> list(file_names([1.5, "1.5", "Yes.", {"source": ["a.nc"]}]))
    ['a.nc']
    """
    return map(str, filter(is_file_name, leaves(values, depth)))


def is_file_name(value: Any) -> bool:
    """Return whether a value is a path, or a string that ends like a file's name."""
    kind = type(value)
    return _FILE_NAME.fullmatch(value) is not None if kind is str else issubclass(kind, PurePath)


def may_hold_path(values: Iterable[Any]) -> bool:
    """Return False, quickly, if none of some `leaves` can be a path."""
    for value in values:
        if type(value) is str:
            if "." in value or "/" in value:
                return True
        elif isinstance(value, (str, PurePath)):
            return True
    return False


def leaves(values: Iterable[Any], depth: int = 2) -> list[Any]:
    """Return some values, with lists, tuples and dicts replaced by their first items."""
    found = []
    for item in values:
        if (kind := type(item)) not in (list, tuple, dict):
            found.append(item)
        elif depth:
            found += leaves(itertools.islice(item.values() if kind is dict else item, 10**depth), depth - 1)
    return found


def is_data(path: str) -> bool:
    """Return False if a normalized path belongs to the system or to an installed package."""
    is_system = path.startswith(_NOT_DATA) and not path.startswith("/dev/shm/")
    return not (is_system or (path + os.sep).startswith(installation_folders()))


def is_within(path: str, places: Set[str]) -> bool:
    """Return whether a path or one of its parents is among some others."""
    while places and path not in places:
        path, name = os.path.split(path)
        if not name:
            return False
    return bool(places)
