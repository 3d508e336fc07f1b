"""Makes the workflow that a file of a repository describes.

A file gives its workflow in the variable `flow`: a `Workflow`, or a function that returns one.
"""

from __future__ import annotations

import copy
import io
import zipfile
from collections.abc import Mapping
from typing import Any, Final

from agentflow.core.origin import Origin
from agentflow.core.scheduling import Workflow
from agentflow.deploy.checks import checked_timeout
from agentflow.errors import InvalidConfig
from agentflow.git.addresses import Repository, checked_path, checked_ref, read_url
from agentflow.git.commits import Commit, read_commit
from agentflow.git.source_tree import SourceTree, tree_of

__all__ = ["NAME", "TIMEOUT_SECS", "from_git", "load", "plant"]

NAME: Final = "flow"

TIMEOUT_SECS: Final = 60.0

MOST_BYTES: Final = 256 << 20


def from_git(
    url: Any,
    *,
    path: Any,
    ref: Any = "main",
    arguments: Mapping[str, Any] | None = None,
    timeout: float | None = TIMEOUT_SECS,
    max_bytes: int = MOST_BYTES,
) -> Workflow:
    """Do what `Workflow.from_git` says."""
    repository, ref, path = read_url(url), checked_ref(ref), checked_path(path)
    limit = checked_timeout(timeout)
    commit = read_commit(
        repository, ref, timeout_secs=float("inf") if limit is None else limit, max_bytes=max_bytes
    )
    return load(plant(commit, path), origin_of(repository, ref, commit, path), arguments or {})


def origin_of(repository: Repository, ref: str, commit: Commit, path: str) -> Origin:
    """Say where a file comes from."""
    return Origin(repository.url, ref, commit.hash, path)


def plant(commit: Commit, path: str) -> SourceTree:
    """Make the tree in which a program at this path is imported."""
    return tree_of(commit.hash, path.rpartition("/")[0], pack(commit, path))


def pack(commit: Commit, path: str) -> bytes:
    """Give the files that go with a workflow; a commit is the same bytes in every process."""
    if path not in commit.files:
        raise InvalidConfig(
            f"commit {commit.hash[:12]} has no file {path!r}; {_near(path, list(commit.files))}", field="path"
        )
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, data in sorted(commit.files.items()):
            archive.writestr(zipfile.ZipInfo(name), data, zipfile.ZIP_DEFLATED)
    return buffer.getvalue()


def load(tree: SourceTree, origin: Origin, arguments: Mapping[str, Any]) -> Workflow:
    """Import a file and take its workflow."""
    where = f"{origin.path} of commit {origin.commit[:12]}"
    found = getattr(tree.module(origin.path), NAME, None)
    if isinstance(found, Workflow):
        if arguments:
            raise InvalidConfig(
                f"{where} has a workflow in `{NAME}`, which takes no arguments; define a function {NAME}(...) that returns "
                "one",
                field="arguments",
            )
        # The module is imported once, and whoever asks may change the workflow.
        flow = copy.deepcopy(found)
    elif callable(found):
        flow = found(**arguments)
    else:
        flow = None
    if not isinstance(flow, Workflow):
        fact = f"returned {flow!r}" if callable(found) else f"is {found!r}"
        raise InvalidConfig(
            f"{where} has no workflow: `{NAME}` {fact}; it must be a Workflow, or a function that returns one",
            field="path",
        )
    flow.origin = origin
    return flow


def _near(path: str, files: list[str]) -> str:
    """Name the Python files that may be meant."""
    name = path.rpartition("/")[2]
    python = [each for each in files if each.endswith(".py")]
    some = [each for each in python if each.rpartition("/")[2] == name] or python
    return f"it has {', '.join(sorted(some)[:5])}" if some else "it has no Python file"
