"""Whatever bytes come, the codec gives a message or refuses them, and takes little memory for it."""

from __future__ import annotations

import tracemalloc

import msgspec
import pytest
from hypothesis import given, reject, settings
from hypothesis import strategies as st

from agentflow.core.agents.messages import AgentMessage
from agentflow.core.control.commands import MEASURES_BYTES, CompletedRange, KeySet
from agentflow.core.nodes.messages import Ask, Asks, Pulse, Tell, Tells
from agentflow.core.raft.messages import Message
from agentflow.transport.codec import TYPES, VERSION, MessageCodec, Undecodable

CODEC = MessageCodec()

plain = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.floats(allow_nan=False) | st.text(),
    lambda inner: st.lists(inner, max_size=5) | st.dictionaries(st.text(), inner, max_size=5),
    max_leaves=10,
)
st.register_type_strategy(
    CompletedRange,
    st.builds(
        CompletedRange, measures=st.binary(min_size=1, max_size=3).map(lambda each: each * MEASURES_BYTES)
    ),
)
# Hypothesis makes messages of their annotations, but nothing for `Any`, and it ignores msgspec's bounds.
ranges = st.lists(st.tuples(st.integers(0, 2**63 - 1), st.integers(1, 1 << 20)), max_size=3).map(tuple)
with_values = {
    Ask: st.builds(Ask, command=st.builds(KeySet, value=plain)),
    Tell: st.builds(Tell, result=plain),
    AgentMessage: st.builds(AgentMessage, content=plain),
    Message: st.builds(Message),
    Pulse: st.builds(
        msgspec.structs.replace,
        st.from_type(Pulse),
        memory_load=st.floats(0, 1),
        ranges=ranges,
        finished_ranges=ranges,
    ),
}
with_values[Asks] = st.builds(Asks, st.lists(with_values[Ask], max_size=3).map(tuple))
with_values[Tells] = st.builds(Tells, st.lists(with_values[Tell], max_size=3).map(tuple))
messages = st.sampled_from(TYPES).flatmap(
    lambda kind: with_values[kind] if kind in with_values else st.from_type(kind)
)

BOASTS = (
    b"\xdd\x7f\xff\xff\xff",
    b"\xdf\x7f\xff\xff\xff",
    b"\xc6\x7f\xff\xff\xff",
    b"\xdb\x7f\xff\xff\xff",
    b"\x91" * 2000,
)
"""Lists, dictionaries, bytes and texts that claim to be long, and a list in lists."""

BYTES_A_BYTE = 100
"""How much memory a message may hold for each of its bytes: an empty dictionary comes as one byte."""


def damaged(data, rng):
    """The same bytes with some changed, lost, doubled or put in."""
    data = bytearray(data)
    for _ in range(rng.randint(1, 4)):
        at = rng.randrange(2, len(data) + 1)
        how = rng.randrange(4)
        if how == 0 and at < len(data):
            data[at] = rng.randrange(256)
        elif how == 1:
            del data[at : at + rng.randint(1, 8)]
        elif how == 2:
            data[at:at] = data[at : at + rng.randint(1, 50)]
        else:
            data[at:at] = rng.choice(BOASTS)
    return bytes(data)


def encoded(message):
    try:
        return CODEC.encode(message)
    except OverflowError:
        reject()  # Hypothesis knows longer integers than MessagePack


def read(data):
    """The message, or None if it is refused; anything else that is raised is a mistake."""
    tracemalloc.start()
    try:
        return CODEC.decode(data)
    except Undecodable:
        return None
    finally:
        assert tracemalloc.get_traced_memory()[1] < 20_000 + BYTES_A_BYTE * len(data)
        tracemalloc.stop()


@given(messages)
@settings(max_examples=100, deadline=None)
def test_every_message_comes_back(message):
    data = encoded(message)
    found = read(data)
    assert type(found) is type(message)
    assert CODEC.encode(found) == data  # no number equals NaN, and its bytes do
    assert CODEC.type_of(data) is type(message)


@pytest.mark.slow
@given(messages, st.randoms(use_true_random=False))
@settings(max_examples=150, deadline=None)
def test_damaged_messages_are_refused_or_are_others_of_their_type(message, rng):
    data = encoded(message)
    for _ in range(20):
        found = read(damaged(data, rng))
        assert found is None or type(found) is type(message)


@pytest.mark.slow
@given(st.integers(0, len(TYPES) + 1), st.binary(max_size=200))
@settings(max_examples=1500, deadline=None)
def test_random_bytes_are_refused_or_are_a_message(number, rest):
    found = read(bytes((VERSION, number)) + rest)
    assert found is None or number == 0 or type(found) is TYPES[number - 1]
