"""Decides when a master takes a snapshot and truncates its log (Raft thesis, section 5.1.2).

Invariant: the log since the last snapshot is either short, in entries and in bytes, or small compared with that
snapshot or the next. The second case keeps the cost of saving large tables proportional to the benefit. A snapshot is also
taken when most tasks have been forgotten, since the disk holds them until then.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from agentflow.core.raft import Entry
from agentflow.core.raft.log import payload_size

COMPACT_AFTER: Final = 5_000
"""The default number of applied entries between snapshots."""

COMPACT_AFTER_BYTES: Final = 8 << 20
"""The limit in bytes, which matters when entries are few and large. It is the log of about 100,000 tasks."""

SNAPSHOT_BYTES_PER_TASK: Final = 64
"""A little less than a finished task takes in a snapshot."""

FORGOTTEN_BYTES: Final = 1 << 20
"""Forgotten tasks that take less than this are not worth a snapshot."""

SNAPSHOT_BYTES_PER_ENTRY: Final = 1024
"""Saving this many bytes of a snapshot takes less time than replaying even the shortest entry."""


class Compaction:
    """Counts the entries that a master has applied since its last snapshot.

    Parameters
    ----------
    image_bytes : int
        The size of that snapshot.
    tasks_forgotten : int
        The plane's count of forgotten tasks at that time.

    Examples
    --------
    >>> since = Compaction(image_bytes=4)
    >>> since.add((Entry(1, 1, b"abc"), Entry(2, 1, b"def")))
    >>> since.is_due(2)
    False
    >>> since.add((Entry(3, 1, b"ghi"),))
    >>> since.is_due(2)
    True
    """

    __slots__ = ("_bytes", "_bytes_limit", "_entries", "_tasks_forgotten", "image_bytes")

    def __init__(self, image_bytes: int, tasks_forgotten: int = 0) -> None:
        self._tasks_forgotten = tasks_forgotten
        self.image_bytes = image_bytes
        self._entries = self._bytes = 0
        self._bytes_limit = COMPACT_AFTER_BYTES

    def add(self, entries: tuple[Entry, ...]) -> None:
        """Count entries that were applied."""
        self._entries += len(entries)
        self._bytes += payload_size(entries)

    def is_due(self, after: int) -> bool:
        """Return whether a snapshot is due, for a master configured to take one `after` this many entries."""
        if self._entries >= max(after, COMPACT_AFTER, self.image_bytes // SNAPSHOT_BYTES_PER_ENTRY):
            return True
        is_long = self._entries >= after or self._bytes >= self._bytes_limit
        return is_long and self._bytes >= 2 * self.image_bytes

    def is_mostly_forgotten(self, tasks_forgotten: int, count_tasks: Callable[[], int]) -> bool:
        """Return whether so many tasks were forgotten that a snapshot would free much of the disk."""
        gone = tasks_forgotten - self._tasks_forgotten
        is_much = gone * SNAPSHOT_BYTES_PER_TASK >= max(FORGOTTEN_BYTES, self.image_bytes // 8)
        return is_much and gone >= count_tasks()

    def expect(self, tasks: int) -> None:
        """Allow for tables with this many tasks. During a large map, a snapshot would be larger than the log."""
        self._bytes_limit = max(COMPACT_AFTER_BYTES, 2 * SNAPSHOT_BYTES_PER_TASK * tasks)

    def keep(self, after: int) -> int:
        """Return how many entries to keep, so that a follower that is slightly behind needs no snapshot."""
        return min(after, self._entries) // 10
