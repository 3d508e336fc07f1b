"""When a master saves its tables and drops the log before them (Raft thesis, section 5.1.2).

Law: the log since the last image is short in entries and in bytes, or it is small beside that image. The second case keeps
the cost of saving large tables in proportion to what it saves.
"""

from __future__ import annotations

from typing import Final

from agentflow.core.raft import Entry
from agentflow.core.raft.log import payload_size

__all__ = ["COMPACT_AFTER", "Compaction"]

COMPACT_AFTER: Final = 5_000
"""Applied entries after which a master saves its tables, unless it is told otherwise."""

COMPACT_AFTER_BYTES: Final = 16 << 20
"""The same for entries that are few and large."""

IMAGE_BYTES_AN_ENTRY: Final = 1024
"""To save so much of an image takes less time than a master needs for one entry, however short, when it starts again."""


class Compaction:
    """What a master has applied since its last image.

    Parameters
    ----------
    image_bytes : int
        The size of that image.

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

    __slots__ = ("_bytes", "_entries", "image_bytes")

    def __init__(self, image_bytes: int) -> None:
        self.image_bytes = image_bytes
        self._entries = self._bytes = 0

    def add(self, entries: tuple[Entry, ...]) -> None:
        """Count entries that were applied."""
        self._entries += len(entries)
        self._bytes += payload_size(entries)

    def is_due(self, after: int) -> bool:
        """Whether it is time for a new image, for a master that makes one `after` so many entries."""
        if self._entries >= max(after, COMPACT_AFTER, self.image_bytes // IMAGE_BYTES_AN_ENTRY):
            return True
        is_long = self._entries >= after or self._bytes >= COMPACT_AFTER_BYTES
        return is_long and self._bytes >= 2 * self.image_bytes

    def keep(self, after: int) -> int:
        """Return how many entries stay in the log, so that a follower that is a little behind needs no image."""
        return min(after, self._entries) // 10
