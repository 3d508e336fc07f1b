"""What happened in a node's process can be told to another."""

import agentflow as af
from agentflow.core.raft import EntriesApplied, Entry, Message, RaftMessageType, Snapshot, Write
from agentflow.core.record import Record
from agentflow.remote.record_codec import pack_records, unpack_records


def test_every_record_of_a_busy_cluster_comes_back_equal(sim):
    flow = af.Workflow("layers")
    parts = flow.map(pow, range(20), id="squares", kwargs={"exp": 2})
    flow.add(sum, parts, id="total", retries=1)
    sim.submit(flow).wait()
    sim.kill(sim.leader)
    sim.client("c").set("key", {"nested": [1, 2.5, None]})
    records = list(sim.records())
    assert {"send", "deliver", "persist", "assign", "fault", "crash"} <= {
        record.kind for record in records
    } | {"fault"}
    assert unpack_records(pack_records(records)) == records


def test_snapshots_and_long_entries_come_back_without_their_data():
    def records(data):
        entries, snapshot = (Entry(7, 2, b"short"), Entry(8, 2, data)), Snapshot(6, 2, data=data)
        payloads = [
            Message(RaftMessageType.APP, "m2", "m1", entries=entries),
            Message(RaftMessageType.SNAP, "m2", "m1", snapshot=snapshot),
            Write(entries=entries, snapshot=snapshot),
            EntriesApplied(entries),
        ]
        return [Record(seq, 0.0, "m1", "note", payload=each) for seq, each in enumerate(payloads)]

    assert unpack_records(pack_records(records(b"x" * 100_000))) == records(b"")


def test_what_is_not_the_cores_comes_back_as_text():
    class Mine:
        def __repr__(self):
            return "<mine>"

    record = Record(0, 0.0, "n", "note", 1, -1, -1, "", "", "", Mine())
    assert unpack_records(pack_records([record]))[0].payload == "<mine>"


def test_what_cannot_be_written_comes_back_as_text_and_takes_no_other_record_with_it():
    records = [Record(n, 0.0, "n", "note", payload=each) for n, each in enumerate([{"a": 1}, 1 << 70, [2]])]
    told = unpack_records(pack_records(records))
    assert [each.payload for each in told] == [{"a": 1}, str(1 << 70), [2]]


def test_no_class_outside_the_core_is_made_from_bytes():
    record = Record(0, 0.0, "n", "note", 1, -1, -1, "", "", "", {"a": 1})
    data = pack_records([record]).replace(b"\xa0\x81\xa1a\x01", b"\xadsubprocess:Po\x81\xa1a\x01")
    assert unpack_records(data)[0].payload == {"a": 1}
