"""Committed entries that a follower has not applied yet.

When all masters share a process, a follower that applies entries immediately takes CPU time from the
leader, which clients and workers are waiting for. The follower therefore defers them until the log is idle.
This is safe because the entries are already in its log.

Invariant: entries are applied in order, and before the plane is read or the master becomes leader; see
`Master.catch_up`.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from agentflow.core.control.commands import Batch, decode
from agentflow.core.raft import Entry

IDLE_SECS = 0.05
"""A follower applies its backlog when nothing has been committed for this long."""

ENTRIES_PER_TURN = 16
"""The number of entries applied in one turn, after which the other nodes can run."""


def batches_of(entries: Sequence[Entry]) -> list[Batch | None]:
    """Decode the batch of each entry, or None for an entry that is not for the plane."""
    return [decode(entry.data) if entry.data and not entry.kind else None for entry in entries]


class Backlog:
    """Committed entries that are waiting to be applied.

    Parameters
    ----------
    patience : float
        The maximum delay in seconds. With 0, entries are never deferred.

    Attributes
    ----------
    due : float
        When to apply the next entries.
    """

    __slots__ = ("_batches", "_entries", "_latest", "_patience", "due")

    def __init__(self, patience: float) -> None:
        self._patience = patience
        self._entries: list[Entry] = []
        self._batches: list[Batch | None] = []
        self._latest = self.due = math.inf

    def __len__(self) -> int:
        return len(self._entries)

    def may_wait(self, entries: Sequence[Entry]) -> bool:
        """Return whether these entries may be deferred. Membership changes may not: they take effect when applied."""
        return self._patience > 0 and not any(entry.kind for entry in entries)

    def put(self, entries: Sequence[Entry], now: float) -> None:
        """Defer entries."""
        if not self._entries:
            self._latest = now + self._patience
        self._entries += entries
        self._batches += batches_of(entries)  # decode now, while the leader's result is still cached
        self.due = min(now + IDLE_SECS, self._latest)

    def take(self, most: int | None = None) -> tuple[tuple[Entry, ...], list[Batch | None]]:
        """Remove and return the first `most` entries, or all of them, with their batches."""
        entries, batches = tuple(self._entries[:most]), self._batches[:most]
        del self._entries[:most], self._batches[:most]
        if not self._entries:
            self._latest = self.due = math.inf
        return entries, batches
