"""The wire format: framing, and the contents of each kind of frame.

A frame is a four-byte length, one byte for its kind, and a body. The length counts the kind and the body.
Decoding does not depend on how the stream was split into reads, and allocates no memory for bytes that have
not arrived.

Names in frames are as the sender knows them. The receiver checks and qualifies them by the sender's certificate.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum
from typing import Final

import msgspec

from agentflow.errors import Refused
from agentflow.ids import Index, NodeId
from agentflow.transport.tcp.peer import Address

HEAD: Final = 4
"""The size of the length prefix."""

PROTOCOL: Final = 11
"""The version of this protocol; both ends must have the same.

It also covers the algorithm by which tasks are placed. Masters and clients derive placements from the log, and would
diverge without an error if their algorithms differed. Its constants are in the log; see `core.control.rules`.
"""


class Kind(IntEnum):
    """The type of a frame."""

    HELLO = 1
    WELCOME = 2
    GOODBYE = 3
    MESSAGE = 4
    REQUEST = 5
    ANSWER = 6
    FAILED = 7
    PING = 8
    ROSTER = 9
    STANDING = 10


class BadFrame(Refused):
    """The stream contains an invalid frame, and cannot be read any further."""


def frame(kind: int, *parts: bytes) -> bytes:
    r"""Build a frame.

    Examples
    --------
    >>> frame(Kind.PING, b"ab", b"c")
    b'\x00\x00\x00\x04\x08abc'
    """
    return b"".join(((1 + sum(map(len, parts))).to_bytes(HEAD, "big"), bytes((kind,)), *parts))


class FrameReader:
    """Splits a stream of bytes into frames.

    Parameters
    ----------
    limit : int
        The maximum length of a frame. It may be changed between frames.

    Examples
    --------
    >>> reader = FrameReader(limit=100)
    >>> list(reader.feed(frame(Kind.PING, b"one") + frame(Kind.PING, b"two")[:6]))
    [(8, b'one')]
    >>> reader.inside, list(reader.feed(b"wo"))
    (True, [(8, b'two')])
    """

    __slots__ = ("_held", "_wanted", "limit")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self._held = bytearray()
        self._wanted = HEAD

    @property
    def inside(self) -> bool:
        """Whether part of a frame has been received."""
        return bool(self._held)

    def feed(self, data: bytes) -> Iterator[tuple[int, bytes]]:
        """Yield the kind and body of each frame that this data completes.

        Raises
        ------
        BadFrame
            On reaching a frame that is empty or too long, after yielding those before it.
        """
        held = self._held
        if held:
            held += data
            if len(held) < self._wanted:
                return
            data = bytes(held)
            held.clear()
        at, end = 0, len(data)
        while end - at >= HEAD:
            length = int.from_bytes(data[at : at + HEAD], "big")
            if not 0 < length <= self.limit:
                raise BadFrame(f"a frame of {length} bytes came, and 1 to {self.limit} are allowed")
            after = at + HEAD + length
            if after > end:
                self._wanted = HEAD + length
                held += memoryview(data)[at:]
                return
            at, start = after, at + HEAD
            yield data[start], data[start + 1 : after]
        self._wanted = HEAD
        held += memoryview(data)[at:]


class Version(msgspec.Struct, frozen=True, array_like=True):
    """The prefix of `Hello` that is the same in every protocol version."""

    protocol: int


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """The first frame in each direction.

    `life` is a random id of the process. A second connection with the same `life` is a simultaneous open
    or a renewal.
    """

    protocol: int
    cluster: str
    id: NodeId
    life: str
    versions: dict[str, str] = {}
    """The versions of Python and of libraries. See `agentflow.serialization.versions`."""


class Roster(msgspec.Struct, frozen=True, array_like=True):
    """The masters at an index of the log, with their addresses if the sender knows them."""

    index: Index
    members: dict[NodeId, Address | None]


class Envelope(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A message between nodes. An empty name refers to the process at that end of the connection."""

    source: NodeId
    destination: NodeId
    message: int
    lamport: int
    payload: bytes


class Failure(msgspec.Struct, frozen=True, array_like=True):
    """The reply to a request that failed. If `refused` is true, the request had no effect."""

    refused: bool
    text: str
