"""Turns the bytes that a program writes into messages, and enforces the limits on them.

Invariant: any bytes give either messages or a `ProtocolError`, however they are split into chunks, and no more
than one line and one chunk are buffered.
"""

from __future__ import annotations

from typing import Any, Final

import msgspec

from agentflow._util.text import short_repr

MAX_LINE_BYTES: Final = 4_000_000
MAX_DEPTH: Final = 100
"""How deeply a body may nest. The code that copies, checks and draws messages is recursive."""

BURST_SECS: Final = 5.0


class ProtocolError(Exception):
    """A program broke the protocol or a limit. The text continues a sentence that starts with the node's name."""


class Message(msgspec.Struct, frozen=True):
    """One line of the protocol."""

    src: str
    dest: str
    body: dict[str, Any]


_decode: Final = msgspec.json.Decoder(Message).decode


def parse(line: bytes) -> Message:
    """Return the message on a line, or raise `ProtocolError`.

    Examples
    --------
    >>> parse(b'{"src": "n1", "dest": "c1", "body": {"type": "echo_ok"}}')
    Message(src='n1', dest='c1', body={'type': 'echo_ok'})
    """
    try:
        message = _decode(line)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ProtocolError(
            f"wrote a line to stdout that is not a message ({error}): {excerpt(line)}. Each line must be one JSON "
            'object with "src", "dest" and "body"; write everything else to stderr'
        ) from None
    if line.count(b"[") + line.count(b"{") > MAX_DEPTH and _is_too_deep(message.body):
        raise ProtocolError(f"sent a body that is nested more than {MAX_DEPTH} levels deep; flatten it")
    return message


def _is_too_deep(body: dict[str, Any]) -> bool:
    level: list[Any] = [body]
    for _ in range(MAX_DEPTH):
        level = [
            inner
            for outer in level
            for inner in (outer.values() if type(outer) is dict else outer)
            if type(inner) in (dict, list)
        ]
    return bool(level)


def encode(src: str, dest: str, body: dict[str, Any]) -> bytes:
    """Return the line for a message, without the line break."""
    return msgspec.json.encode(Message(src, dest, body))


class _Envelope(msgspec.Struct):
    src: str
    dest: str
    body: msgspec.Raw


_decode_envelope: Final = msgspec.json.Decoder(_Envelope).decode


def numbered(line: bytes, number: int) -> bytes:
    """Return a valid line with the `id` that Maelstrom gives each message. The body keeps its bytes."""
    return b'{"id":%d,%b' % (number, msgspec.json.encode(_decode_envelope(line))[1:])


def excerpt(line: bytes | bytearray) -> str:
    """Quote the beginning of a line for an error message."""
    return short_repr(line[:400].decode(errors="replace"), 200)


class LineSplitter:
    r"""Splits a stream into lines.

    Examples
    --------
    >>> lines = LineSplitter()
    >>> lines.feed(b"a\nb"), lines.feed(b"c\n")
    ([b'a'], [b'bc'])
    """

    def __init__(self) -> None:
        self.unfinished = bytearray()
        """The bytes since the last line break."""

    def feed(self, chunk: bytes) -> list[bytes]:
        """Return the lines that a chunk completes. The chunk must be shorter than `MAX_LINE_BYTES`."""
        *lines, rest = chunk.split(b"\n")
        if len(self.unfinished) + len(lines[0] if lines else rest) > MAX_LINE_BYTES:
            raise ProtocolError(
                f"wrote a line of more than {MAX_LINE_BYTES / 1e6:g} MB to stdout: {excerpt(self.unfinished)}. "
                "End each message with a line break, and split large messages"
            )
        if lines and self.unfinished:
            lines[0] = bytes(self.unfinished + lines[0])
            self.unfinished.clear()
        self.unfinished += rest
        return lines


class RateLimit:
    """A token bucket that holds the allowance of `BURST_SECS`.

    Examples
    --------
    >>> limit = RateLimit(per_s=10)
    >>> limit.admits(50, now=0), limit.admits(10, now=1), limit.admits(11, now=2)
    (True, True, False)
    """

    def __init__(self, per_s: int) -> None:
        self.per_s = per_s
        self._spent_until = 0.0

    def admits(self, amount: int, now: float) -> bool:
        """Count an amount, and return whether it is within the limit."""
        self._spent_until = max(self._spent_until, now) + amount / self.per_s
        return self._spent_until <= now + BURST_SECS
