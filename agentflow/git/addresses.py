"""Validates repository URLs, refs and paths.

git cannot interpret an accepted value as an option or a command, and an accepted path stays inside its
repository.
"""

from __future__ import annotations

import base64
import os
import re
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

from agentflow._util.system.paths import path_of
from agentflow.errors import InvalidConfig

PROTOCOLS = ("https", "http", "ssh", "git", "file")

_UNREADABLE = re.compile(r"[\x00-\x1f\x7f]|^ *$|^[^/]*://([^/]* |.* $)")
"""Matches control characters, blank text, and a space in a URL's host or at its end. Paths may have spaces."""

_NOT_IN_REFS = re.compile(r"[\x00-\x20\x7f~^:?*\[\\]|\.\.|@\{|^[-+/]|//|[/.]$")
"""Matches what `git check-ref-format` rejects, and the prefixes of an option and of a forced refspec."""

_BY_SSH = re.compile(r"[^/: ]+:(?!//|:)")
"""Matches the scp-like form `git@host:data/flows`."""


class Repository(NamedTuple):
    """The location of a repository.

    Attributes
    ----------
    url : str
        The URL without a password, so that it can be shown and stored.
    login : str
        The value of the `Authorization` header; empty if none is needed.
    """

    url: str
    login: str = ""


def read_url(url: Any) -> Repository:
    """Validate a repository's URL or folder. The user and password of an HTTP URL are moved to `login`.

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
        url = str(path_of(url, "url").absolute())  # git would read a relative path with a colon as a host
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
    """Return the `Authorization` header for a user and password. Forges accept a token as the password."""
    return f"Basic {base64.b64encode(f'{user}:{password}'.encode()).decode()}"


def checked_ref(ref: Any) -> str:
    """Validate the name of a branch or tag, or a commit's hash.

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
    """Validate and normalize the path of a Python file, relative to its repository's root.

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
