"""Identifies agents, clients of the key-value store and the objects of engines for the layers below theirs."""

from __future__ import annotations

import sys
import weakref
from typing import Final

USES_HANDLE: Final = "it uses an agent or the key-value store"
"""The reason why such a call is neither cached nor reused."""

USES_CLUSTER: Final = (
    "it uses a cluster, and the cache cannot follow the tasks that it submits; decorate their functions with "
    "@cache.memoize and call them directly, or return a workflow"
)
"""Likewise. Leaving the cluster out of the key would give a stale result."""


class LiveHandle:
    """An object whose state stays in the program that created it. Other processes get a proxy, never a copy."""


class EngineObject:
    """A part of a Dask graph, or a future of Dask or Ray, among the arguments of a call. A copy of it would not work."""


_handles: Final[weakref.WeakValueDictionary[int, LiveHandle]] = weakref.WeakValueDictionary()
"""By `id`. Any thread adds to it."""


def register_handle(handle: LiveHandle) -> None:
    """Count a handle for as long as it is referenced."""
    _handles[id(handle)] = handle


def has_handles() -> bool:
    """Return whether this process has any handle."""
    return bool(_handles)


_FUTURE_CLASSES: Final = {"distributed": "Future", "ray": "ObjectRef"}


def future_types() -> tuple[type, ...]:
    """Return the future classes of the engines that this process has imported."""
    found = (getattr(sys.modules.get(module), name, None) for module, name in _FUTURE_CLASSES.items())
    return tuple(filter(None, found))
