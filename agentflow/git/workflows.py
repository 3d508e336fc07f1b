"""Loads the workflow that a file in a repository defines.

The file must set the variable `flow` to a `Workflow`, or to a function that returns one.
"""

from __future__ import annotations

import copy
import io
import zipfile
from collections.abc import Mapping
from typing import Any, Final

from agentflow.backends.checks import checked_timeout
from agentflow.core.origin import Origin
from agentflow.core.scheduling import Workflow
from agentflow.errors import InvalidConfig
from agentflow.git.addresses import checked_path, checked_ref, read_url
from agentflow.git.commits import Commit, read_commit
from agentflow.git.source_tree import tree_of

NAME: Final = "flow"

TIMEOUT_SECS: Final = 60.0

MAX_BYTES: Final = 256 << 20


def from_git(
    url: Any,
    *,
    path: Any,
    ref: Any = "main",
    arguments: Mapping[str, Any] | None = None,
    timeout: float | None = TIMEOUT_SECS,
    max_bytes: int = MAX_BYTES,
) -> Workflow:
    """Implement `Workflow.from_git`."""
    repository, ref, path = read_url(url), checked_ref(ref), checked_path(path)
    limit = checked_timeout(timeout)
    commit = read_commit(
        repository, ref, timeout_secs=float("inf") if limit is None else limit, max_bytes=max_bytes
    )
    return load(pack(commit, path), Origin(repository.url, ref, commit.hash, path), arguments or {})


def pack(commit: Commit, path: str) -> bytes:
    """Return a commit's files as a zip archive, which has identical bytes in every process."""
    if path not in commit.files:
        raise InvalidConfig(
            f"commit {commit.hash[:12]} has no file {path!r}; {_suggestions(path, list(commit.files))}",
            field="path",
        )
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, data in sorted(commit.files.items()):
            archive.writestr(zipfile.ZipInfo(name), data, zipfile.ZIP_DEFLATED)
    return buffer.getvalue()


def load(packed: bytes, origin: Origin, arguments: Mapping[str, Any]) -> Workflow:
    """Import a file from the result of `pack`, and return its workflow."""
    where = f"{origin.path} of commit {origin.commit[:12]}"
    tree = tree_of(origin.commit, origin.path.rpartition("/")[0], packed)
    found = getattr(tree.module(origin.path), NAME, None)
    if isinstance(found, Workflow):
        if arguments:
            raise InvalidConfig(
                f"{where} has a workflow in `{NAME}`, which takes no arguments; define a function {NAME}(...) that returns "
                "one",
                field="arguments",
            )
        # The module is cached, and the caller may modify the workflow.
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


def _suggestions(path: str, files: list[str]) -> str:
    """Describe the Python files that the user may have meant."""
    name = path.rpartition("/")[2]
    python = [each for each in files if each.endswith(".py")]
    some = [each for each in python if each.rpartition("/")[2] == name] or python
    return f"it has {', '.join(sorted(some)[:5])}" if some else "it has no Python file"
