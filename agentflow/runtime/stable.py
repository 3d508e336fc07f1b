"""The disk for the `stable` values of custom nodes; see `agentflow.core.custom_nodes.stable`.

After a restart a node reads the result of its durable writes, in order, and nothing of a write that was
not durable.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from agentflow.core.custom_nodes.stable import written


class StableMemory:
    """An in-memory disk, which survives simulated crashes.

    Examples
    --------
    >>> disk = StableMemory()
    >>> disk.save({"promised": (1, "a")})
    >>> disk.load()
    {'promised': (1, 'a')}
    """

    blocking = False

    def __init__(self) -> None:
        self._values: dict[Any, Any] = {}

    def __deepcopy__(self, memo: dict[int, Any]) -> StableMemory:
        # Written values are never modified, so they can be shared.
        clone = StableMemory()
        clone._values = self._values.copy()
        return clone

    def load(self) -> dict[Any, Any]:
        """Return the stored values."""
        return self._values.copy()

    def save(self, write: Mapping[Any, Any]) -> None:
        """Apply a write."""
        written(self._values, write)
