"""The source of a workflow that was loaded from a git repository."""

from __future__ import annotations

import msgspec


class Origin(msgspec.Struct, frozen=True, array_like=True):
    """A file at a commit.

    Attributes
    ----------
    url : str
        The repository's URL, without credentials.
    ref : str
        The branch, tag or commit that was requested.
    commit : str
        The hash that `ref` resolved to.
    path : str
        The file's path, relative to the repository's root.

    Examples
    --------
    >>> print(Origin("https://git.lab/data/flows", "main", "b8a00e7" + 33 * "0", "flows/etl.py"))
    https://git.lab/data/flows at b8a00e700000 (main): flows/etl.py
    """

    url: str
    ref: str
    commit: str
    path: str

    def __str__(self) -> str:
        ref = "" if self.commit.startswith(self.ref) else f" ({self.ref})"
        return f"{self.url} at {self.commit[:12]}{ref}: {self.path}"
