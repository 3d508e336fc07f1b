"""Which repositories, refs and paths are asked for at all.

Law: what passes here cannot be taken for an option or a command by git, and a path stays inside its repository.
"""

from __future__ import annotations

import base64
import os
import re
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

from agentflow._util.paths import path_of
from agentflow.errors import InvalidConfig

__all__ = ["Repository", "checked_path", "checked_ref", "read_url"]

PROTOCOLS = ("https", "http", "ssh", "git", "file")

_UNREADABLE = re.compile(r"[\x00-\x1f\x7f]|^ *$|^[^/]*://([^/]* |.* $)")
"""Control characters, nothing but spaces, and a space in a URL's host or at its end; a path may have spaces."""

_NOT_IN_REFS = re.compile(r"[\x00-\x20\x7f~^:?*\[\\]|\.\.|@\{|^[-+/]|//|[/.]$")
"""What `git check-ref-format` refuses, and what begins an option or a forced refspec."""

_BY_SSH = re.compile(r"[^/: ]+:(?!//|:)")
"""`git@host:data/flows`, which has no `://`."""


class Repository(NamedTuple):
    """Where a repository is.

    Attributes
    ----------
    url : str
        Without a user's password; it may be shown and stored.
    login : str
        The value of a header `Authorization` for it; empty if none is needed.
    """

    url: str
    login: str = ""


def read_url(url: Any) -> Repository:
    """Check the URL or folder of a repository; user and password of a web address are taken out of it.

    Examples
    --------
    >>> read_url("https://me:token@git.lab/data/flows.git").url
    'https://git.lab/data/flows.git'
    >>> read_url("git@git.lab:data/flows.git").url
    'git@git.lab:data/flows.git'
    >>> read_url("--upload-pack=touch")
    Traceback (most recent call last):
    ...
    agentflow.errors.InvalidConfig: '--upload-pack=touch' is not the URL or folder of a repository
    """
    if isinstance(url, os.PathLike):
        url = str(path_of(url, "url").absolute())  # a relative one with a colon would name a host
    if not isinstance(url, str) or not url or url.startswith("-") or _UNREADABLE.search(url):
        raise InvalidConfig(f"{url!r} is not the URL or folder of a repository", field="url")
    scheme, mark, _ = url.partition("://")
    if not mark:
        if "::" in url.partition("/")[0]:
            raise InvalidConfig(
                f"{url!r} names a program of git's; give a URL with {', '.join(PROTOCOLS)}, or a folder",
                field="url",
            )
        return Repository(url if _BY_SSH.match(url) else str(path_of(url, "url").absolute()))
    if scheme not in PROTOCOLS:
        raise InvalidConfig(
            f"{url!r} begins with {scheme}://; repositories are read by {', '.join(PROTOCOLS)}", field="url"
        )
    if scheme not in ("http", "https"):
        return Repository(url)
    try:
        parts = urlsplit(url)
        user, password = unquote(parts.username or ""), unquote(parts.password or "")
    except ValueError as error:
        raise InvalidConfig(f"the repository's URL cannot be read: {error}", field="url") from None
    clean = parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl().replace(" ", "%20")
    return Repository(clean, basic(user, password) if user or password else "")


def basic(user: str, password: str) -> str:
    """Give the header's value for a user and password; forges take a token as the password."""
    return f"Basic {base64.b64encode(f'{user}:{password}'.encode()).decode()}"


def checked_ref(ref: Any) -> str:
    """Check the name of a branch or tag, or a commit's hash.

    Examples
    --------
    >>> checked_ref("feature/load")
    'feature/load'
    >>> checked_ref("main:refs/heads/other")
    Traceback (most recent call last):
    ...
    agentflow.errors.InvalidConfig: ref='main:refs/heads/other' is not a branch, a tag or the whole hash of a commit
    """
    if not isinstance(ref, str) or not ref or _NOT_IN_REFS.search(ref):
        raise InvalidConfig(f"ref={ref!r} is not a branch, a tag or the whole hash of a commit", field="ref")
    return ref


def checked_path(path: Any) -> str:
    """Check the path of a Python file, from the root of its repository.

    Examples
    --------
    >>> checked_path("./flows/etl.py")
    'flows/etl.py'
    >>> checked_path("../etl.py")
    Traceback (most recent call last):
    ...
    agentflow.errors.InvalidConfig: path='../etl.py' must be a Python file's path from the repository's root, such as
    "flows/etl.py"
    """
    parts = path.split("/") if isinstance(path, str) else []
    kept = [part for part in parts if part != "."]
    if not kept or not kept[-1].endswith(".py") or not all(kept) or ".." in kept or "\0" in path:
        raise InvalidConfig(
            f"path={path!r} must be a Python file's path from the repository's root, such as \"flows/etl.py\"",
            field="path",
        )
    return "/".join(kept)
