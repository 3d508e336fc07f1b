"""Reads the files of one commit into memory.

Law: nothing of the repository runs here and nothing of it stays on disk. Files are read from git's objects as they were
committed: no filter, no hook, no submodule, no work tree, and a symbolic link leads nowhere.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from agentflow.errors import InvalidConfig, Refused
from agentflow.git.addresses import Repository
from agentflow.git.program import Git, GitFailed

__all__ = ["Commit", "read_commit", "read_heads"]

SMALL_FILE: Final = 256 << 10
"""Files up to this many bytes are read, whatever they are; larger ones only if they are Python's."""

MOST_SOURCE: Final = 32 << 20
"""How many bytes of files a workflow may bring: they go with it to each worker."""

FILES: Final = (b"100644", b"100755")


class Commit(NamedTuple):
    """A commit: its hash, and its files by their paths."""

    hash: str
    files: dict[str, bytes]


def read_commit(repository: Repository, ref: str, *, timeout_secs: float, max_bytes: int) -> Commit:
    """Fetch the commit that a branch, a tag or a hash names, and nothing before it.

    Parameters
    ----------
    repository : Repository
        Where from.
    ref : str
        Which one, checked.
    timeout_secs, max_bytes : float, int
        Limits of all that git does for it.
    """
    with Git(repository, timeout_secs=timeout_secs, max_bytes=max_bytes) as git:
        try:
            git.fetch(ref)
        except GitFailed as error:
            if "remote ref" in error.said or "not our ref" in error.said:
                raise InvalidConfig(
                    f"{repository.url} has no {ref!r}; name a branch, a tag or the whole hash of a commit",
                    field="ref",
                ) from None
            raise
        name = git.run("rev-parse", "--verify", "--quiet", "FETCH_HEAD^{commit}").decode().strip()
        return Commit(name, _files_of(git, name))


def read_heads(repository: Repository, *, timeout_secs: float) -> dict[str, str]:
    """Ask a repository for its branches, each with the hash of its newest commit."""
    with Git(repository, timeout_secs=timeout_secs, max_bytes=1 << 20) as git:
        lines = git.run("ls-remote", "--heads", "--", repository.url).decode(errors="replace").splitlines()
    pairs = (line.partition("\t") for line in lines)
    return {ref.removeprefix("refs/heads/"): commit for commit, _, ref in pairs}


def _files_of(git: Git, commit: str) -> dict[str, bytes]:
    names: dict[str, str] = {}
    total = 0
    for line in git.run("ls-tree", "-r", "-z", "--long", "--full-tree", commit).split(b"\0"):
        about, _, name = line.partition(b"\t")
        if not about.startswith(FILES):
            continue
        _, _, blob, size = about.split()
        path = name.decode(errors="replace")
        if path.encode() != name:  # no text names it, and a zip archive cannot hold it
            continue
        if int(size) <= SMALL_FILE or path.endswith(".py"):
            names[path] = blob.decode()
            total += int(size)
    if total > MOST_SOURCE:
        raise Refused(
            f"the Python files and small files of {commit[:12]} are {total >> 20} MB together, and {MOST_SOURCE >> 20} MB "
            "can go with a workflow; keep it in a repository of its own"
        )
    blobs = _blobs_of(git, list(dict.fromkeys(names.values())))
    return {path: blobs[blob] for path, blob in names.items()}


def _blobs_of(git: Git, names: list[str]) -> dict[str, bytes]:
    """Read objects, as `git cat-file --batch` writes them: a line with the size, the content, a line's end."""
    data = git.run("cat-file", "--batch", given="\n".join([*names, ""]).encode())
    found: dict[str, bytes] = {}
    at = 0
    for name in names:
        head = _HEAD.match(data, at)
        assert head is not None, "an object that a commit names is there"
        begin = head.end()
        at = begin + int(head[1])
        found[name] = data[begin:at]
        at += 1
    return found


_HEAD = re.compile(rb"[0-9a-f]+ blob (\d+)\n")
