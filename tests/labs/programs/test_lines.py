"""Any bytes on a program's stdout give messages or a `ProtocolError`."""

import json
import random

import pytest

from agentflow.labs.programs import lines
from agentflow.labs.programs.lines import LineSplitter, Message, ProtocolError, RateLimit, encode, parse

LINE = '{"src": "n1", "dest": "c1", "body": {"type": "read_ok", "in_reply_to": 12, "v": [1.5, null, {"é": true}]}}'
PIECES = [
    *(bytes([byte]) for byte in b'{}[]",:\\ \r\x00\xff\xc3-0e.'),
    b"null",
    b"NaN",
    b"\\ud800",
    b'"src":1,',
    b"1e999",
]


def by_the_standard_library(line):
    """Return the message that the slow, obvious parser finds, or None."""
    try:
        found = json.loads(line.decode())
    except ValueError:
        return None
    shape = {"src": str, "dest": str, "body": dict}
    if isinstance(found, dict) and all(isinstance(found.get(key), kind) for key, kind in shape.items()):
        return Message(*(found[key] for key in shape))
    return None


def test_a_damaged_line_is_refused_or_read_as_the_standard_library_reads_it():
    rng, accepted = random.Random(1), 0
    for _ in range(10_000):
        line = bytearray(LINE.encode())
        for _ in range(rng.randint(1, 3)):
            at = rng.randrange(len(line) + 1)
            line[at : at + rng.randint(0, 4)] = rng.choice([b"", rng.choice(PIECES), rng.randbytes(1)])
        try:
            message = parse(bytes(line))
        except ProtocolError as error:
            assert str(error).isprintable()  # noqa: PT017
            continue
        accepted += 1
        assert message == by_the_standard_library(line)
        assert parse(encode(message.src, message.dest, message.body)) == message
    assert 500 < accepted < 5_000


@pytest.mark.parametrize(
    "line",
    [
        b"",
        b"[]",
        b"null",
        b'{"src": "n1", "dest": "c1"}',
        b'{"src": null, "dest": "c1", "body": {}}',
        2 * LINE.encode(),
    ],
)
def test_json_of_another_shape_is_not_a_message(line):
    with pytest.raises(ProtocolError, match="not a message"):
        parse(line)


def test_other_fields_a_carriage_return_and_huge_numbers_are_accepted():
    line = b'{"id": 4, "src": "n1", "dest": "c1", "body": {"id": %d}}\r' % 10**30
    assert parse(line) == Message("n1", "c1", {"id": 10**30})


@pytest.mark.parametrize("value", [100 * "[" + 100 * "]", 100_000 * "[" + 100_000 * "]", 10_000 * "9"])
def test_a_value_that_python_could_not_handle_is_refused(value):
    with pytest.raises(ProtocolError):
        parse(b'{"src": "n1", "dest": "c1", "body": {"v": %b}}' % value.encode())


def test_many_brackets_are_not_mistaken_for_deep_nesting():
    body = {"wide": 200 * [[1]], "deep": json.loads(99 * "[" + 99 * "]")}
    assert parse(encode("n1", "c1", body)).body == body


def test_lines_do_not_depend_on_how_the_stream_is_cut(monkeypatch):
    monkeypatch.setattr(lines, "MAX_LINE_BYTES", 12)
    rng, refused = random.Random(2), 0
    for _ in range(2_000):
        stream = bytes(rng.choices(b"abcd\r\n", k=40))
        *expected, rest = stream.split(b"\n")
        splitter, found, at = LineSplitter(), [], 0
        try:
            while at < len(stream):
                size = rng.randint(1, 11)
                found += splitter.feed(stream[at : at + size])
                at += size
        except ProtocolError:
            refused += 1
            assert max(map(len, [*expected, rest])) > 12
        else:
            assert (found, splitter.unfinished) == (expected, rest)
            assert max(map(len, [*expected, rest])) <= 12
    assert 100 < refused < 1_900


def test_a_stream_may_keep_its_rate_and_burst_but_not_save_up():
    limit = RateLimit(per_s=10)
    assert all(limit.admits(10, second) for second in range(100))
    assert [limit.admits(10, 1_000) for _ in range(6)] == 5 * [True] + [False]
