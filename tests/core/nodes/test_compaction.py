"""When a master saves its tables."""

import pytest

from agentflow.core.nodes.compaction import COMPACT_AFTER, Compaction
from agentflow.core.raft import Entry

MIB = 2**20


def entries_until_due(image_bytes, entry_bytes):
    since, entry, count = Compaction(image_bytes), Entry(1, 1, b"x" * entry_bytes), 0
    while not since.is_due(COMPACT_AFTER):
        since.add((entry,))
        count += 1
    return count


@pytest.mark.parametrize(
    ("image_bytes", "entry_bytes", "count"),
    [(0, 100, 5000), (0, MIB, 16), (20 * MIB, MIB, 40), (20 * MIB, 100, 20 * 1024)],
    ids=["short entries", "long entries", "long entries, large tables", "short entries, large tables"],
)
def test_the_log_that_a_restart_applies_again_is_bounded(image_bytes, entry_bytes, count):
    assert entries_until_due(image_bytes, entry_bytes) == count
