"""Validates and expands the paths and URLs that users pass. Every such path goes through `path_of`."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any
from urllib.parse import quote

from agentflow.errors import InvalidConfig


def sqlite_url(path: Path) -> str:
    """Return the SQLAlchemy URL of a SQLite file, escaping `?` and `%` in its path.

    Examples
    --------
    >>> sqlite_url(Path("/data/locks.db")), sqlite_url(Path("/why?/a%20b/locks.db"))
    ('sqlite:////data/locks.db', 'sqlite:///file:/why%3F/a%2520b/locks.db?uri=true')
    """
    is_plain = "?" not in str(path) and "%" not in str(path)
    return f"sqlite:///{path}" if is_plain else f"sqlite:///file:{quote(str(path))}?uri=true"


def path_of(path: Any, field: str = "path") -> Path:
    """Return the path, with `~` replaced by the home directory.

    Parameters
    ----------
    path : str or PathLike
        `~` and `~name` at its beginning are home directories.
    field : str
        The argument's name, for the error.

    Raises
    ------
    InvalidConfig
        If it is not a path, or names the home directory of an unknown user.

    Examples
    --------
    >>> path_of("~/results") == Path.home() / "results"
    True
    """
    try:
        text = os.fspath(path)
    except TypeError:
        raise InvalidConfig(
            f"{field}={path!r} is not a path; pass text or a pathlib.Path", field=field
        ) from None
    if isinstance(text, bytes):
        text = os.fsdecode(text)
    if "\0" in text:
        raise InvalidConfig(f"{field}={path!r} contains a NUL character, which no path can have", field=field)
    try:
        return Path(text).expanduser()
    except RuntimeError as error:
        raise InvalidConfig(f"{field}={text!r}: {error}; write the full path", field=field) from None


def url_of(place: Any, field: str = "path") -> Any:
    """Return a path or URL with `~` replaced by the home directory.

    Anything else is returned unchanged, for the caller to check.

    Examples
    --------
    >>> url_of("s3://bucket/results")
    's3://bucket/results'
    >>> url_of("file://~/scratch") == f"file://{Path.home()}/scratch"
    True
    """
    if isinstance(place, os.PathLike):
        return str(path_of(place, field))
    if not isinstance(place, str):
        return place
    scheme, mark, rest = place.partition("://")
    if not mark:
        return str(path_of(place, field)) if place.startswith("~") else place
    at = rest.lstrip("/")
    return f"{scheme}://{path_of(at, field)}" if scheme in ("file", "local") and at.startswith("~") else place
