from agentflow.core.record import Record
from agentflow.remote import merged_trace
from agentflow.remote.merged_trace import MergedTrace
from agentflow.remote.record_codec import pack_records


def told(first, count, payload=None):
    """Packed notes of one process, one a second."""
    return pack_records(
        [
            Record(seq, float(seq), "n1", "note", 1, -1, -1, "", "", "", payload)
            for seq in range(first, first + count)
        ]
    )


def test_events_come_in_the_order_of_their_times_once_every_process_has_told():
    merged = MergedTrace(100, str)
    merged.add("a", told(5, 3))
    merged.add("b", told(0, 7))
    merged.mark_complete(5.5)
    assert [record.time for record in merged.trace] == [0, 1, 2, 3, 4, 5, 5]
    merged.mark_complete(100.0)
    assert [record.time for record in merged.trace] == [0, 1, 2, 3, 4, 5, 5, 6, 6, 7]


def test_what_nobody_reads_is_bounded_in_number_and_in_bytes(monkeypatch):
    merged = MergedTrace(100, str)
    for first in range(0, 1000, 10):
        merged.add("a", told(first, 10))
    merged.mark_complete(1000.0)
    assert [record.time for record in merged.trace] == list(range(900, 1000))
    monkeypatch.setattr(merged_trace, "PACKED_BYTES", 10_000)
    for first in range(1000, 1100, 10):
        merged.add("a", told(first, 10, "x" * 300))
    merged.mark_complete(1100.0)
    assert [record.time for record in merged.trace][-20:] == list(range(1080, 1100))
    assert 1050 not in [record.time for record in merged.trace]


def test_events_of_a_process_with_another_clock_are_put_in_order_and_dated_as_the_tables_are():
    merged = MergedTrace(100, str)
    merged.add("a", told(0, 3, "a"))
    merged.add("b", told(3600, 3, "b"), skew=3599.5)
    merged.set_offset(0.7, 100.0)
    merged.set_offset(1.7, 200.0)
    merged.mark_complete(3.0)
    assert "".join(record.payload for record in merged.trace) == "ababab"
    assert [record.time for record in merged.trace] == [100.0, 100.5, 101.0, 101.5, 202.0, 202.5]
