"""Where a cluster on several machines keeps its values, and whether a URL leads there.

Each history has a folder of its own under `--objects`, so clusters can share a bucket. A marker in the folder identifies it under
any URL: machines may mount it at different paths, and it may be copied elsewhere.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from agentflow._util.paths import url_of
from agentflow._util.portable_files import make_folder
from agentflow.core.control.identity import values_url
from agentflow.core.nodes.standing import Standing
from agentflow.errors import InvalidConfig
from agentflow.execution.shared_values import remote_values
from agentflow.objects.folder_writes import write_failed
from agentflow.objects.remote_files import RemoteFiles
from agentflow.objects.url_files import missing_folder

__all__ = ["MARKER", "checked_url", "mark_place", "open_place"]

MARKER: Final = "history"
"""The key of the marker."""


def checked_url(objects: str) -> str:
    """Return the full form of a URL for values; raise `InvalidConfig` if nothing can be written there.

    A local folder that is missing is not created: only the masters know whether it is new or away.
    """
    if (folder := missing_folder(objects)) is None:
        store = remote_values(objects)
        store.close()
        return store.url
    parent = next(each for each in folder.parents if os.path.lexists(each))
    if not parent.is_dir() or not os.access(parent, os.W_OK | os.X_OK):
        raise InvalidConfig(
            f"objects={objects!r} cannot be written to: it does not exist, and no folder can be made in {parent}",
            field="objects",
        )
    return str(url_of(objects, "objects"))


def open_place(url: str, standing: Standing, *, waits_for_folder: bool = True) -> RemoteFiles:
    """Open the values of the history that a master's standing describes; make their folder if it has none yet.

    Raises
    ------
    InvalidConfig
        If the history has values or workers, and they are elsewhere; or if its folder is away and not waited for.
    """
    identity = standing.identity
    place = url if identity is None else values_url(url, identity)
    is_marked_somewhere = standing.objects or (standing.has_runs and identity is not None and identity.folder)
    if (folder := missing_folder(place)) is not None:
        if not is_marked_somewhere:
            _make_folder(url, folder)
        elif url not in standing.objects:
            raise _elsewhere(url, standing)
        elif not waits_for_folder:
            raise InvalidConfig(
                f"the folder of this cluster's values, {folder}, is missing; mount its disk or put it back. If the "
                "values are lost for good, create the folder: runs that need them then fail with ObjectLost",
                field="objects",
            )
    store = remote_values(place, waits=True)
    if is_marked_somewhere and url not in standing.objects and MARKER not in store:
        store.close()
        raise _elsewhere(url, standing)
    return store


def _make_folder(url: str, folder: Path) -> None:
    """Make a history's folder with the permissions of the place, which a group of users may share."""
    remote_values(url).close()
    try:
        make_folder(folder, folder.parent.stat().st_mode & 0o777)
    except OSError as error:
        raise write_failed(str(folder), error) from error


def _elsewhere(url: str, standing: Standing) -> InvalidConfig:
    known = " or ".join(standing.objects) or "the place to which its runs were submitted or restored"
    return InvalidConfig(
        f"{url} does not hold the values of this cluster, which are in {known}; give that as --objects (objects= of "
        "af.connect), or copy all its files to the new place first",
        field="objects",
    )


def mark_place(store: RemoteFiles, standing: Standing) -> None:
    """Mark a place as that of a history, before the first value is written there."""
    if standing.identity is not None and MARKER not in store:
        store.put(MARKER, standing.identity.id)
