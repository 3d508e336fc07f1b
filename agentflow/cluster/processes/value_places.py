"""Where a cluster on several machines keeps its values, and whether a URL leads there.

Each history has a folder of its own under `--objects`, so clusters can share a bucket. A marker in the folder identifies it under
any URL: machines may mount it at different paths, and it may be copied elsewhere.
"""

from __future__ import annotations

from typing import Final

from agentflow.cluster.work.shared_values import remote_values
from agentflow.core.control.identity import values_url
from agentflow.core.nodes.standing import Standing
from agentflow.errors import InvalidConfig
from agentflow.objects.remote_files import RemoteFiles

__all__ = ["MARKER", "checked_url", "mark_place", "open_place"]

MARKER: Final = "history"
"""The key of the marker."""


def checked_url(objects: str) -> str:
    """Return the full form of a URL for values; raise `InvalidConfig` if nothing can be written there."""
    store = remote_values(objects)
    store.close()
    return store.url


def open_place(url: str, standing: Standing) -> RemoteFiles:
    """Open the values of the history that a master's standing describes.

    Raises
    ------
    InvalidConfig
        If the history has values or workers, and they are elsewhere.
    """
    identity = standing.identity
    store = remote_values(url if identity is None else values_url(url, identity), waits=True)
    is_marked_somewhere = standing.objects or (standing.has_runs and identity is not None and identity.folder)
    if is_marked_somewhere and url not in standing.objects and MARKER not in store:
        store.close()
        known = " or ".join(standing.objects) or "the place to which its runs were submitted"
        raise InvalidConfig(
            f"{url} does not hold the values of this cluster, which are in {known}; give that as --objects (objects= of "
            "af.connect), or copy all its files to the new place first",
            field="objects",
        )
    return store


def mark_place(store: RemoteFiles, standing: Standing) -> None:
    """Mark a place as that of a history, before the first value is written there."""
    if standing.identity is not None and MARKER not in store:
        store.put(MARKER, standing.identity.id)
