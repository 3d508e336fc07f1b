"""What a node's process keeps of its trace, and tells of it."""

import random

import pytest

from agentflow.remote.record_codec import unpack_records
from agentflow.runtime.trace import Trace
from agentflow.server import packed_trace
from agentflow.server.packed_trace import PackedTrace


def all_since(packed, seq):
    """The answers that somebody gets who asks until there is no more."""
    answers = [packed.since(seq)]
    while answers[-1].has_more:
        answers.append(packed.since(answers[-1].next))
    return answers


def records_of(answers):
    return [record for each in answers for record in unpack_records(each.records)]


@pytest.mark.parametrize("seed", range(5))
def test_clients_that_ask_at_their_own_times_each_get_every_record_once(seed, monkeypatch):
    monkeypatch.setattr(packed_trace, "PAGE_RECORDS", 20)
    monkeypatch.setattr(packed_trace, "REPLY_RECORDS", 50)
    rng, trace, made = random.Random(seed), Trace(100_000), []
    packed, told = PackedTrace(trace), ([], [], [])
    for step in range(60):
        made += [trace.append(float(step), "n", "note", payload=n) for n in range(rng.choice((0, 1, 17, 90)))]
        packed.pack()
        records = rng.choice(told)
        answers = all_since(packed, len(records))
        records += records_of(answers)
        assert records == made
        assert max(each.size for each in answers) <= 50
    assert len(trace) == 0


def test_a_new_client_gets_the_newest_records_and_goes_on_from_there(monkeypatch):
    monkeypatch.setattr(packed_trace, "PAGE_RECORDS", 10)
    monkeypatch.setattr(packed_trace, "REPLY_RECORDS", 30)
    trace = Trace(1000)
    packed = PackedTrace(trace)
    made = [trace.append(0.0, "n", "note") for _ in range(100)]
    packed.pack()
    news = packed.since(-1)
    assert (unpack_records(news.records), news.next, news.has_more) == (made[70:], 100, False)


@pytest.mark.parametrize(("payload", "kept"), [("", 101), ("x" * 10_000, 10)], ids=["many", "large"])
def test_what_is_kept_is_bounded_in_records_and_in_bytes(payload, kept, monkeypatch):
    monkeypatch.setattr(packed_trace, "KEPT_BYTES", 100_000)
    trace = Trace(100)
    packed = PackedTrace(trace)
    for _ in range(500):
        trace.append(0.0, "n", "note", payload=payload)
        packed.pack()
    assert [each.seq for each in records_of(all_since(packed, 0))] == list(range(500 - kept, 500))
