from __future__ import annotations

import itertools
import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agentflow.transport.tcp.frames import HEAD, BadFrame, FrameReader, Kind, frame

LIMIT = 40
frames = st.lists(st.tuples(st.integers(0, 255), st.binary(max_size=LIMIT - 1)), max_size=8)
lengths = st.integers(0, LIMIT + 3) | st.integers(0, 2**32 - 1)
damaged = st.builds(lambda length, rest: length.to_bytes(HEAD, "big") + rest, lengths, st.binary(max_size=60))


def read_slowly(data, limit):
    """The obvious way: all bytes are there, and frames are cut off at the front."""
    found = []
    while len(data) >= 4:
        length = data[0] * 2**24 + data[1] * 2**16 + data[2] * 2**8 + data[3]
        if length == 0 or length > limit:
            return found, True, False
        if len(data) < 4 + length:
            break
        found.append((data[4], data[5 : 4 + length]))
        data = data[4 + length :]
    return found, False, bool(data)


def cut(data, places):
    edges = [0, *sorted(place % (len(data) + 1) for place in places), len(data)]
    return [data[start:end] for start, end in itertools.pairwise(edges)]


@given(frames, st.binary(max_size=60) | damaged, st.lists(st.integers(0, 400), max_size=12))
def test_the_frames_do_not_depend_on_how_the_bytes_were_cut(whole, rest, places):
    data = b"".join(frame(kind, body) for kind, body in whole) + rest
    reader, found, bad = FrameReader(LIMIT), [], False
    try:
        for piece in cut(data, places):
            for each in reader.feed(piece):
                found.append(each)  # noqa: PERF402 - what came before an error counts
    except BadFrame:
        bad = True
    assert (found, bad, reader.inside and not bad) == read_slowly(data, LIMIT)
    assert found[: len(whole)] == whole


def test_a_frame_that_is_too_long_is_refused_before_memory_is_taken():
    reader = FrameReader(2**20)
    with pytest.raises(BadFrame, match=f"a frame of {2**32 - 1} bytes"):
        list(reader.feed(b"\xff\xff\xff\xff"))
    reader = FrameReader(2**30)
    tracemalloc.start()
    try:
        assert list(reader.feed((2**30).to_bytes(4, "big") + b"x")) == []
        assert tracemalloc.get_traced_memory()[1] < 10_000
    finally:
        tracemalloc.stop()


def test_the_limit_may_change_between_two_frames():
    reader = FrameReader(5)
    data = frame(Kind.HELLO, b"1234") + frame(Kind.MESSAGE, b"12345678")
    found = []
    for kind, body in reader.feed(data):
        found.append((kind, body))
        reader.limit = 100
    assert found == [(Kind.HELLO, b"1234"), (Kind.MESSAGE, b"12345678")]
