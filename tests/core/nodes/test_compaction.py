"""When a master saves its tables."""

import pytest

from agentflow.core.nodes.compaction import COMPACT_AFTER, Compaction
from agentflow.core.raft import Entry

MIB = 2**20


def entries_until_due(image_bytes, entry_bytes, tasks=0):
    since, entry, count = Compaction(image_bytes), Entry(1, 1, b"x" * entry_bytes), 0
    since.expect(tasks)
    while not since.is_due(COMPACT_AFTER):
        since.add((entry,))
        count += 1
    return count


@pytest.mark.parametrize(
    ("image_bytes", "entry_bytes", "count"),
    [(0, 100, 5000), (0, MIB, 8), (20 * MIB, MIB, 40), (20 * MIB, 100, 20 * 1024)],
    ids=["short entries", "long entries", "long entries, large tables", "short entries, large tables"],
)
def test_the_log_that_a_restart_applies_again_is_bounded(image_bytes, entry_bytes, count):
    assert entries_until_due(image_bytes, entry_bytes) == count


def test_a_log_of_few_entries_is_not_replaced_by_a_larger_snapshot():
    assert entries_until_due(0, MIB, tasks=MIB // 4) == 32
    assert entries_until_due(0, 100, tasks=MIB // 4) == 5000


@pytest.mark.parametrize(
    ("image_bytes", "forgotten", "left", "is_due"),
    [(0, 100, 0, False), (0, 20_000, 0, True), (0, 20_000, 50_000, False), (100 * MIB, 20_000, 0, False)],
    ids=["few", "most", "a minority", "little beside the keys"],
)
def test_a_snapshot_is_due_once_most_of_the_tables_are_forgotten(image_bytes, forgotten, left, is_due):
    since = Compaction(image_bytes, tasks_forgotten=MIB)
    assert since.is_mostly_forgotten(MIB + forgotten, lambda: left) == is_due
