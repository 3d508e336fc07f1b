"""Identifies agents and clients of the key-value store for the layers below theirs."""

from __future__ import annotations

import weakref
from typing import Final

USES_HANDLE: Final = "it uses an agent or the key-value store"
"""The reason why such a call is neither cached nor reused."""


class LiveHandle:
    """An object whose state stays in the program that created it. Other processes get a proxy, never a copy."""


_handles: Final[weakref.WeakValueDictionary[int, LiveHandle]] = weakref.WeakValueDictionary()
"""By `id`. Any thread adds to it."""


def register_handle(handle: LiveHandle) -> None:
    """Count a handle for as long as it is referenced."""
    _handles[id(handle)] = handle


def has_handles() -> bool:
    """Return whether this process has any handle."""
    return bool(_handles)
